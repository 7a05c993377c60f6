//! Creates proxy files, and turns their operations into requests.

use alloc::{ffi::CString, sync::Arc, vec::Vec};
use core::sync::atomic::Ordering;

use kapi::{
    alloc::{shared, zeroed_vec},
    chardev::PollTable,
    fd::{
        file_ref::FileRef,
        io::{ioctl_arg, At, Info, IoctlArg, Kind},
        proxy::{self, sigpipe, Blocking, Buffers, Operations},
    },
    net::socket::{Call, Outcome},
    uaccess::UserSlice,
    wait::Mode,
    Errno, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::file::{Control, Op, Status},
    FileId,
};
use sched_migrate::guard::{
    files::{FIONREAD, O_APPEND, O_NONBLOCK},
    O_ASYNC,
};

use super::{
    calls::{self, ReplyData, RequestArgs, WaitPolicy},
    client::{Client, NONBLOCK_CHANGED},
    hooks,
    state::files,
    table::random_id,
};
use crate::{job, net::session::Session};

/// The flags that a proxy has too. The numbers are `O_ACCMODE` and `O_LARGEFILE`.
const FLAGS: u32 = 0o003 | 0o100_000 | O_APPEND | O_NONBLOCK | O_ASYNC;
/// The maximum length of the name that a proxy file shows.
const NAME_LEN_MAX: usize = 255;

/// The result of a transfer that has failed after `done` bytes. A partial count hides the error.
fn partial_result(done: usize, errno: Errno) -> Result<usize> {
    if done == 0 {
        Err(errno)
    } else {
        Ok(done)
    }
}

/// A proxy file's reference to its [`Client`].
struct ProxyFile(Arc<Client>);

impl ProxyFile {
    /// Makes a request for a system call that never fails with `EINTR`. It can wait for the lock of
    /// a pipe, which must not keep the caller from a freeze.
    fn call_restarting(&self, request: RequestArgs) -> Result<ReplyData> {
        self.0.call(request, &[], WaitPolicy::Interruptible).map_err(|errno| match errno {
            Errno::ERESTARTSYS => Errno::ERESTARTNOINTR,
            other => other,
        })
    }
}

impl Drop for ProxyFile {
    fn drop(&mut self) {
        if let (Some(terminal), Ok(hooks)) = (self.0.terminal(), hooks::process()) {
            (hooks.terminal_release)(terminal, &|| self.close_and_wait());
        }
    }
}

impl Operations for ProxyFile {
    fn read(&self, to: &mut Buffers<'_>, at: At, mut blocking: Blocking) -> Result<usize> {
        self.0.terminal().map_or(Ok(()), |it| (hooks::process()?.terminal_read)(it))?;
        let mut done = 0;
        while !to.is_empty() {
            let wanted = to.len().min(CHUNK_LEN_MAX);
            match self.0.read_chunk(to, at, done, blocking) {
                Ok(len) => {
                    done += len;
                    // Event loops take a short read to mean that a pipe is empty.
                    if len < wanted || !self.0.is_seekable() && !self.0.is_pipe() {
                        break;
                    }
                    blocking = Blocking { is_nowait: true, follows_holder: false };
                }
                Err(errno) => return partial_result(done, errno),
            }
        }
        Ok(done)
    }

    fn write(&self, from: &mut Buffers<'_>, at: At, blocking: Blocking) -> Result<usize> {
        self.0.terminal().map_or(Ok(()), |it| (hooks::process()?.terminal_write)(it))?;
        // The reader may open a file next, and must see the writer's stores through mappings.
        kapi::fs::client::flush_writes()?;
        let mut done = 0;
        let mut buffer = zeroed_vec(from.len().min(CHUNK_LEN_MAX))?;
        while !from.is_empty() {
            let len = from.len().min(CHUNK_LEN_MAX);
            let chunk = &mut buffer[..len];
            if from.take(chunk) != len {
                return partial_result(done, Errno::EFAULT);
            }
            match self.0.write_chunk(chunk, at, done, blocking) {
                Ok(written) => {
                    done += written;
                    if written < len {
                        break;
                    }
                }
                Err(errno) => {
                    if errno == Errno::EPIPE && self.0.is_pipe() {
                        sigpipe();
                    }
                    return partial_result(done, errno);
                }
            }
        }
        Ok(done)
    }

