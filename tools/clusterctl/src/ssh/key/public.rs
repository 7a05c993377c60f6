//! Reads a public key, which comes from someone who is not trusted.

use holon_api::{ApiError, Code};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// More than the largest RSA key needs.
const BYTES_MAX: u64 = 16 * 1024;
const KIND_PREFIXES: [&str; 3] = ["ssh-", "ecdsa-", "sk-"];

pub(super) struct PublicKey {
    pub(super) kind: String,
    /// The key itself, in Base64.
    pub(super) data: String,
    /// Arbitrary text.
    pub(super) comment: String,
}

impl PublicKey {
    /// Reads a file, or standard input for `-`.
    pub(super) fn read(path: &Path) -> Result<Self, ApiError> {
        let text = if path == Path::new("-") {
            io::read_to_string(io::stdin().take(BYTES_MAX))
        } else {
            File::open(path).and_then(|file| io::read_to_string(file.take(BYTES_MAX)))
        };
        Self::parse(&text.map_err(|error| invalid(&format!("{}: {error}", path.display())))?)
    }

    /// A second line, or options before the key, could give more access than was intended.
    pub(super) fn parse(text: &str) -> Result<Self, ApiError> {
        if text.starts_with("-----BEGIN") && text.contains("PRIVATE KEY") {
            return Err(invalid("this is a private key, which should stay on its owner's machine"));
        }
        if text.trim().lines().count() != 1 {
            return Err(invalid("expected exactly one line"));
        }
        let is_made_of = |word: &str, others: &str| {
            word.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
        };
        let mut words = text.split_whitespace();
        let (kind, data) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let is_kind = KIND_PREFIXES.iter().any(|it| kind.starts_with(it));
        if !(is_kind && is_made_of(kind, "-.@") && is_made_of(data, "+/=")) || data.is_empty() {
            return Err(invalid("expected a line such as \"ssh-ed25519 AAAA... anna@laptop\""));
        }
        if kind.contains("-cert-") {
            return Err(invalid("this is a certificate"));
        }
        Ok(Self { kind: kind.into(), data: data.into(), comment: Vec::from_iter(words).join(" ") })
    }

    /// Fails for a damaged key, which sshd would ignore silently.
    pub(super) fn fingerprint(&self) -> Result<String, ApiError> {
        let mut command = Command::new("ssh-keygen");
        command.args(["-l", "-f", "-"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let output = command.spawn().and_then(|mut child| {
            if let Some(mut stdin) = child.stdin.take() {
                writeln!(stdin, "{} {}", self.kind, self.data)?;
            }
            child.wait_with_output()
        });
        let output = output.map_err(|error| {
            ApiError::new(Code::Failure, "cannot run ssh-keygen", error)
                .fix("install the package openssh-server")
        })?;
        let text = String::from_utf8_lossy(&output.stdout);
        let word = text.split(' ').nth(1).filter(|_| output.status.success());
        word.map(Into::into).ok_or_else(|| invalid("it is damaged, or of an unknown type"))
    }
}

fn invalid(why: &str) -> ApiError {
    ApiError::new(Code::Usage, "cannot read the public key", why)
        .fix("use a copy of a file such as ~/.ssh/id_ed25519.pub, which ssh-keygen creates")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_plain_public_key_is_accepted() {
        let key = PublicKey::parse("ssh-ed25519 AAAA my laptop\r\n\n").expect("a key");
        assert_eq!([key.kind, key.data, key.comment], ["ssh-ed25519", "AAAA", "my laptop"]);
        for text in [
            "",
            "ssh-ed25519",
            "ssh-ed25519 AAAA\nssh-ed25519 BBBB",
            "pty ssh-ed25519 AAAA",
            "ssh-rsa,pty AAAA",
            "ssh-ed25519 AA\"AA",
            "ssh-ed25519-cert-v01@openssh.com AAAA",
        ] {
            assert!(PublicKey::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_truncated_key_has_no_fingerprint() {
        let text = format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{}", "B".repeat(43));
        let fingerprint = |text: &str| PublicKey::parse(text).expect("a key").fingerprint();
        assert!(fingerprint(&text).expect("a fingerprint").starts_with("SHA256:"));
        assert_eq!(fingerprint(&text[..60]).map_err(|it| it.code), Err(Code::Usage));
    }
}
