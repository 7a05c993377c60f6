//! Reads a job's clocks, and dumps and restores the interval timers and POSIX timers of a process.

use core::time::Duration;

use ckpt::{
    freeze::Clocks,
    object::timer::{Setting, Timer, Timers},
};
use kapi::{
    alloc::collected,
    task::{
        current::{clock_now, CurrentTask},
        Task,
    },
    wait::Mode,
    Errno, Result, WaitQueue,
};

use crate::net;

pub(crate) const CLOCK_REALTIME: i32 = 0;
pub(crate) const CLOCK_MONOTONIC: i32 = 1;
const CLOCK_MONOTONIC_COARSE: i32 = 6;
const CLOCK_BOOTTIME: i32 = 7;
/// How far the job's clock on the target may be behind that on the source, times the time scale.
const BEHIND_MAX: Duration = Duration::from_secs(1);

fn read(task: &Task, clock: i32) -> u64 {
    clock_now(clock).saturating_add_signed(task.clock_offset(clock))
}

/// The clocks as the process reads them, in its time namespace.
pub(crate) fn clocks(task: &Task) -> Clocks {
    let read = |clock| read(task, clock);
    Clocks {
        monotonic_ns: read(CLOCK_MONOTONIC),
        boottime_ns: read(CLOCK_BOOTTIME),
        realtime_ns: read(CLOCK_REALTIME),
    }
}

/// Waits until the monotonic and boot clocks have reached `then`, so that they never go backwards.
pub(crate) fn catch_up(task: &Task, then: &Clocks) -> Result<Clocks> {
    loop {
        let now = clocks(task);
        let monotonic = then.monotonic_ns.saturating_sub(read(task, CLOCK_MONOTONIC_COARSE));
        match Duration::from_nanos(monotonic.max(then.boottime_ns.saturating_sub(now.boottime_ns)))
        {
            Duration::ZERO => return Ok(now),
            behind if behind > BEHIND_MAX * net::timescale() => return Err(Errno::ETIME),
            behind => WaitQueue::new()?.wait(Mode::Killable, Some(behind), || false)?,
        };
    }
}

/// Dumps the timers of a frozen process.
pub(crate) fn of(task: &Task) -> Result<Timers> {
    let setting = |raw: kapi::task::timers::Setting| Setting {
        value_ns: raw.value_ns,
        interval_ns: raw.interval_ns,
    };
    let posix = task.timers()?.into_iter().rev().map(|raw| {
        Ok(Timer {
            id: raw.id,
            clock: raw.clock,
            notify: raw.notify,
            signo: raw.signo,
            value: raw.value,
            thread: raw.thread,
            overruns: raw.overruns,
            is_relative: raw.is_relative != 0,
            setting: setting(raw.setting),
        })
    });
    Ok(Timers { interval: task.interval_timers().map(setting), posix: collected(posix)? })
}

/// Restores the state of the calling process's POSIX timers that no system call can set.
pub(crate) fn finish(current: &CurrentTask, timers: &Timers) -> Result {
    let wanting = timers.posix.iter().filter(|timer| timer.overruns != 0 || timer.is_relative);
    let mut all = collected(wanting.map(|timer| {
        Ok(kapi::task::timers::Timer {
            id: timer.id,
            overruns: timer.overruns,
            is_relative: timer.is_relative.into(),
            setting: kapi::task::timers::Setting {
                value_ns: timer.setting.value_ns,
                interval_ns: 0,
            },
            ..Default::default()
        })
    }))?;
    current.finish_timers(&mut all);
    Ok(())
}
