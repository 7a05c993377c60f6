//! Forwards signals to the command, and stops and continues this process together with it.
//!
//! A command with a terminal of its own is the foreground job there exactly while this process has
//! the user's terminal in raw mode. In the background its reads therefore stop it, and that stops
//! this process, as the shell expects.

use super::own_size;
use crate::link::Link;
use crate::sys;
use crate::terminal::{self, Raw};
use holon_api::inherit::{is_fatal, is_stop, Attributes, Granted};
use holon_api::request::{RunInput, RunSpec};
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::signal::{kill, killpg, SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

const SIGNAL_BASE: i32 = 128;
/// How often a client in the background looks at its terminal. A shell sends no signal when it
/// brings a running job to the foreground.
const LOOK_TIME: Duration = Duration::from_millis(100);
/// How many such intervals a command has to stop in, before it is taken to ignore the signal.
const STOP_LOOKS: u32 = 30;

/// How the user's last Ctrl-C has reached the command.
#[derive(Clone, Copy)]
enum Interrupt {
    /// The terminal has signalled this process's group.
    Signal,
    /// It was relayed as a byte, and nothing has been typed since.
    Key,
}

static INTERRUPT: Mutex<Option<Interrupt>> = Mutex::new(None);

/// Ends this process by `SIGINT` if Ctrl-C has ended its command with this status. A shell breaks
/// out of a loop or a script only then.
pub(crate) fn pass_on_interrupt(status: u8) {
    let how = *INTERRUPT.lock();
    let Some(how) = how.filter(|_| i32::from(status) == SIGNAL_BASE + libc::SIGINT) else { return };
    if matches!(how, Interrupt::Key) {
        let _ = killpg(nix::unistd::getpgrp(), Signal::SIGINT);
    }
    sys::die_by(libc::SIGINT)
}

pub(super) struct Control {
    link: Arc<Link>,
    attributes: Attributes,
    /// Whether the command has a terminal of its own.
    has_terminal: bool,
    /// Whether the command may report its stops.
    wants_job_control: bool,
    /// Whether our standard input is a terminal.
    is_typed: bool,
    /// Counts the starts and ends of writes of the command's output, so it is odd during one.
    writes: AtomicU64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    granted: Granted,
    /// Whether the command's streams pass through the present connection.
    is_relaying: bool,
    /// Set until a command with redirected output has tried to use its terminal. A pager in the
    /// same pipeline may need ours.
    is_lazy: bool,
    /// Whether the command is a background job on its terminal.
    in_background: bool,
    /// Set when it has been there, until its next stop for the terminal. The report of such a stop
    /// may arrive after the command has been moved to the foreground.
    may_lack_terminal: bool,
    /// Whether this process cannot be stopped, because its shell has gone.
    is_orphaned: bool,
    /// Set from the forwarding of a stop signal until the command reports its stop.
    awaits_stop: bool,
    /// Whether this process has stopped without waiting for that report.
    has_stopped_early: bool,
    /// Whether the command may be running, but no signal can reach it yet.
    is_connecting: bool,
    /// A stop signal that has arrived meanwhile. If this process stopped alone, the shell would
    /// call a job stopped that still runs.
    deferred_stop: Option<Signal>,
    raw: Option<Raw>,
}

impl State {
    /// Hands the deferred signal to the signal thread. Handling it here could wait for a report
    /// that only the calling thread reads.
    fn end_connecting(&mut self) {
        self.is_connecting = false;
        if let Some(signal) = self.deferred_stop.take() {
            let _ = kill(nix::unistd::getpid(), signal);
        }
    }
}

impl Control {
    /// Starts forwarding `signals`, which all threads have blocked.
    pub(super) fn start(
        link: &Arc<Link>,
        spec: &RunSpec,
        signals: &SigSet,
    ) -> nix::Result<Arc<Self>> {
        let inherited = spec.inherited.as_deref().cloned().unwrap_or_default();
        let in_background = inherited.job_control.is_some_and(|it| it.in_background);
        let state = State {
            is_lazy: inherited.descriptors.iter().any(|number| *number <= 2),
            in_background,
            may_lack_terminal: in_background,
            is_connecting: !spec.detach,
            ..State::default()
        };
        let control = Arc::new(Self {
            link: link.clone(),
            attributes: inherited.attributes,
            has_terminal: spec.terminal.is_some(),
            wants_job_control: inherited.job_control.is_some(),
            is_typed: std::io::stdin().is_terminal(),
            writes: AtomicU64::new(0),
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        let pending =
            SignalFd::with_flags(signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let shared = control.clone();
        thread::spawn(move || loop {
            let _ = poll(&mut [PollFd::new(pending.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
            // `stop` holds the lock, and has to find its signals still pending.
            let mut state = shared.state.lock();
            if let Ok(Some(info)) = pending.read_signal() {
                shared.on_signal(&mut state, info.ssi_signo.cast_signed(), info.ssi_code);
            }
        });
        Ok(control)
    }

    /// Records that the command runs, or that this process is connected to it again.
    pub(super) fn connected(&self, granted: Granted, is_relaying: bool) {
        let mut state = self.state.lock();
        (state.granted, state.is_relaying) = (granted, is_relaying);
        // First: a signal that there is no job for would end us, and leave the terminal raw.
        self.link.has_job(is_relaying);
        self.share_terminal(&mut state);
        state.end_connecting();
    }

    /// Output can precede the report of the start, and a signal in response to it is for the job.
    pub(super) fn has_output(&self) {
        if self.link.has_output() {
            self.state.lock().end_connecting();
        }
    }

    /// Gives the user the terminal back, because the connection has ended.
    pub(super) fn disconnected(&self, will_reconnect: bool) {
        let mut state = self.state.lock();
        (state.raw, state.is_relaying) = (None, false);
        self.link.lost();
        match will_reconnect {
            true => state.is_connecting = true,
            false => state.end_connecting(),
        }
    }

    /// Whether the standard input is this process's to read.
    pub(super) fn may_read(&self) -> bool {
        self.is_ours(&self.state.lock())
    }

    /// Waits until it is.
    pub(super) fn wait_for_terminal(&self) {
        let mut state = self.state.lock();
        loop {
            self.share_terminal(&mut state);
            if self.is_ours(&state) {
                return;
            }
            self.changed.wait_for(&mut state, LOOK_TIME);
        }
    }

    /// Looks for Ctrl-C in the input that is about to be relayed.
    pub(super) fn note_typed(&self, input: &[u8]) {
        if let Some(key) = self.state.lock().raw.as_ref().map(Raw::interrupt_key) {
            let is_interrupt =
                input.last() == Some(&key) && !self.attributes.withstands(libc::SIGINT);
            *INTERRUPT.lock() = is_interrupt.then_some(Interrupt::Key);
        }
    }

    /// Performs a write of the command's output, during which no report of a stop is read.
    pub(super) fn writing<T>(&self, write: impl FnOnce() -> T) -> T {
        self.writes.fetch_add(1, Ordering::Relaxed);
        let result = write();
        self.writes.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Handles a stop of the command. This returns when this process has been continued.
    pub(super) fn on_stopped(&self, signal: i32) {
        if !self.wants_job_control || !is_stop(signal) {
            return;
        }
        self.has_output();
        let mut state = self.state.lock();
        state.awaits_stop = false;
        self.changed.notify_all();
        if std::mem::take(&mut state.has_stopped_early) {
            return;
        }
        let needs_terminal = self.has_terminal && [libc::SIGTTIN, libc::SIGTTOU].contains(&signal);
        if needs_terminal && state.may_lack_terminal {
            state.may_lack_terminal = state.in_background;
            state.is_lazy = false;
            if terminal::is_foreground() {
                return self.resume(&mut state);
            }
        }
        // The user's terminal would have stopped the whole group, with a script that runs us.
        let is_for_group = needs_terminal || (signal == libc::SIGTSTP && state.raw.is_some());
        self.stop(&mut state, signal, is_for_group);
    }

    fn is_ours(&self, state: &State) -> bool {
        !self.is_typed || (!state.is_lazy && terminal::is_foreground())
    }

    /// Enters or leaves raw mode, and moves the command to the foreground or the background.
    fn share_terminal(&self, state: &mut State) {
        if !state.is_relaying || !self.has_terminal || !self.is_typed {
            return;
        }
        let is_ours = self.is_ours(state);
        if !is_ours {
            state.raw = None;
        } else if state.raw.is_none() {
            state.raw = Raw::new().ok();
            self.resize();
            self.changed.notify_all();
        }
        // Where a process would get `EIO`, the command waits for input that never comes.
        let wanted = is_ours || state.is_orphaned;
        if state.granted.job_control && state.in_background == wanted {
            state.in_background = !wanted;
            state.may_lack_terminal = true;
            self.link.say(&RunInput::Foreground { wanted });
        }
    }

    fn resize(&self) {
        if let Some(size) = own_size() {
            self.link.say(&RunInput::Resize(size));
        }
    }

    fn forward(&self, signal: i32) -> bool {
        self.link.say(&RunInput::Signal { signal })
    }

    fn resume(&self, state: &mut State) {
        self.share_terminal(state);
        self.forward(libc::SIGCONT);
    }

    /// Stops this process. The `SIGCONT` that ends the stop is forwarded like any other signal.
    fn stop(&self, state: &mut State, signal: i32, is_for_group: bool) {
        state.raw = None;
        if !sys::stop_by(signal, is_for_group) {
            state.is_orphaned = !terminal::is_foreground();
            self.resume(state);
        }
    }

    /// Waits until the command has reported its stop. That report cannot get past output which a
    /// stopped pager does not read, so this process then stops without it.
    fn await_stop(&self, state: &mut MutexGuard<'_, State>, signal: i32) {
        state.awaits_stop = true;
        for _ in 0..STOP_LOOKS {
            let before = self.writes.load(Ordering::Relaxed);
            self.changed.wait_while_for(state, |it| it.awaits_stop, LOOK_TIME);
            if !state.awaits_stop {
                return;
            }
            if before % 2 == 1 && before == self.writes.load(Ordering::Relaxed) {
                state.has_stopped_early = true;
                return self.stop(state, signal, false);
            }
        }
    }

    fn on_signal(&self, state: &mut MutexGuard<'_, State>, signal: i32, code: i32) {
        let withstands = self.attributes.withstands(signal);
        match signal {
            libc::SIGWINCH if self.has_terminal => self.resize(),
            libc::SIGCONT => {
                // The shell has set its own modes if `SIGSTOP` has stopped us.
                state.raw = None;
                state.deferred_stop = None;
                match code {
                    // The daemon wakes us, because the command runs again.
                    libc::SI_QUEUE => self.share_terminal(state),
                    _ => self.resume(state),
                }
            }
            // A command that an older release has started would not withstand it.
            _ if withstands => drop(state.granted.attributes && self.forward(signal)),
            // Only the first stop signal waits, so that a second one works without the daemon.
            _ if is_stop(signal) && state.is_connecting && state.deferred_stop.is_none() => {
                state.deferred_stop = Signal::try_from(signal).ok();
            }
            _ if is_stop(signal) && state.granted.job_control && self.forward(signal) => {
                self.await_stop(state, signal);
            }
            // The command leads a session, so the kernel would discard any other stop signal.
            _ if is_stop(signal) => {
                // The stop is reported if the command has job control and we do not know that yet.
                state.has_stopped_early = self.forward(libc::SIGSTOP) && self.wants_job_control;
                state.deferred_stop = None;
                self.stop(state, signal, false);
            }
            _ => {
                if (signal, code) == (libc::SIGINT, libc::SI_KERNEL) {
                    *INTERRUPT.lock() = Some(Interrupt::Signal);
                }
                // Without a job, the signal ends this process, and the daemon sees that.
                if !self.forward(signal) && is_fatal(signal) {
                    let status = u8::try_from(SIGNAL_BASE + signal).unwrap_or(u8::MAX);
                    pass_on_interrupt(status);
                    std::process::exit(status.into());
                }
            }
        }
    }
}
