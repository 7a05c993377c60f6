//! Reads a public key, which comes from someone who is not trusted.

use holon_api::{ApiError, Code};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// More than the largest RSA key needs.
const BYTES_MAX: u64 = 16 * 1024;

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
        let mut words = text.split_whitespace();
        let (kind, data) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        if kind.contains("-cert-") {
            return Err(invalid("this is a certificate"));
        }
        ssh_key::PublicKey::from_openssh(&format!("{kind} {data}")).map_err(|_| {
            invalid("it is damaged, or not a line such as \"ssh-ed25519 AAAA... anna@laptop\"")
        })?;
        Ok(Self { kind: kind.into(), data: data.into(), comment: Vec::from_iter(words).join(" ") })
    }

    /// Fails for a well-formed key that the installed sshd would ignore silently, such as a short
    /// one, or one with an invalid point.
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
pub(super) mod tests {
    use super::*;

    /// The line of an Ed25519 key that consists of one letter.
    pub(in super::super) fn line(letter: &str, comment: &str) -> String {
        format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{} {comment}", letter.repeat(43))
    }

    #[test]
    fn only_one_plain_public_key_is_accepted() {
        let plain = line("A", "");
        let key = PublicKey::parse(&line("A", "my laptop\r\n\n").replace(' ', " \t"));
        let key = key.expect("a key");
        assert_eq!([format!("{} {} ", key.kind, key.data), key.comment], [&*plain, "my laptop"]);
        for text in [
            "",
            "ssh-ed25519",
            &plain[..60],
            &format!("{plain}\n{plain}"),
            &format!("pty {plain}"),
            &plain.replace("ed25519", "ed25519,pty"),
            &plain.replace("AAAAI", "AA\"AI"),
            &plain.replace("ed25519", "ed25519-cert-v01@openssh.com"),
        ] {
            assert_eq!(PublicKey::parse(text).err().map(|it| it.code), Some(Code::Usage), "{text}");
        }
    }

    #[test]
    fn only_a_key_that_sshd_accepts_has_a_fingerprint() {
        let fingerprint = |text: &str| PublicKey::parse(text).expect("a key").fingerprint();
        assert!(fingerprint(&line("B", "")).expect("a fingerprint").starts_with("SHA256:"));
        let short = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAAQc=";
        assert_eq!(fingerprint(short).map_err(|it| it.code), Err(Code::Usage));
    }
}
