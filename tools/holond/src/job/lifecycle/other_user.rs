//! Limits what a command inherits when root starts it as another user. That user can trace the
//! command, and so gets its descriptors and its environment.

use holon_api::arg::Arg;
use std::io::IsTerminal;
use std::os::fd::OwnedFd;

/// The prefixes of the variables that only affect how output is presented.
const HARMLESS: [&str; 6] = ["TERM=", "COLORTERM=", "LANG=", "LANGUAGE=", "LC_", "TZ="];
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Drops a client's streams if one is a terminal, from which the user could read what root types
/// later. Files and pipes are kept, because unlike relayed streams they survive a daemon restart.
pub(crate) fn withhold_terminal(streams: &mut Vec<OwnedFd>) {
    if streams.iter().any(IsTerminal::is_terminal) {
        streams.clear();
    }
}

/// Removes the variables that may hold secrets.
pub(crate) fn clean_env(env: &mut Vec<Arg>) {
    env.retain(|entry| HARMLESS.iter().any(|it| entry.as_bytes().starts_with(it.as_bytes())));
    env.push(PATH.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harmless_variables_are_passed_on() {
        let all = ["TOKEN=1", "TERM=xterm", "TERMINAL_KEY=2", "LC_ALL=C", "PATH=/root/bin"];
        let mut env = all.map(Arg::from).to_vec();
        clean_env(&mut env);
        assert_eq!(env, ["TERM=xterm", "LC_ALL=C", PATH].map(Arg::from));
    }

    #[test]
    fn streams_are_passed_on_unless_one_is_a_terminal() {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let mut streams = vec![reader.into(), writer.into()];
        withhold_terminal(&mut streams);
        assert_eq!(streams.len(), 2);
        let pty = nix::pty::openpty(None, None).expect("a terminal");
        streams.push(pty.slave);
        withhold_terminal(&mut streams);
        assert!(streams.is_empty());
    }
}
