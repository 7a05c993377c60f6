//! Encrypts and authenticates a copy.
//!
//! Anyone who knows a public key can create an age file for it. A copy therefore has an additional
//! stanza, which other age programs ignore: an HMAC under the secret key, of the file key, the
//! copy's name and its [`Label`]. age authenticates everything else with the file key.

use super::failure::{Failure, Result};
use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use age::{DecryptError, Decryptor, EncryptError, Encryptor};
use age_core::format::{FileKey, Stanza};
use hmac::{Hmac, Mac};
use sha2::Sha256;
use std::cell::Cell;
use std::collections::HashSet;
use std::io::{self, ErrorKind, Read, Write};
use std::iter::once;

/// The type of the stanza, with the version of the format.
const TAG: &str = "holon-store-v1";
/// age buffers a header of any length, and parses it in quadratic time.
const HEADER_LEN_MAX: u64 = 1024;
const CHUNK_LEN: u64 = 64 << 10;
const CHUNK_TAG_LEN: u64 = 16;

/// What a copy says about itself. It is authenticated, but not encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Label {
    /// When it was stored, in seconds since 1970.
    pub(super) time: i64,
    /// The owner of the checkpoint file.
    pub(super) uid: u32,
}

/// The key and the name of one copy.
#[derive(Clone, Copy)]
pub(super) struct Seal<'a> {
    pub(super) identity: &'a Identity,
    pub(super) name: &'a str,
}

/// An upper bound for the size of the copy of `len` bytes.
pub(super) fn len_max(len: u64) -> u64 {
    HEADER_LEN_MAX + len + (len / CHUNK_LEN + 1) * CHUNK_TAG_LEN
}

impl Seal<'_> {
    pub(super) fn encrypt(self, label: Label, mut plain: impl Read, to: impl Write) -> Result<()> {
        let signer = Signer { seal: self, label };
        let encryptor = Encryptor::with_recipients(once(&signer as &dyn age::Recipient));
        let mut writer = encryptor.map_err(|it| Failure::Io(it.to_string()))?.wrap_output(to)?;
        io::copy(&mut plain, &mut writer)?;
        Ok(writer.finish()?.flush()?)
    }

    /// Writes only authentic data, so the sender cannot fill the disk. After an error, that data
    /// may be incomplete.
    pub(super) fn decrypt(self, mut from: impl Read, mut plain: impl Write) -> Result<Label> {
        let mut head = Vec::new();
        from.by_ref().take(HEADER_LEN_MAX).read_to_end(&mut head)?;
        Decryptor::new(head.as_slice()).map_err(|_| Failure::Altered)?;
        let verifier = Verifier { seal: self, label: Cell::new(None) };
        let opened = Decryptor::new(Read::chain(head.as_slice(), from))
            .and_then(|it| it.decrypt(once(&verifier as &dyn age::Identity)));
        let mut reader = opened.map_err(|error| match error {
            DecryptError::NoMatchingKeys => Failure::OtherKey,
            _ => Failure::Altered,
        })?;
        let label = verifier.label.get().ok_or(Failure::Forged)?;
        io::copy(&mut reader, &mut plain).map_err(|error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => Failure::Altered,
            _ => Failure::from(error),
        })?;
        Ok(label)
    }

    fn mac(self, file_key: &FileKey, label: Label) -> Hmac<Sha256> {
        let secret = self.identity.to_string();
        Hmac::<Sha256>::new_from_slice(secret.expose_secret().as_bytes())
            .expect("HMAC accepts a key of any length")
            .chain_update(file_key.expose_secret())
            .chain_update(format!("{TAG} {} {} {}", label.time, label.uid, self.name))
    }

    fn verify(self, file_key: &FileKey, stanzas: &[Stanza]) -> Option<Label> {
        let stanza = stanzas.iter().find(|it| it.tag == TAG)?;
        let [time, uid] = stanza.args.as_slice() else { return None };
        let label = Label { time: time.parse().ok()?, uid: uid.parse().ok()? };
        self.mac(file_key, label).verify_slice(&stanza.body).is_ok().then_some(label)
    }
}

struct Signer<'a> {
    seal: Seal<'a>,
    label: Label,
}

