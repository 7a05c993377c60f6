//! Checks that sshd will apply the restrictions in the line that `key add` writes.

use super::public::PublicKey;
use super::sshd::{output, PROGRAM};
use super::{entries, file};
use holon_api::{ApiError, Code};
use nix::unistd::User;
use std::path::{Path, PathBuf};

/// The files that sshd reads unless its configuration names others.
const DEFAULT_FILES: &str = ".ssh/authorized_keys .ssh/authorized_keys2";

/// The output of `sshd -T` for one account.
#[derive(Default)]
pub(super) struct Settings(String);

impl Settings {
    /// Asks sshd. If that is not installed yet, its defaults are assumed.
    pub(super) fn of(user: &str) -> Result<Self, String> {
        if !Path::new(PROGRAM).exists() {
            return Ok(Self::default());
        }
        let user = format!("user={user}");
        let text = output(PROGRAM, &["-G", "-T", "-C", &user]).or_else(|_| {
            // Before OpenSSH 9.3 it needs a host key, and only root can read the real ones.
            let directory = tempfile::tempdir().map_err(|it| it.to_string())?;
            let key = directory.path().join("key").display().to_string();
            output("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key])?;
            output(PROGRAM, &["-T", "-h", &key, "-C", &user])
        });
        text.map(Self)
    }

    fn get(&self, keyword: &str) -> Option<&str> {
        let mut all = self.0.lines().filter_map(|line| line.split_once(' '));
        all.find_map(|(name, value)| name.eq_ignore_ascii_case(keyword).then_some(value))
    }

    /// Fails if sshd would run its own command instead of the key's.
    pub(super) fn check_command(&self, user: &str) -> Result<(), ApiError> {
        let Some(command) = self.get("ForceCommand").filter(|it| *it != "none") else {
            return Ok(());
        };
        Err(refused(format!("sshd would run its ForceCommand \"{command}\" instead of the key's"))
            .fix(format!(
                "as root, set `ForceCommand none` under `Match User {user}` in sshd_config"
            )))
    }

    /// The files from which sshd takes the account's keys.
    fn files(&self, user: &User) -> Vec<PathBuf> {
        let names = self.get("AuthorizedKeysFile").unwrap_or(DEFAULT_FILES).split_whitespace();
        let (home, uid) = (user.dir.to_string_lossy(), user.uid.to_string());
        let expand =
            |part: &str| part.replace("%u", &user.name).replace("%U", &uid).replace("%h", &home);
        let path = |name: &str| Vec::from_iter(name.split("%%").map(expand)).join("%");
        names.filter(|it| *it != "none").map(|name| user.dir.join(path(name))).collect()
    }

    /// Fails if a file other than `own` has the key. sshd may use that line instead, and still
    /// accepts it after `key remove`. Returns a warning about what could not be checked.
    pub(super) fn check_files(
        &self,
        user: &User,
        own: &Path,
        key: &PublicKey,
    ) -> Result<Option<String>, ApiError> {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.into());
        let (same, others): (Vec<_>, Vec<_>) =
            self.files(user).into_iter().partition(|it| real(it) == real(own));
        for path in &others {
            if entries::contains(&file::read(path)?, key) {
                return Err(refused(format!("it is also in {}, which sshd reads", path.display()))
                    .fix("use another key, or delete this one from that file first"));
            }
        }
        let is_pattern = |path: &PathBuf| path.to_string_lossy().contains(['*', '?', '[']);
        let has_program = self.get("AuthorizedKeysCommand").is_some_and(|it| it != "none");
        Ok(if has_program || others.iter().any(is_pattern) {
            Some("sshd has further sources of keys; make sure that this key is in none".into())
        } else {
            let shown = own.display();
            same.is_empty().then(|| format!("sshd does not read {shown}; copy the line from there"))
        })
    }
}

pub(super) fn refused(why: String) -> ApiError {
    ApiError::new(Code::Refused, "cannot add the key", why)
}

#[cfg(test)]
mod tests {
    use super::super::public::tests::line;
    use super::*;
    use std::fs;

    #[test]
    fn a_forced_command_of_sshd_is_refused() {
        let check = |text: &str| Settings(text.into()).check_command("anna").map_err(|it| it.code);
        assert_eq!(check("port 22\nforcecommand none\n"), Ok(()));
        assert_eq!(check("port 22\nforcecommand /usr/bin/audit -x\n"), Err(Code::Refused));
    }

    #[test]
    fn a_key_in_another_file_of_sshd_is_refused() -> std::io::Result<()> {
        let (home, line) = (tempfile::tempdir()?, line("A", "anna"));
        let root = User::from_name("root")?.expect("everywhere");
        let (user, key) = (User { dir: home.path().into(), ..root }, PublicKey::parse(&line));
        let own = home.path().join(".ssh/authorized_keys");
        let check = |text: &str| {
            let checked = Settings(text.into()).check_files(&user, &own, key.as_ref().expect("ok"));
            checked.map(|warning| warning.is_some()).map_err(|it| it.code)
        };
        fs::create_dir(home.path().join(".ssh"))?;
        fs::write(&own, &line)?;
        assert_eq!(check(""), Ok(false));
        fs::write(home.path().join(".ssh/authorized_keys2"), &line)?;
        fs::write(home.path().join("root-0%u"), &line)?;
        assert_eq!(check(""), Err(Code::Refused));
        assert_eq!(check("authorizedkeysfile %h/.ssh/authorized_keys"), Ok(false));
        assert_eq!(check("authorizedkeysfile %h/%u-%U%%u"), Err(Code::Refused));
        assert_eq!(check("authorizedkeysfile none"), Ok(true));
        Ok(())
    }
}
