//! Interprets wait statuses and signals.

/// The signals that end a job on request. `SIGHUP` and `SIGQUIT` often ask for a reload or a dump.
pub(crate) const STOP_SIGNALS: [i32; 6] =
    [libc::SIGINT, libc::SIGTERM, libc::SIGKILL, libc::SIGABRT, libc::SIGBUS, libc::SIGSEGV];
const SIGNAL_BASE: i32 = 128;

/// Converts a wait status to the exit status that a shell would report.
pub(crate) fn status_code(status: i32) -> i32 {
    if libc::WIFEXITED(status) {
        libc::WEXITSTATUS(status)
    } else {
        SIGNAL_BASE + libc::WTERMSIG(status)
    }
}

/// Whether a wait status is that of a killed process, which is also that of a lost one.
pub(super) fn is_kill(status: i32) -> bool {
    libc::WIFSIGNALED(status) && libc::WTERMSIG(status) == libc::SIGKILL
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_as_a_shell_tells_them() {
        assert_eq!(status_code(0), 0);
        assert_eq!(status_code(7 << 8), 7);
        assert_eq!(status_code(9), 137);
        assert_eq!(status_code(11 | 0x80), 139);
        assert_eq!(status_code(245 << 8), holon_api::EXIT_NODE_LOST);
    }
}
