//! The addresses of its homes that a job has used, and that its processes may remember.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};

use super::fd::inet::is_of_node;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};

/// Enough for four addresses on each node of the largest cluster.
const COUNT_MAX: usize = 256;

/// In the image of a job's root, oldest first.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct FormerAddresses(pub Vec<IpAddr>);

impl FormerAddresses {
    /// Adds an address, if it is new and belongs to one node.
    pub fn add(&mut self, address: IpAddr) -> Result<(), TryReserveError> {
        if is_of_node(address) && !self.0.contains(&address) && self.0.len() < COUNT_MAX {
            self.0.try_reserve(1)?;
            self.0.push(address);
        }
        Ok(())
    }
}

impl Record for FormerAddresses {
    const KIND: Kind = Kind::FormerAddresses;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        self.0.iter().copied().all(is_of_node).then_some(()).ok_or(Field::Content)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.0, COUNT_MAX, Field::Content, |address, out| match address {
            IpAddr::V4(it) => out.raw(&it.to_ipv6_mapped().octets()),
            IpAddr::V6(it) => out.raw(&it.octets()),
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let all = reader.list(COUNT_MAX, 16, Field::Content, |reader| {
            reader.array::<16>().map(|it| Ipv6Addr::from(it).to_canonical())
        });
        all.map(Self)
    }
}
