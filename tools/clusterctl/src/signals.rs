//! Blocks signals, so that one thread can wait for them.

use nix::sys::signal::{sigprocmask, SigSet, SigmaskHow, Signal};

/// The signals with which users and terminals end or notify a program.
pub(crate) const FORWARDED: [Signal; 6] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Blocks them and `SIGWINCH` in this thread and those that it will start.
pub(crate) fn block() -> SigSet {
    let mut set = SigSet::empty();
    for signal in FORWARDED {
        set.add(signal);
    }
    set.add(Signal::SIGWINCH);
    // Can only fail for arguments that make no sense.
    let _ = sigprocmask(SigmaskHow::SIG_BLOCK, Some(&set), None);
    set
}

/// Blocks the signals that `run` passes on, which are all but those about itself.
pub(crate) fn block_for_command() -> SigSet {
    use Signal::*;
    let mut set = SigSet::all();
    for own in
        [SIGBUS, SIGCHLD, SIGFPE, SIGILL, SIGPIPE, SIGSEGV, SIGSYS, SIGTRAP, SIGXCPU, SIGXFSZ]
    {
        set.remove(own);
    }
    let _ = set.thread_block();
    set
}
