//! `/dev/holon`: configures the node and its peers, and carries messages between daemons.

use super::event::{self, Event};
use crate::config::Config;
use crate::host::sys::{address, ioctl_record};
use crate::wireguard::Binding;
use anyhow::{bail, Context, Result};
use holon_api::id::SLOTS_MAX;
use holon_uapi::base as uapi;
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use zerocopy::FromZeros;

const PATH: &str = "/dev/holon";
/// The directory with the sysctls of remote memory.
const KNOBS: &str = "/proc/sys/holon/swap";
/// The most attempts to send to a full queue before the peer counts as stuck.
const BUSY_TRIES_MAX: u32 = 500;
const BUSY_WAIT_MS: u64 = 10;

/// An open file of `/dev/holon`.
pub(crate) struct Device {
    file: File,
    /// The start of an event. Its lock is held while events are read and handled.
    unread: Mutex<Vec<u8>>,
    /// Notified when the module has no further events.
    all_handled: Condvar,
    /// Whether events are being handled. The daemon learns of its peers only just before that.
    has_reader: AtomicBool,
}

pub(super) fn name_field<const N: usize>(name: &str) -> [u8; N] {
    let mut field = [0; N];
    // The last byte stays zero.
    for (to, from) in field.iter_mut().zip(name.bytes()).take(N - 1) {
        *to = from;
    }
    field
}

pub(super) fn text_of(field: &[u8]) -> String {
    let end = field.iter().position(|b| *b == 0).unwrap_or(field.len());
    String::from_utf8_lossy(&field[..end]).into_owned()
}

fn ipv4(addr: SocketAddr) -> Result<[u8; 4]> {
    match addr.ip() {
        IpAddr::V4(ip) => Ok(ip.octets()),
        IpAddr::V6(ip) => bail!(
            "{ip} is an IPv6 address, which requires encryption = \"wireguard\" in nodes.toml"
        ),
    }
}

