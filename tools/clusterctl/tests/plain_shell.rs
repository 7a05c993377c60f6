//! Outside of an ssh login, the links in `/usr/lib/holon` are the plain shells.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Output};

fn sh(script: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_clusterctl"));
    command.arg0("sh").args(["-c", script]).env("SHELL", "/usr/lib/holon/sh");
    command.env_remove("SSH_CONNECTION").output().expect("started")
}

#[test]
fn it_has_the_arguments_and_adds_no_output() {
    let output = sh("echo $0 $SHELL; exit 7");
    assert_eq!(output.stdout, b"sh /bin/sh\n");
    assert_eq!((output.status.code(), output.stderr), (Some(7), Vec::new()));
}

/// The Rust runtime ignores this signal, and a shell could not undo that.
#[test]
fn sigpipe_has_its_default_action() {
    // The shell inherits this thread's mask.
    nix::sys::signal::SigSet::empty().thread_set_mask().expect("set");
    assert_eq!(sh("kill -PIPE $$").status.signal(), Some(libc::SIGPIPE));
}