    fn poll(&self, table: &PollTable<'_>, events: u32) -> u32 {
        self.0.poll(table, events)
    }

    fn ioctl(&self, cmd: u32, arg: u64) -> Result<u64> {
        if self
            .0
            .terminal()
            .map_or(Ok(false), |it| (hooks::process()?.terminal_ioctl)(it, cmd, arg))?
        {
            return Ok(0);
        }
        if self.0.terminal().is_none() && cmd != FIONREAD {
            return Err(Errno::ENOTTY);
        }
        let request = self.0.request(Op::IOCTL, cmd.into(), self.0.job().0.into());
        match ioctl_arg(cmd).ok_or(Errno::ENOTTY)? {
            IoctlArg::Number => self
                .0
                .call(RequestArgs { arg1: arg, ..request }, &[], WaitPolicy::Killable)
                .map(|(value, _)| value),
            IoctlArg::In(len) => {
                let data = UserSlice::new(arg, len).read_all(len)?;
                self.0.call(request, &data, WaitPolicy::Killable).map(|(value, _)| value)
            }
            IoctlArg::Out(len) => {
                let (value, data) = self.call_restarting(request)?;
                if data.len() != len {
                    return Err(Errno::EPROTO);
                }
                UserSlice::new(arg, len).write(&data).map(|()| value)
            }
        }
    }

    fn llseek(&self, offset: i64, whence: u32) -> Result<u64> {
        let request = self.0.request(Op::LSEEK, offset as u64, whence.into());
        self.0.call(request, &[], WaitPolicy::Killable).map(|(pos, _)| pos)
    }

    fn fsync(&self, data_only: bool) -> Result {
        let request = self.0.request(Op::FSYNC, data_only.into(), 0);
        self.0.call(request, &[], WaitPolicy::Killable).map(drop)
    }

    fn stat(&self) -> Result<Info> {
        if !self.0.is_seekable() {
            return Ok(self.0.info);
        }
        let (_, data) = self.0.call(self.0.request(Op::FSTAT, 0, 0), &[], WaitPolicy::Killable)?;
        let (status, _) = Status::decode(&data).map_err(|_| Errno::EPROTO)?;
        info_of(&status, self.0.info.flags)
    }

    fn socket_call(&self, call: Call<'_>) -> Result<Outcome> {
        (files()?.sockets.call)(&self.0, call).map_err(|errno| match errno {
            Errno::EIO if self.0.is_lost() => Errno::ECONNRESET,
            other => other,
        })
    }

    fn close_and_wait(&self) {
        let Self(client) = self;
        // The request below must not overtake a release that is queued behind other records.
        let _request = client.endpoint.begin_request();
        if !client.close_early() {
            return;
        }
        // Messages about one file arrive in order, so any reply confirms at least the release. The
        // close of a socket or terminal can linger, and the calls that depend on it wait for it.
        let lingers = matches!(client.info.kind, Kind::Socket | Kind::Terminal);
        let op = if lingers { Op::FSTAT } else { Op::AWAIT_CLOSE };
        let _ = files()
            .and_then(|it| it.calls.call(client.request(op, 0, 0), &[], WaitPolicy::Killable));
    }

    fn set_job(&self, job: u32) {
        self.0.set_job(job);
    }

    fn location(&self) -> (u32, u64) {
        (self.0.session.slot.get().into(), self.0.file.0)
    }

    fn kind(&self) -> Kind {
        self.0.info.kind
    }

    fn is_on_home(&self) -> bool {
        job::current_job().is_some_and(|(_, home)| home == self.0.session.slot)
    }

    fn control(&self, control: u32, arg: u64, out: &mut [u8]) -> Result<u64> {
        let request = self.0.request(Op::CONTROL, control.into(), arg);
        let (value, data) = match Control(control) {
            Control::RESIZE_PIPE => self.call_restarting(request)?,
            _ => self.0.call(request, &[], WaitPolicy::Killable)?,
        };
        out.copy_from_slice(data.get(..out.len()).ok_or(Errno::EPROTO)?);
        Ok(value)
    }

