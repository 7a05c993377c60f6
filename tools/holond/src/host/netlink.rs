//! Sends requests to the kernel's generic netlink families.

use anyhow::{Context, Result};
use netlink_packet_core::{DefaultNla, Emitable, NetlinkBuffer, NetlinkHeader, NlasIterator};
use netlink_packet_core::{NLM_F_MULTIPART, NLM_F_REQUEST};
use rustix::net::{netlink, socket_with, AddressFamily, SocketFlags, SocketType};
use std::fs::File;
use std::io::{self, Read, Write};

/// The length of `genlmsghdr`.
const GENERIC_HEADER_LEN: usize = 4;
/// That of all families that the daemon uses.
const VERSION: u8 = 1;
/// The most that the kernel puts into one datagram of a dump.
const DATAGRAM_LEN_MAX: usize = 32 << 10;

/// It need not block: the kernel has queued a reply when the write or the last read returns.
pub(crate) fn socket() -> io::Result<File> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::GENERIC))?.into())
}

pub(crate) fn encode(item: &(impl Emitable + ?Sized)) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    item.emit(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn string(kind: u16, text: &str) -> DefaultNla {
    DefaultNla::new(kind, format!("{text}\0").into())
}

pub(crate) fn field<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N]> {
    bytes.get(at..).and_then(|it| it.first_chunk().copied()).context("the reply is too short")
}

pub(crate) fn message(family: u16, command: u8, flags: u16, body: &[u8]) -> Result<Vec<u8>> {
    let len = (NetlinkHeader::LEN + GENERIC_HEADER_LEN + body.len()) as u32;
    let header = encode(&NetlinkHeader::from_wire(len, family, NLM_F_REQUEST | flags, 0, 0))?;
    Ok([&header[..], &[command, VERSION, 0, 0], body].concat())
}

/// Sends a [`message`], and returns the bodies of all parts of the reply, one after the other. An
/// error that the kernel reports is an [`io::Error`].
pub(crate) fn exchange(mut socket: &File, request: &[u8]) -> Result<Vec<u8>> {
    socket.write_all(request)?;
    let (mut bytes, mut bodies) = (vec![0; DATAGRAM_LEN_MAX], Vec::new());
    loop {
        let len = socket.read(&mut bytes)?;
        let mut rest = &bytes[..len];
        while !rest.is_empty() {
            let part_len = u32::from_ne_bytes(field(rest, 0)?) as usize;
            let part = NetlinkBuffer::new(rest.get(..part_len).context("the reply is cut off")?)?;
            if [libc::NLMSG_ERROR, libc::NLMSG_DONE].contains(&part.message_type().into()) {
                return match i32::from_ne_bytes(field(part.payload(), 0)?) {
                    0 => Ok(bodies),
                    code => Err(io::Error::from_raw_os_error(-code).into()),
                };
            }
            bodies.extend(part.payload().get(GENERIC_HEADER_LEN..).unwrap_or_default());
            if part.flags() & NLM_F_MULTIPART == 0 {
                return Ok(bodies);
            }
            rest = rest.get(part_len.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// The number of the family with this name. It fails with `ENOENT` if the kernel has none.
pub(crate) fn family(socket: &File, name: &str) -> Result<u16> {
    let name = encode(&[string(libc::CTRL_ATTR_FAMILY_NAME as u16, name)])?;
    let request = message(libc::GENL_ID_CTRL as u16, libc::CTRL_CMD_GETFAMILY as u8, 0, &name)?;
    let reply = exchange(socket, &request)?;
    let id = NlasIterator::new(&reply)?.find(|it| it.kind() == libc::CTRL_ATTR_FAMILY_ID as u16);
    field(id.map_or(&[], |it| it.value()), 0).map(u16::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn a_dump_is_read_to_its_end_which_can_be_an_error() -> Result<()> {
        for code in [0, -libc::ENODEV] {
            let (socket, kernel) = UnixDatagram::pair()?;
            let part = |body: &[u8; 4]| message(33, 0, NLM_F_MULTIPART, body);
            let done = NetlinkHeader::from_wire(20, libc::NLMSG_DONE as u16, NLM_F_MULTIPART, 0, 0);
            kernel.send(&[part(b"one ")?, part(b"two ")?].concat())?;
            kernel.send(&[part(b"last")?, encode(&done)?, code.to_ne_bytes().into()].concat())?;
            let reply = exchange(&OwnedFd::from(socket).into(), b"request");
            let errno = |error: anyhow::Error| error.downcast::<io::Error>().ok()?.raw_os_error();
            let wanted = if code == 0 { Ok(b"one two last".to_vec()) } else { Err(Some(-code)) };
            assert_eq!(reply.map_err(errno), wanted);
        }
        Ok(())
    }
}
