//! The text form of a token: a prefix, then the secret, the port, the IP address and a checksum in
//! hexadecimal.

use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

const PREFIX: &str = "holon1-";

pub(super) type Secret = [u8; 16];

/// Lets one machine join through the node at `issuer`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) issuer: SocketAddr,
    pub(super) secret: Secret,
}

impl Token {
    pub(super) fn encode(&self) -> String {
        let mut bytes = self.secret.to_vec();
        bytes.extend(self.issuer.port().to_be_bytes());
        match self.issuer.ip() {
            IpAddr::V4(ip) => bytes.extend(ip.octets()),
            IpAddr::V6(ip) => bytes.extend(ip.octets()),
        }
        format!("{PREFIX}{}{}", hex::encode(&bytes), hex::encode(checksum(&bytes)))
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let bytes = hex::decode(text.trim().strip_prefix(PREFIX)?).ok()?;
        let (body, sum) = bytes.split_last_chunk::<4>()?;
        let (secret, rest) = body.split_first_chunk::<16>()?;
        let (port, ip) = rest.split_first_chunk::<2>()?;
        let ip = match <[u8; 4]>::try_from(ip) {
            Ok(octets) => IpAddr::from(octets),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(ip).ok()?),
        };
        let issuer = SocketAddr::new(ip, u16::from_be_bytes(*port));
        (checksum(body) == *sum).then_some(Self { issuer, secret: *secret })
    }
}

/// Catches a typing mistake before it leads to a connection to some other machine.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    let digest: [u8; 32] = Sha256::digest(bytes).into();
    std::array::from_fn(|i| digest[i])
}

pub(super) fn random() -> io::Result<Secret> {
    let mut bytes = Secret::default();
    // Unlike /dev/urandom, this waits until the generator has been seeded.
    File::open("/dev/random")?.read_exact(&mut bytes)?;
    Ok(bytes)
}
