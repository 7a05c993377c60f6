//! RPCs to the home: sending a request, waiting for its reply, and cancelling it on a signal.

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use kapi::{
    fs::client::{with_caller, Call},
    task::syscall_guard,
    wait::Mode,
    Errno, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{
        Attr, Forget, LookupEntry, Op, Reply, Request, RequestHeader, GROUPS_MAX, LOOKUPS_MAX,
        NAME_LEN_MAX, NO_USER,
    },
    DecodeError, Instant, Kind, Lane, SendError, Slot,
};
use zerocopy::{FromBytes, IntoBytes};

use super::{client, mount::Mount, recall_thread};
use crate::{
    fs::counters,
    net::{self, rpc::Rpc},
};

/// A request that has not been sent yet.
#[derive(Clone, Copy)]
pub(super) struct RequestArgs<'a> {
    pub(super) op: Op,
    pub(super) handle: u64,
    pub(super) other: u64,
    pub(super) open: u64,
    pub(super) flags: u32,
    pub(super) args: [u64; 4],
    pub(super) reply_capacity: usize,
    pub(super) name: &'a [u8],
    pub(super) data: &'a [u8],
    /// It is sent without credentials, because permissions were checked when the file was opened.
    pub(super) is_anonymous: bool,
    /// It shares a datagram with the next ones. The caller has to call [`net::flush`].
    pub(super) is_corked: bool,
}

impl<'a> RequestArgs<'a> {
    pub(super) fn new(op: Op, handle: u64, first: u64) -> Self {
        let call = Call { code: op.0, args: [first, 0, 0, 0], ..Call::default() };
        Self::of(&call, handle)
    }

    pub(super) fn of(call: &Call<'a>, handle: u64) -> Self {
        let Call { code, flags, args, other, name, data, .. } = *call;
        let op = Op(code);
        let room = if op.changes_names() { 2 * size_of::<Attr>() } else { call.out.len() };
        let room = room.min(CHUNK_LEN_MAX);
        let is_anonymous = matches!(op, Op::READ | Op::READDIR | Op::FLUSH | Op::CLOSE | Op::MAP);
        Self {
            op,
            handle,
            other,
            open: 0,
            flags,
            args,
            reply_capacity: room,
            name,
            data,
            is_anonymous,
            is_corked: false,
        }
    }

    fn header(&self, mount: u64, request: u64) -> RequestHeader {
        RequestHeader {
            request: request.into(),
            mount: mount.into(),
            handle: self.handle.into(),
            other: self.other.into(),
            open: self.open.into(),
            args: self.args.map(Into::into),
            uid: NO_USER.into(),
            flags: self.flags.into(),
            reply_len_max: (self.reply_capacity as u32).into(),
            op: self.op.0.into(),
            name_len: (self.name.len() as u16).into(),
            ..RequestHeader::default()
        }
    }

    /// Sends a request that has no reply. If the session is down, the home has already released
    /// whatever the request refers to.
    pub(super) fn send_one_way(&self, home: Slot, mount: u64) {
        let _ = send(home, mount, false, &[self.header(mount, 0).as_bytes(), self.data]);
    }
}

/// Sends a request on the mount's lane, so that the requests of a mount arrive in order.
fn send(home: Slot, mount: u64, is_corked: bool, parts: &[&[u8]]) -> Result {
    let order = (Kind::FS_REQUEST.class(), Lane::of(mount));
    if is_corked && net::queue_in(home, order, Kind::FS_REQUEST, parts).is_ok() {
        return Ok(());
    }
    net::send_or_disconnect(home, order, Kind::FS_REQUEST, parts).map_err(|error| match error {
        SendError::NoMemory => Errno::ENOMEM,
        SendError::Busy => Errno::EINTR,
        SendError::TooLong | SendError::Down | SendError::UnknownPeer => Errno::EIO,
    })
}

/// A reply. Dropping it releases any handle or open file in it that the caller has not taken.
pub(super) struct Response {
    home: Slot,
    /// Begins with a [`Reply`].
    payload: Vec<u8>,
    /// The result of [`Mount::mark`] when the request was sent.
    pub(super) mark: usize,
}

impl Response {
    pub(super) fn header(&mut self) -> Result<&mut Reply> {
        Reply::mut_from_prefix(&mut self.payload).map(|(head, _)| head).map_err(|_| Errno::EIO)
    }

    pub(super) fn data(&self) -> &[u8] {
        self.payload.get(size_of::<Reply>()..).unwrap_or_default()
    }

    /// The files of a batched lookup. The caller takes one over by setting its handle to 0.
    pub(super) fn found(&mut self) -> Option<&mut [LookupEntry]> {
        let (head, data) = Reply::mut_from_prefix(&mut self.payload).ok()?;
        <[LookupEntry]>::mut_from_prefix_with_elems(data, head.found.into())
            .ok()
            .map(|(all, _)| all)
    }

    pub(super) fn take_open(&mut self) -> Result<u64> {
        Some(core::mem::take(&mut self.header()?.open).get())
            .filter(|id| *id != 0)
            .ok_or(Errno::EIO)
    }

    /// Copies the reply's data to the call's buffer, and returns the call's result.
    pub(super) fn result(&mut self, call: &mut Call<'_>) -> Result<u64> {
        if Op(call.code).changes_names() {
            return Ok(0);
        }
        let data = self.data();
        call.out.get_mut(..data.len()).ok_or(Errno::EIO)?.copy_from_slice(data);
        match Op(call.code) {
            _ if !call.out.is_empty() => Ok(data.len() as u64),
            Op::GET_XATTR | Op::SEEK | Op::HAS_LOCK => Ok(self.header()?.result.get() as u64),
            _ => Ok(0),
        }
    }
}

