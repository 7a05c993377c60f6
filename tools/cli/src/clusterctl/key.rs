//! The arguments of `clusterctl key`, and the rights that it passes to `clusterctl serve`.

use super::values::memory_bytes;
use clap::{Args, Subcommand};
use std::path::PathBuf;

const NAME_MAX: usize = 64;

/// The arguments of `key`.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Manage the keys of this account instead of your own (root only)
    #[arg(long, global = true)]
    pub user: Option<String>,
    /// What to do.
    #[command(subcommand)]
    pub command: KeyCommand,
}

/// The subcommands of `key`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Let an ssh key use the cluster as this account, without a login shell
    ///
    /// Without --borrow, --lend or --store, the key may borrow. Its name is its comment, unless
    /// --name gives another. Adding a key again replaces its roles.
    Add {
        /// The public key, such as id_ed25519.pub, or - for standard input
        file: PathBuf,
        /// What the key may do.
        #[command(flatten)]
        grant: Grant,
        /// Let only root change the account's keys; sshd then ignores its ~/.ssh/authorized_keys
        #[arg(long)]
        lock: bool,
    },
    /// List the keys that were added, and their roles
    List,
    /// Refuse new connections with a key
    Remove {
        /// The key's name
        name: String,
    },
}

/// What a key may do. These options are stored in `authorized_keys`, so they cannot be renamed.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The key may run and control the account's jobs with --via
    #[arg(long)]
    pub borrow: bool,
    /// The key may take the account's --may-leave jobs, and offer storage
    #[arg(long)]
    pub lend: bool,
    /// The key may keep checkpoints here, up to this size (for example 100G)
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    pub store: Option<u64>,
    /// The key's name
    #[arg(long, value_parser = key_name)]
    pub name: Option<String>,
}

impl Grant {
    /// Whether no role is named, as when someone who has a shell runs `clusterctl serve`.
    pub fn is_unrestricted(&self) -> bool {
        !self.borrow && !self.lend && self.store.is_none()
    }

    /// Whether the key may run and control jobs.
    pub fn may_borrow(&self) -> bool {
        self.borrow || self.is_unrestricted()
    }

    /// Whether the key may take jobs to another machine.
    pub fn may_lend(&self) -> bool {
        self.lend || self.is_unrestricted()
    }

    /// Whether the key may keep checkpoints here.
    pub fn may_store(&self) -> bool {
        self.store.is_some() || self.is_unrestricted()
    }
}

/// Accepts a name that is safe as a file name, and as an unquoted word in a shell command.
pub fn key_name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= NAME_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_@".contains(c));
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!("expected up to {NAME_MAX} letters, digits or .-_@, with a letter or digit first")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_excludes_the_others() {
        let roles = |it: Grant| [it.may_borrow(), it.may_lend(), it.may_store()];
        assert_eq!(roles(Grant::default()), [true; 3]);
        assert_eq!(roles(Grant { borrow: true, ..Grant::default() }), [true, false, false]);
        assert_eq!(roles(Grant { lend: true, ..Grant::default() }), [false, true, false]);
        assert_eq!(roles(Grant { store: Some(1), ..Grant::default() }), [false, false, true]);
    }

    #[test]
    fn a_name_is_neither_a_path_nor_an_option_nor_shell_syntax() {
        assert!(key_name("anna@laptop-2.example").is_ok());
        for name in ["", "..", "a/b", "--borrow", "a b", "a\"", "a;b", "a\n", &"a".repeat(65)] {
            assert!(key_name(name).is_err(), "{name:?}");
        }
    }
}