impl Device {
    /// Opens the device. Fails if the module has another interface version, because it would
    /// misinterpret our requests.
    pub(crate) fn open() -> Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(PATH);
        let file = file.with_context(|| format!("cannot open {PATH}"))?;
        let device = Self::from_fd(file.into());
        device.check_version()?;
        Ok(device)
    }

    /// Takes a device file that this process was started with.
    pub(crate) fn from_fd(fd: std::os::fd::OwnedFd) -> Self {
        Self {
            file: fd.into(),
            unread: Mutex::default(),
            all_handled: Condvar::new(),
            has_reader: AtomicBool::new(false),
        }
    }

    /// The module's version, which peers compare.
    pub(crate) fn version(&self) -> String {
        let mut version = uapi::Version::new_zeroed();
        match ioctl_record(self.as_fd(), uapi::VERSION, &mut version) {
            Ok(_) => version.module_version.to_string(),
            Err(_) => String::new(),
        }
    }

    /// The module's incarnation, which changes each time it is loaded.
    pub(crate) fn incarnation(&self) -> nix::Result<[u8; 16]> {
        let mut version = uapi::Version::new_zeroed();
        ioctl_record(self.as_fd(), uapi::VERSION, &mut version)?;
        Ok(version.incarnation)
    }

    fn check_version(&self) -> Result<()> {
        let mut version = uapi::Version::new_zeroed();
        ioctl_record(self.as_fd(), uapi::VERSION, &mut version)
            .context("cannot read the module's version")?;
        if version.abi != uapi::ABI {
            bail!(
                "the module has ABI version {}, but this holond needs {}: install matching \
                 packages and reload the module",
                version.abi,
                uapi::ABI
            );
        }
        Ok(())
    }

    /// Gives the module this node's identity and its peers. Returns `false` if an earlier daemon
    /// has already configured it, in which case it keeps that configuration.
    pub(crate) fn configure(&self, config: &Config, binding: Binding) -> Result<bool> {
        let own = config.own_node();
        let mut record = uapi::Config::new_zeroed();
        record.slot = own.slot;
        record.timescale = config.timescale;
        record.port = own.addr.port();
        record.mtu_payload = u16::try_from(binding.mtu).context("mtu is too large")?;
        record.ipv4 = ipv4(own.addr)?;
        record.ifindex = binding.ifindex;
        record.name = name_field(&own.name);
        let is_news = match ioctl_record(self.as_fd(), uapi::CONFIG, &mut record) {
            Ok(_) => true,
            Err(Errno::EALREADY | Errno::EEXIST | Errno::EBUSY) => false,
            Err(errno) => bail!("the module refused its configuration: {errno}"),
        };
        for node in config.nodes.iter().filter(|node| node.slot != config.own) {
            let mut peer = uapi::PeerAdd::new_zeroed();
            peer.slot = node.slot;
            peer.ipv4 = ipv4(node.addr)?;
            peer.port = node.addr.port();
            peer.name = name_field(&node.name);
            match ioctl_record(self.as_fd(), uapi::PEER_ADD, &mut peer) {
                Ok(_) | Err(Errno::EEXIST) => {}
                Err(errno) => bail!("the module refused node {}: {errno}", node.name),
            }
        }
        Ok(is_news)
    }

    /// Changes the address of this node or of a peer. Only without a tunnel.
    pub(crate) fn set_address(&self, slot: u32, ip: IpAddr) -> Result<()> {
        let mut record = uapi::Address { slot, ipv4: ipv4(SocketAddr::new(ip, 0))? };
        ioctl_record(self.as_fd(), uapi::SET_ADDRESS, &mut record)
            .map(drop)
            .with_context(|| format!("the module refused {ip} as the address of slot {slot}"))
    }

    /// Sets sysctls of remote memory by name.
    pub(crate) fn set_knobs(knobs: &[(&str, u64)]) {
        for (name, value) in knobs {
            let path = format!("{KNOBS}/{name}");
            if let Err(error) = fs::write(&path, value.to_string()) {
                log::error!("cannot set {path} to {value}: {error}");
            }
        }
    }

    /// Makes this open file the receiver of the module's events.
    pub(crate) fn attach(&self) -> Result<()> {
        ioctl_record(self.as_fd(), uapi::ATTACH_DAEMON, &mut 0u64)
            .map(drop)
            .context("cannot attach to the module (is another holond running?)")
    }

    /// Disconnects a node and frees its slot, if it is a peer.
    pub(crate) fn peer_remove(&self, mut slot: u32) -> Result<()> {
        match ioctl_record(self.as_fd(), uapi::PEER_REMOVE, &mut slot) {
            Ok(_) | Err(Errno::ENOENT | Errno::ENOTCONN) => Ok(()),
            Err(errno) => bail!("the module cannot remove the node in slot {slot}: {errno}"),
        }
    }

    pub(super) fn peers(&self) -> Result<Vec<uapi::Peer>> {
        let mut peers = [uapi::Peer::new_zeroed(); SLOTS_MAX as usize];
        let mut list = uapi::List { ptr: address(peers.as_mut_ptr()), count: SLOTS_MAX, flags: 0 };
        ioctl_record(self.as_fd(), uapi::PEER_LIST, &mut list)
            .context("cannot read the module's peer list")?;
        let count = usize::try_from(list.count).unwrap_or(0).min(peers.len());
        Ok(peers[..count].to_vec())
    }

    /// Whether all bulk data for a peer has been acknowledged.
    pub(crate) fn has_no_bulk_for(&self, slot: u32) -> bool {
        let is_idle = |it: &uapi::Peer| it.slot == slot && matches!(it.queued_bytes, [_, _, 0]);
        self.peers().is_ok_and(|all| all.iter().any(is_idle))
    }

    /// The slots of the connected peers.
    pub(crate) fn peers_up(&self) -> Result<Vec<u32>> {
        let peers = self.peers()?;
        let up = peers.iter().filter(|peer| peer.state == uapi::PEER_UP);
        Ok(up.map(|peer| peer.slot).collect())
    }

    /// The disconnected peers, each with its last incarnation, or zero if it was never connected.
    pub(crate) fn peers_absent(&self) -> Result<BTreeMap<u32, [u8; 16]>> {
        let peers = self.peers()?;
        let absent = peers.iter().filter(|peer| peer.state != uapi::PEER_UP);
        Ok(absent.map(|peer| (peer.slot, peer.incarnation)).collect())
    }

    /// Waits for the next events, and passes them to `handle`. Only one thread may do this.
    pub(crate) fn handle_events(
        &self,
        buffer: &mut [u8],
        handle: impl FnMut(Event),
    ) -> std::io::Result<()> {
        let mut unread = self.unread.lock();
        self.has_reader.store(true, Ordering::Relaxed);
        if !self.has_events(PollTimeout::ZERO)? {
            self.all_handled.notify_all();
            MutexGuard::unlocked(&mut unread, || self.has_events(PollTimeout::NONE))?;
        }
        let got = match (&self.file).read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => 0,
            other => other?,
        };
        unread.extend_from_slice(&buffer[..got]);
        let (events, used) = event::decode(&unread);
        unread.drain(..used);
        events.into_iter().for_each(handle);
        Ok(())
    }

    /// Waits until every event that the module has queued by now has been handled. Returns `false`
    /// if that takes longer than `time`.
    pub(crate) fn await_handled(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let Some(mut unread) = self.unread.try_lock_until(end) else { return false };
        self.has_reader.load(Ordering::Relaxed) && self.has_events(PollTimeout::ZERO) == Ok(false)
            || !self.all_handled.wait_until(&mut unread, end).timed_out()
    }

    fn has_events(&self, timeout: PollTimeout) -> nix::Result<bool> {
        loop {
            match poll(&mut [PollFd::new(self.file.as_fd(), PollFlags::POLLIN)], timeout) {
                Err(Errno::EINTR) => {}
                ready => return ready.map(|count| count != 0),
            }
        }
    }
}

impl Device {
    /// Sends one message to the daemon of a peer, and waits a while if its queue is full.
    pub(crate) fn send(&self, slot: u32, part: &[u8], flags: u32) -> std::io::Result<()> {
        let len = u32::try_from(part.len()).map_err(std::io::Error::other)?;
        for _ in 0..BUSY_TRIES_MAX {
            let mut record =
                uapi::Send { slot, len, ptr: address(part.as_ptr()), flags, reserved: 0 };
            match ioctl_record(self.as_fd(), uapi::SEND, &mut record) {
                Ok(_) => return Ok(()),
                // The queue is full or memory is short. No event announces room, so poll.
                Err(Errno::EAGAIN | Errno::EBUSY | Errno::ENOBUFS | Errno::ENOMEM) => {
                    std::thread::sleep(Duration::from_millis(BUSY_WAIT_MS));
                }
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::ETIMEDOUT.into())
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_counts_as_handled_before_the_daemon_reads_events() {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().expect("sockets");
        let device = Device::from_fd(ours.into());
        assert!(!device.await_handled(Duration::ZERO));
        std::thread::scope(|scope| {
            scope.spawn(|| device.handle_events(&mut [0; 64], drop));
            assert!(device.await_handled(Duration::from_secs(600)));
            drop(theirs);
        });
    }
}
