//! The requests of `linux/drbd_genl.h` that carry a secret, or that a service's clients wait for.
//!
//! A request cannot be interrupted. One that may wait for the fence-peer handler, and thus for the
//! daemon, belongs in `drbdsetup`: it would keep a killed daemon from exiting.

use super::device;
use crate::host::netlink::{self, encode, exchange, family, field, message, string};
use anyhow::{bail, Context, Result};
use netlink_packet_core::{DefaultNla, NLA_F_NESTED};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::net::SocketAddr;
use std::time::Duration;

const NO_MINOR: u32 = u32::MAX;

const CONNECT: u8 = 10;
const DISCONNECT: u8 = 11;
const SECONDARY: u8 = 15;
const RESUME_IO: u8 = 24;

const CONTEXT: u16 = 2;
const RESOURCE_NAME: u16 = 2;
const OWN_ADDRESS: u16 = 3;
const PEER_ADDRESS: u16 = 4;

const NET_CONF: u16 = 5;
const SHARED_SECRET: u16 = 1;
const HMAC_ALGORITHM: u16 = 2;
const PROTOCOL: u16 = 6;
const CONNECT_INTERVAL: u16 = 7;
const TIMEOUT: u16 = 8;
const PING_INTERVAL: u16 = 9;
const PING_TIMEOUT: u16 = 10;
const SOCKET_CHECK_TIMEOUT: u16 = 34;
const PROTOCOL_C: u32 = 3;

const DISCONNECT_PARAMETERS: u16 = 12;
const FORCE: u16 = 1;

const DEVICE_IN_USE: i32 = -12;
const SUCCESS: i32 = 1;
const NO_ERROR: i32 = 101;
const ADDRESS_IN_USE: i32 = 102;
/// How long udev may keep a device open, or DRBD the address of a dropped connection.
const BUSY_TIME: Duration = Duration::from_secs(5);

/// The connection between the copies of a mirror.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) own: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) secret: String,
}

impl Link {
    fn ends(&self) -> [DefaultNla; 2] {
        [address(OWN_ADDRESS, self.own), address(PEER_ADDRESS, self.peer)]
    }

    /// Starts to connect.
    pub(super) fn connect(&self, resource: &str, timescale: u32) -> Result<()> {
        let number = |kind, value: u32| DefaultNla::new(kind, value.to_ne_bytes().into());
        // Intervals are in seconds and timeouts in tenths. DRBD accepts at most ten times these.
        let scale = timescale.min(10);
        let options = [
            string(SHARED_SECRET, &self.secret),
            string(HMAC_ALGORITHM, "sha256"),
            number(PROTOCOL, PROTOCOL_C),
            number(CONNECT_INTERVAL, 2),
            number(SOCKET_CHECK_TIMEOUT, 5),
            number(PING_INTERVAL, 2 * scale),
            number(PING_TIMEOUT, 30 * scale),
            number(TIMEOUT, 60 * scale),
        ];
        let [own, peer] = self.ends();
        let context = nest(CONTEXT, &[string(RESOURCE_NAME, resource), own, peer])?;
        call(CONNECT, NO_MINOR, &[context, nest(NET_CONF, &options)?]).context("cannot connect")
    }

    /// Drops the connection without waiting for the peer.
    pub(super) fn disconnect(&self) -> Result<()> {
        let force = nest(DISCONNECT_PARAMETERS, &[DefaultNla::new(FORCE, vec![1])])?;
        call(DISCONNECT, NO_MINOR, &[nest(CONTEXT, &self.ends())?, force])
            .context("cannot disconnect")
    }
}

pub(super) fn demote(minor: u16) -> Result<()> {
    call(SECONDARY, minor.into(), &[]).with_context(|| format!("cannot demote /dev/drbd{minor}"))
}

pub(super) fn resume(minor: u16) -> Result<()> {
    call(RESUME_IO, minor.into(), &[]).with_context(|| format!("cannot resume /dev/drbd{minor}"))
}

fn nest(kind: u16, attributes: &[DefaultNla]) -> Result<DefaultNla> {
    Ok(DefaultNla::new(kind | NLA_F_NESTED, encode(attributes)?))
}

/// An attribute with a `sockaddr_in` or `sockaddr_in6`.
fn address(kind: u16, address: SocketAddr) -> DefaultNla {
    let (family, rest) = match address {
        SocketAddr::V4(it) => (libc::AF_INET, [&it.ip().octets()[..], &[0; 8]].concat()),
        SocketAddr::V6(it) => (libc::AF_INET6, [&[0; 4], &it.ip().octets()[..], &[0; 4]].concat()),
    };
    let start = [(family as u16).to_ne_bytes(), address.port().to_be_bytes()].concat();
    DefaultNla::new(kind, [start, rest].concat())
}

fn call(command: u8, minor: u32, attributes: &[DefaultNla]) -> Result<()> {
    call_on(&netlink::socket()?, command, minor, attributes)
}

fn call_on(socket: &File, command: u8, minor: u32, attributes: &[DefaultNla]) -> Result<()> {
    let family = family(socket, "drbd")?;
    let body = [&minor.to_ne_bytes()[..], &[0; 4], &encode(attributes)?].concat();
    let request = message(family, command, 0, &body)?;
    let mut code = Ok(0);
    device::wait(BUSY_TIME, || {
        let reply = exchange(socket, &request);
        code = reply.and_then(|it| field(&it, 4)).map(i32::from_ne_bytes);
        !matches!(code, Ok(DEVICE_IN_USE | ADDRESS_IN_USE))
    });
    match code? {
        SUCCESS..=NO_ERROR => Ok(()),
        DEVICE_IN_USE => bail!("a program has the device open"),
        ADDRESS_IN_USE => bail!("another DRBD resource has the port"),
        code => bail!("DRBD has answered with code {code} (see `dmesg`)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn addresses_have_the_kernels_layout() {
        let encode = |text: &str| {
            hex::encode(encode(&[address(3, text.parse().expect("valid"))]).expect("encoded"))
        };
        assert_eq!(encode("192.0.2.1:290"), "1400030002000122c00002010000000000000000");
        let ip = "20010db8000000000000000000000001";
        assert_eq!(encode("[2001:db8::1]:290"), format!("200003000a00012200000000{ip}00000000"));
    }

    #[test]
    fn only_a_busy_device_is_asked_again() {
        for (first, is_done) in [(DEVICE_IN_USE, true), (-2, false), (127, false)] {
            let (socket, kernel) = UnixDatagram::pair().expect("a pair");
            let code = |code: i32| [[0; 4], code.to_ne_bytes()].concat();
            let family = encode(&[string(2, "drbd"), DefaultNla::new(1, vec![33, 0])]);
            for body in [family.expect("encoded"), code(first), code(SUCCESS)] {
                kernel.send(&message(33, 0, 0, &body).expect("encoded")).expect("sent");
            }
            let socket = File::from(OwnedFd::from(socket));
            assert_eq!(call_on(&socket, SECONDARY, 290, &[]).is_ok(), is_done, "{first}");
        }
    }
}