impl Drop for Response {
    fn drop(&mut self) {
        let home = self.home;
        if let Ok(&mut Reply { mount, handle, open, .. }) = self.header() {
            // This may run on the driver thread, which cannot wait for queue space. If a message is
            // dropped, the home releases the object when the mount ends.
            let release = |request: RequestArgs<'_>| {
                let (kind, head) = (Kind::FS_REQUEST, request.header(mount.get(), 0));
                let _ = net::send(home, kind.class(), kind, &[head.as_bytes(), request.data]);
            };
            if open != 0 {
                release(RequestArgs { open: open.get(), ..RequestArgs::new(Op::CLOSE, 0, 0) });
            }
            let found = self.found().unwrap_or_default().iter().take(LOOKUPS_MAX);
            for handle in found.map(|it| it.handle).chain([handle]).filter(|it| *it != 0) {
                let item = Forget { handle, count: 1.into() };
                release(RequestArgs {
                    data: item.as_bytes(),
                    ..RequestArgs::new(Op::FORGET, 0, 0)
                });
            }
        }
        net::recycle(core::mem::take(&mut self.payload));
    }
}

/// Passes a reply to the task that waits for it. Runs on the driver thread.
pub(crate) fn reply(home: Slot, payload: Vec<u8>) -> core::result::Result<(), DecodeError> {
    let Reply { request, recalls, .. } = *Reply::decode(&payload)?.0;
    let Ok(client) = client() else { return Ok(()) };
    recall_thread::check_sequence(client, home, recalls.get());
    let response = Response { home, payload, mark: 0 };
    if let Some(rpc) = client.rpcs.take(home, request.get()) {
        rpc.complete(Ok(response));
    }
    Ok(())
}

/// A request in flight.
pub(super) struct Pending {
    rpc: Arc<Rpc<Response>>,
    sent_at: Instant,
    mark: usize,
    is_blocking: bool,
    opens: bool,
    can_be_cancelled: bool,
}

impl Mount {
    /// Sends a request, and waits for its reply, the loss of the home, or a signal.
    pub(super) fn request(&self, request: &RequestArgs<'_>) -> Result<Response> {
        self.begin(request)?.finish(self)
    }

    /// Sends a request without waiting for its reply.
    #[inline(never)]
    pub(super) fn begin(&self, request: &RequestArgs<'_>) -> Result<Pending> {
        if request.name.len() > NAME_LEN_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        if request.data.len() > CHUNK_LEN_MAX {
            return Err(Errno::E2BIG);
        }
        let rpc = client()?.rpcs.begin(self.home, ())?;
        let mut head = request.header(self.id, rpc.id);
        let wire = Request { header: &head, groups: &[], name: &[], data: &[] };
        let (waits, can_be_cancelled) = (wire.may_block(), wire.can_be_cancelled());
        let mut pending = Pending {
            rpc,
            sent_at: net::now(),
            mark: 0,
            is_blocking: waits,
            opens: matches!(request.op, Op::LOOKUP | Op::OPEN | Op::CREATE),
            can_be_cancelled,
        };
        // If the mount is lost, dropping `pending` removes the RPC from the table.
        pending.mark = self.mark()?;
        counters::CALLS.add(1);
        with_caller(|caller| {
            let caller = caller.filter(|_| !request.is_anonymous);
            let groups = caller.map_or(&[][..], |caller| caller.groups);
            if groups.len() > GROUPS_MAX {
                return Err(Errno::EOVERFLOW);
            }
            if let Some(caller) = caller {
                (head.uid, head.gid) = (caller.uid.into(), caller.gid.into());
                (head.caps, head.umask) = (caller.caps.into(), caller.umask.into());
                head.groups = (groups.len() as u16).into();
            }
            send(
                self.home,
                self.id,
                request.is_corked,
                &[head.as_bytes(), groups.as_bytes(), request.name, request.data],
            )
        })?;
        Ok(pending)
    }
}

impl Pending {
    fn cancel(&self, mount: &Mount) {
        if self.can_be_cancelled {
            RequestArgs::new(Op::CANCEL, 0, self.rpc.id).send_one_way(mount.home, mount.id);
        }
    }

    /// Waits for a reply that is not needed, until a deadline.
    pub(super) fn discard_reply(&self, deadline: Instant) {
        let left = Duration::from_nanos(deadline.as_ns().saturating_sub(net::now().as_ns()));
        if !left.is_zero() {
            drop(self.rpc.wait(Mode::Killable, Some(left)));
        }
    }

    /// Waits for the reply. Any signal cancels a request that waits for another program, such as
    /// for a lock. The reply then shows whether the cancellation came in time.
    #[inline(never)]
    pub(super) fn finish(self, mount: &Mount) -> Result<Response> {
        let (outcome, is_cancelled) = match self.is_blocking {
            true => self.rpc.wait_or_cancel(|| self.cancel(mount)),
            false => (self.rpc.wait_with_grace(), false),
        };
        let mut response = outcome.ok_or(Errno::EINTR).inspect_err(|_| self.cancel(mount))??;
        let result = response.header()?.result.get();
        if result < 0 {
            let errno = Errno::from_code(result);
            return Err(match errno {
                Errno::EINTR if is_cancelled => Errno::ERESTARTSYS,
                // The mount has too many open files, or too many requests that wait.
                Errno::ENFILE if self.opens => syscall_guard::at_limit(errno),
                Errno::ENOBUFS if self.is_blocking => syscall_guard::at_limit(errno),
                _ => errno,
            });
        }
        response.mark = self.mark;
        mount.extend_term(self.sent_at);
        Ok(response)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if let Ok(client) = client() {
            client.rpcs.remove(&self.rpc);
        }
    }
}
