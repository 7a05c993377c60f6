//! The real shell behind one of the links in `/usr/lib/holon`.

use crate::output;
use nix::unistd::{access, AccessFlags};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The links that the package installs.
const NAMES: [&str; 8] = ["bash", "csh", "dash", "fish", "ksh", "sh", "tcsh", "zsh"];
const LAST_RESORT: &str = "/bin/sh";
const EXIT_NOT_EXECUTABLE: u8 = 126;

/// A call of a shell.
pub(super) struct Shell {
    pub(super) program: PathBuf,
    /// Never empty. The first word has a leading dash in an interactive login.
    pub(super) argv: Vec<OsString>,
}

impl Shell {
    /// The shell that `argv[0]` names, if it names one.
    pub(super) fn called_as(argv: &[OsString]) -> Option<Self> {
        let name = Path::new(argv.first()?).file_name()?.to_str()?;
        let name = name.strip_prefix('-').unwrap_or(name);
        let program = NAMES.contains(&name).then(|| Path::new("/bin").join(name))?;
        Some(Self { program, argv: argv.to_vec() }.installed())
    }

    /// `chsh` accepts each link, whether or not its shell is installed.
    fn installed(self) -> Self {
        let Err(errno) = access(&self.program, AccessFlags::X_OK) else { return self };
        let (program, why) = (self.program.display(), errno.desc());
        output::note(&format!("holon: cannot run {program}: {why}; using {LAST_RESORT}"));
        Self { program: LAST_RESORT.into(), ..self }
    }

    /// Replaces this process with the shell. Returns only if that fails.
    pub(super) fn exec(&self) -> ExitCode {
        let mut command = Command::new(&self.program);
        let error =
            command.arg0(&self.argv[0]).args(&self.argv[1..]).env("SHELL", &self.program).exec();
        output::note(&format!("holon: cannot run {}: {error}", self.program.display()));
        ExitCode::from(EXIT_NOT_EXECUTABLE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_selects_the_shell() {
        let program = |name: &str| Shell::called_as(&[name.into()]).map(|shell| shell.program);
        for name in ["-bash", "bash", "/usr/lib/holon/bash"] {
            assert_eq!(program(name), Some("/bin/bash".into()), "{name}");
        }
        for name in ["clusterctl", "/usr/bin/clusterctl", "clusterctl.old", ""] {
            assert_eq!(program(name), None, "{name}");
        }
        assert!(Shell::called_as(&[]).is_none());
    }

    #[test]
    fn a_missing_shell_is_replaced() {
        let shell = Shell { program: "/nonexistent/zsh".into(), argv: vec!["-zsh".into()] };
        assert_eq!(shell.installed().program, Path::new(LAST_RESORT));
    }

    #[test]
    fn the_package_lists_the_same_shells() {
        let listed = include_str!("../../../dev/packages/debian/clusterctl.shells");
        let links = NAMES.map(|name| format!("/usr/lib/holon/{name}"));
        assert_eq!(listed.lines().collect::<Vec<_>>(), links);
    }
}