impl age::Recipient for Signer<'_> {
    fn wrap_file_key(&self, key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (mut stanzas, labels) = self.seal.identity.to_public().wrap_file_key(key)?;
        stanzas.push(Stanza {
            tag: TAG.into(),
            args: vec![self.label.time.to_string(), self.label.uid.to_string()],
            body: self.seal.mac(key, self.label).finalize().into_bytes().to_vec(),
        });
        Ok((stanzas, labels))
    }
}

struct Verifier<'a> {
    seal: Seal<'a>,
    /// Set if the file key is authentic.
    label: Cell<Option<Label>>,
}

impl age::Identity for Verifier<'_> {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        self.seal.identity.unwrap_stanza(stanza)
    }

    fn unwrap_stanzas(&self, stanzas: &[Stanza]) -> Option<Result<FileKey, DecryptError>> {
        let key = self.seal.identity.unwrap_stanzas(stanzas)?;
        Some(key.inspect(|key| self.label.set(self.seal.verify(key, stanzas))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: Label = Label { time: 1_700_000_000, uid: 1000 };

    fn sealed(identity: &Identity, plain: &[u8]) -> Vec<u8> {
        let mut copy = Vec::new();
        Seal { identity, name: "sim" }.encrypt(LABEL, plain, &mut copy).expect("encrypted");
        copy
    }

    fn opened(identity: &Identity, name: &str, copy: impl Read) -> Result<Vec<u8>> {
        let mut plain = Vec::new();
        assert_eq!(Seal { identity, name }.decrypt(copy, &mut plain)?, LABEL);
        Ok(plain)
    }

    #[test]
    fn a_copy_is_an_age_file_of_bounded_size() {
        let key = Identity::generate();
        for len in [0, 1, CHUNK_LEN, 3 * CHUNK_LEN + 1] {
            let plain = vec![7; len as usize];
            let copy = sealed(&key, &plain);
            assert!(copy.len() as u64 <= len_max(len));
            assert_eq!(age::decrypt(&key, &copy).expect("decrypted"), plain);
            assert_eq!(opened(&key, "sim", &copy[..]), Ok(plain));
        }
    }

    #[test]
    fn a_change_or_cut_at_any_byte_is_detected() {
        let key = Identity::generate();
        let copy = sealed(&key, b"the state of a job");
        for at in 0..copy.len() {
            let mut changed = copy.clone();
            changed[at] ^= 1;
            assert!(opened(&key, "sim", &changed[..]).is_err(), "changed at {at}");
            assert_eq!(opened(&key, "sim", &copy[..at]), Err(Failure::Altered), "cut at {at}");
        }
    }

    #[test]
    fn missing_chunks_and_endless_streams_are_detected() {
        let key = Identity::generate();
        let copy = sealed(&key, &vec![7; 2 * CHUNK_LEN as usize]);
        let short = &copy[..copy.len() - (CHUNK_LEN + CHUNK_TAG_LEN) as usize];
        assert_eq!(opened(&key, "sim", short), Err(Failure::Altered));
        for start in [&copy[..], &b"age-encryption.org/v1\n-> "[..]] {
            let endless = Read::chain(start, io::repeat(b'a'));
            assert_eq!(opened(&key, "sim", endless), Err(Failure::Altered));
        }
    }

    #[test]
    fn swapped_and_forged_copies_are_detected() {
        let key = Identity::generate();
        let copy = sealed(&key, b"genuine");
        assert_eq!(opened(&key, "other", &copy[..]), Err(Failure::Forged));
        assert_eq!(opened(&Identity::generate(), "sim", &copy[..]), Err(Failure::OtherKey));
        let forged = age::encrypt(&key.to_public(), b"forged").expect("encrypted");
        assert_eq!(opened(&key, "sim", &forged[..]), Err(Failure::Forged));
    }

    #[test]
    fn a_stanza_is_valid_only_with_its_file_key_and_label() {
        let identity = Identity::generate();
        let seal = Seal { identity: &identity, name: "sim" };
        let [own, other] = [1, 2].map(|byte| FileKey::new(Box::new([byte; 16])));
        let wrapped = age::Recipient::wrap_file_key(&Signer { seal, label: LABEL }, &own);
        let (mut stanzas, _) = wrapped.expect("wrapped");
        assert_eq!(seal.verify(&own, &stanzas), Some(LABEL));
        assert_eq!(seal.verify(&other, &stanzas), None);
        stanzas[1].args[1] = "0".into();
        assert_eq!(seal.verify(&own, &stanzas), None);
    }
}