    fn reopen(&self, flags: u32) -> Result<FileRef> {
        let (Self(client), id) = (self, random_id());
        if !client.is_pipe() && !client.is_seekable() {
            return Err(Errno::EOPNOTSUPP);
        }
        let request = client.request(Op::REOPEN, flags.into(), id.0);
        let (_, status) = files()?.calls.reopen(request)?.wait(Mode::Killable)?;
        let (proxy, new) = proxy_and_client(client.session, id, &status, flags & !O_ASYNC)?;
        // The holder has to know `O_APPEND`, even while nobody else uses the file.
        new.is_shared.store(true, Ordering::Relaxed);
        (new.is_pipe() || new.is_seekable()).then_some(proxy).ok_or(Errno::EPROTO)
    }

    fn mark_shared(&self) {
        self.0.mark_shared();
    }

    fn shares_flags(&self, proxy: &FileRef) -> bool {
        let Self(client) = self;
        client.is_shared.load(Ordering::Relaxed) && !client.is_lost() && !proxy.is_proxy_alias()
    }

    fn change_flags(&self, proxy: &FileRef, mask: u32, flags: u32) -> Result<u32> {
        let untold = if self.has_own_nonblock(proxy) { O_NONBLOCK & !mask } else { 0 };
        let flags = flags & mask | proxy.describe().flags & untold;
        let change = u64::from(mask | untold) << 32 | u64::from(flags);
        let now = self.control(Control::FLAGS.0, change, &mut [])? as u32;
        self.0.adopt_flags(proxy, now);
        Ok(now)
    }

    fn has_own_nonblock(&self, proxy: &FileRef) -> bool {
        self.0.has_own_nonblock(|| proxy.describe().flags)
    }
}

/// Validates and converts the status that a holder has sent.
fn info_of(status: &Status, flags: u32) -> Result<Info> {
    const TYPE: u32 = 0o170_000;
    const TYPES: [u32; 3] = [0o010_000, 0o020_000, 0o100_000];
    let kind = Kind::from_number(status.kind).ok_or(Errno::EPROTO)?;
    // The kernel takes any inode with the mode of a socket for one of its socket file system.
    let types = if kind == Kind::Socket { &[0o140_000] } else { &TYPES[..] };
    if !types.contains(&(status.mode & TYPE)) || status.mode & !0o177_777 != 0 {
        return Err(Errno::EPROTO);
    }
    Ok(Info {
        kind,
        flags,
        readable: flags & 3 != 1,
        writable: flags & 3 != 0,
        can_serve: false,
        mode: status.mode,
        uid: status.uid,
        gid: status.gid,
        rdev: status.rdev,
        dev: status.dev,
        nlink: status.nlink,
        blksize: status.blksize,
        ino: status.ino,
        size: status.size,
        pos: 0,
    })
}

/// Makes a proxy from a file's encoded status and name. Takes over this node's reference to it.
pub(super) fn make_proxy(
    holder: Session,
    file: FileId,
    status: &[u8],
    flags: u32,
) -> Result<FileRef> {
    proxy_and_client(holder, file, status, flags).map(|(proxy, _)| proxy)
}

#[inline(never)]
pub(super) fn proxy_and_client(
    holder: Session,
    file: FileId,
    status: &[u8],
    flags: u32,
) -> Result<(FileRef, Arc<Client>)> {
    let (mut info, name) = Status::decode(status)
        .map_err(|_| Errno::EPROTO)
        .and_then(|(status, name)| Ok((info_of(&status, flags & FLAGS)?, name_of(name)?)))
        .inspect_err(|_| calls::close(holder, file))?;
    info.flags |= flags & NONBLOCK_CHANGED;
    let client = Client::new(holder, file, info)?;
    client.set_job(job::current_job().map_or(0, |(job, _)| job.0));
    files()?.clients.add(&client)?;
    if !holder.is_current() {
        // The session ended before the client was listed.
        return Err(Errno::EIO);
    }
    let proxy =
        proxy::create(shared(ProxyFile(client.clone()))?, &info, &name, info.flags & FLAGS)?;
    Ok((proxy, client))
}

fn name_of(bytes: &[u8]) -> Result<CString> {
    let bytes = bytes.get(..bytes.len().min(NAME_LEN_MAX)).unwrap_or_default();
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    let mut name = Vec::new();
    name.try_reserve_exact(end + 1)?;
    name.extend_from_slice(&bytes[..end]);
    CString::new(name).map_err(|_| Errno::EPROTO)
}
