//! Runs `top` on the whole screen, and restores the terminal however it ends.
//!
//! Samples, keys and signals each arrive on a thread of their own, so that keys work while the
//! daemon is slow.

use super::model::Model;
use super::source::{Sample, Source};
use super::view::View;
use crate::{signals, sys};
use holon_api::{ApiError, Code};
use nix::sys::signal::{raise, SigSet, Signal};
use ratatui_core::terminal::Terminal;
use ratatui_crossterm::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui_crossterm::crossterm::terminal::{self, Clear, ClearType};
use ratatui_crossterm::crossterm::{cursor, execute};
use ratatui_crossterm::CrosstermBackend;
use std::io;
use std::mem::ManuallyDrop;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// How late a sample may be before the screen says so.
const LATE: Duration = Duration::from_secs(5);
const EXIT_PANIC: i32 = 101;

enum Input {
    Sample(Result<Sample, ApiError>),
    Terminal(io::Result<Event>),
    Signal(Signal),
}

pub(super) fn run(mut source: Source, model: Model) -> Result<(), ApiError> {
    let mut blocked = signals::block();
    blocked.add(Signal::SIGTSTP);
    let _ = blocked.thread_block();
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        leave();
        report_panic(panic);
        std::process::exit(EXIT_PANIC);
    }));
    let (sender, inputs) = mpsc::channel();
    let patience = source.interval + LATE;
    let ended = enter().and_then(|()| {
        feed(&sender, move || Input::Sample(source.sample()));
        feed(&sender, || Input::Terminal(event::read()));
        feed(&sender, move || Input::Signal(blocked.wait().unwrap_or(Signal::SIGTERM)));
        show(model, &inputs, patience)
    });
    leave();
    match ended {
        Ok(None) => Ok(()),
        Ok(Some(signal)) => sys::die_by(signal as i32),
        Err(error) => Err(ApiError::new(Code::Failure, "cannot use the terminal", error)
            .fix("use `clusterctl top -n 1` for plain tables")),
    }
}

fn feed(sender: &Sender<Input>, mut next: impl FnMut() -> Input + Send + 'static) {
    let sender = sender.clone();
    thread::spawn(move || while sender.send(next()).is_ok() {});
}

/// Runs until the user quits, or returns the signal that is to end the process.
fn show(
    mut model: Model,
    inputs: &Receiver<Input>,
    patience: Duration,
) -> io::Result<Option<Signal>> {
    // Its destructor would panic after a hangup, when it cannot print that the cursor stays hidden.
    let mut screen = ManuallyDrop::new(Terminal::new(CrosstermBackend::new(io::stdout()))?);
    let (mut view, mut updated) = (View::default(), Instant::now());
    loop {
        screen.draw(|frame| view.draw(frame, &model))?;
        let input = match view.problem {
            None => inputs.recv_timeout(patience.saturating_sub(updated.elapsed())).ok(),
            Some(_) => inputs.recv().ok(),
        };
        let signal = match input {
            None => {
                view.problem = Some("! out of date: waiting for holond".into());
                continue;
            }
            Some(Input::Sample(sample)) => {
                let error = sample.map(|sample| model.update(sample)).err();
                view.problem = error.map(|it| format!("! out of date: {}: {}", it.what, it.why));
                updated = Instant::now();
                continue;
            }
            Some(Input::Signal(signal)) => signal,
            Some(Input::Terminal(event)) => {
                let Event::Key(KeyEvent { code, modifiers, .. }) = event? else { continue };
                match (code, modifiers.contains(KeyModifiers::CONTROL)) {
                    (KeyCode::Char('q' | 'Q'), false) | (KeyCode::Char('c'), true) => {
                        return Ok(None)
                    }
                    (KeyCode::Char('z'), true) => Signal::SIGTSTP,
                    (KeyCode::Char('l'), true) => Signal::SIGWINCH,
                    _ => {
                        view.press(code, &mut model);
                        continue;
                    }
                }
            }
        };
        match signal {
            Signal::SIGTSTP => suspend()?,
            Signal::SIGWINCH => execute!(io::stdout(), Clear(ClearType::All))?,
            fatal => return Ok(Some(fatal)),
        }
        // The screen is blank now, so the next frame must not be compared with the last one.
        screen.swap_buffers();
    }
}

fn suspend() -> io::Result<()> {
    leave();
    let stop = SigSet::from(Signal::SIGTSTP);
    raise(Signal::SIGTSTP)
        .and_then(|()| stop.thread_unblock())
        .and_then(|()| stop.thread_block())?;
    enter()
}

fn enter() -> io::Result<()> {
    terminal::enable_raw_mode()?;
    execute!(io::stdout(), terminal::EnterAlternateScreen, Clear(ClearType::All))
}

fn leave() {
    // After a hangup there is nothing left to restore.
    let _ = execute!(io::stdout(), terminal::LeaveAlternateScreen, cursor::Show);
    let _ = terminal::disable_raw_mode();
}
