//! Executes one request on a worker thread.

use alloc::{sync::Arc, vec::Vec};
use core::sync::atomic::Ordering;

use kapi::{
    fd::file_locks::Locks,
    fs::{
        client::Call,
        server::{File, Path, Worker},
    },
    thread, Errno, Result,
};
use netproto::{
    msg::fs::{
        export, lock, map, open, transfer, watch, DirEntry, Forget, LookupEntry, Op, Reply,
        Request, NO_USER,
    },
    FileId,
};
use vm_remote::fs::digests::Chunk;
use zerocopy::{FromBytes, IntoBytes};

use super::{
    accept,
    export::Export,
    handle::{Handle, Open, Writer},
    memory, names,
    pool::Class,
    server,
    staged::Staged,
};
use crate::{
    fs::{
        counters,
        wire::{self, REGULAR, TYPE},
    },
    net,
    remote_fd::import_file,
};

/// The suffix that the kernel appends to the path of an unlinked file.
const DELETED: &[u8] = b" (deleted)";

/// A validated request, with references to the handles and the open file that it names.
pub(super) struct Work {
    pub(super) id: u64,
    pub(super) class: Class,
    pub(super) can_be_cancelled: bool,
    pub(super) releases_lock: bool,
    pub(super) is_ordered_close: bool,
    pub(super) follows_closes: bool,
    pub(super) is_cancelled: bool,
    pub(super) handle: Option<Arc<Handle>>,
    pub(super) other: Option<Arc<Handle>>,
    pub(super) open: Option<Arc<Open>>,
    pub(super) staged: Option<Staged>,
    pub(super) payload: Vec<u8>,
}

pub(super) fn run(worker: &Worker, export: &Export, mut work: Work, buffer: &mut Vec<u8>) {
    let payload = core::mem::take(&mut work.payload);
    let (Ok(request), Ok(server)) = (Request::decode(&payload), server()) else { return };
    let head = request.header;
    let mut reply = Reply { request: head.request, mount: head.mount, ..Reply::default() };
    let room = head.reply_len_max.get() as usize;
    let is_pages = request.is_page_io();
    let result = grow(buffer, room).and_then(|out| {
        RequestContext { worker, export, work: &work, request, reply: &mut reply, out }.execute()
    });
    export.pool.done(&work);
    // Drop our references first, so that a close that follows the reply is the final one.
    drop(work);
    let changed = worker.done();
    if !changed.is_empty() {
        // A page write must not wait for its own client's ack, which waits for that write.
        server.recalls.wait_for_acks(Some(export.slot), |recall| {
            changed.contains(recall.file) && !(is_pages && recall.export == export.id)
        });
    }
    counters::SERVED.add(1);
    reply.result = match result {
        Ok(value) => value as i64,
        Err(Errno::ERESTARTSYS) => Errno::EINTR.code().into(),
        Err(errno) if errno.code() < Errno::ERESTARTSYS.code() => Errno::EIO.code().into(),
        Err(errno) => errno.code().into(),
    }
    .into();
    if head.request.get() != 0 {
        let data = &buffer[..result.map_or(0, |len| len.min(room))];
        accept::send_reply(export.slot, reply, data, is_pages && request.op() == Op::READ);
    }
    net::recycle(payload);
}

fn grow(buffer: &mut Vec<u8>, len: usize) -> Result<&mut [u8]> {
    if buffer.len() < len {
        *buffer = kapi::alloc::zeroed_vec(len)?;
    }
    Ok(&mut buffer[..len])
}

/// The context of a request that is being executed. The node must release any handle or open file
/// in the reply, even after an error.
struct RequestContext<'a> {
    worker: &'a Worker,
    export: &'a Export,
    work: &'a Work,
    request: Request<'a>,
    reply: &'a mut Reply,
    out: &'a mut [u8],
}

impl<'a> RequestContext<'a> {
    fn handle(&self) -> Result<&'a Arc<Handle>> {
        self.work.handle.as_ref().ok_or(Errno::EINVAL)
    }

    fn open(&self) -> Result<&'a Open> {
        self.work.open.as_deref().filter(|open| !open.is_stream).ok_or(Errno::EBADF)
    }

    fn readable(&self) -> Result<&'a File> {
        self.open().map(|open| &open.file).or_else(|_| self.handle()?.reader())
    }

    fn call(&mut self) -> Call<'_> {
        let Request { header: head, name, data, .. } = self.request;
        let (code, flags, args) = (head.op.get(), head.flags.get(), self.request.args());
        Call { code, flags, args, other: 0, name, data, out: self.out }
    }

    fn execute(&mut self) -> Result<usize> {
        let (request, export) = (self.request, self.export);
        let (op, [first, second, ..]) = (request.op(), request.args());
        if matches!(op, Op::REMOVE | Op::RENAME) {
            export.forget(first, second);
        }
        if self.work.is_cancelled {
            return Err(Errno::EINTR);
        }
        match (op, self.open()) {
            (Op::RENEW | Op::BARRIER | Op::FORGET | Op::CLOSE | Op::EXPORT | Op::HAS_LOCK, _) => {}
            // These fill holes, for which root would be exempt from the quota of a tmpfs.
            (Op::MEMORY | Op::FUTEX, Ok(open)) => self.worker.act_as_opener(&open.file),
            (Op::UNCACHE | Op::MEMORY | Op::FUTEX | Op::WRITERS | Op::LIST_LOCKS, _) => {}
            (Op::READ | Op::WRITE | Op::FLUSH, Ok(open)) if request.header.uid == NO_USER => {
                self.worker.act_as_opener(&open.file);
            }
            _ => export.job.set_credentials(self.worker, &request)?,
        }
        let len = self.dispatch()?;
        Ok(if op.changes_names() { self.describe_changed() } else { len })
    }

    fn dispatch(&mut self) -> Result<usize> {
        let (request, export) = (self.request, self.export);
        let (op, flags, [first, second, ..]) =
            (request.op(), request.header.flags.get(), request.args());
        match op {
            Op::RENEW | Op::BARRIER => {}
            Op::LOOKUP_MANY => return self.lookup_many(),
            Op::RENAME => return self.rename(),
            Op::MOUNT => drop(self.reply_with_handle(export.job.context.root())?),
            Op::LOOKUP => drop(
                self.reply_with_handle(self.handle()?.path().lookup(request.name, flags != 0)?)?,
            ),
            Op::FORGET => self.forget()?,
            Op::ACCESS if flags == 0 => self.describe()?,
            Op::ACCESS => self.handle()?.path().access(flags).and_then(|()| self.describe())?,
            Op::OPEN => self.open_handle(first, second, flags)?,
            Op::CREATE => {
                export.check_room()?;
                let file = export.job.context.open(&self.handle()?.path(), self.call())?;
                self.reply_with_open(file)?;
            }
            Op::ADOPT => return self.adopt(FileId(first)),
            Op::EXPORT => {
                self.reply.value = self.open()?.export(flags & export::SHARED != 0)?.into();
            }
            Op::CLOSE => self.close(),
            Op::READ => return self.read(first as i64, flags),
            Op::WRITE => return self.write(first as i64, flags),
            Op::READDIR => return self.list(first as i64),
            Op::MAP if first == map::RENEW => self.map_again()?,
            Op::MAP => self.map()?,
            Op::UNCACHE | Op::MEMORY | Op::FUTEX => {
                self.reply.value = memory::serve(export, self.open()?, &request)?.into();
            }
            Op::SYNC_ALL => {
                export.mounts().try_for_each(|it| it.call(None, self.call()).map(drop))?
            }
            Op::WATCH if flags == watch::ADD => self.handle()?.watch(first)?,
            Op::WATCH => {
                self.work.other.iter().for_each(|it| it.narrow_watch(first, second as u32))
            }
            Op::EVENTS => {
                let (len, has_more) = export.events.take(self.out);
                self.reply.value = u64::from(has_more).into();
                return Ok(len);
            }
            Op::WRITERS => self.reply.value = u64::from(self.handle()?.path().writers()).into(),
            Op::PATH => return self.path(),
            Op::FLUSH => return self.open()?.flush(export.lock_owner(first)),
            Op::LOCK | Op::HAS_LOCK | Op::LIST_LOCKS => return self.lock(flags),
            Op::TRUNCATE | Op::ALLOCATE => self.call_vfs().and_then(|_| self.describe())?,
            _ => return self.call_vfs(),
        }
        Ok(0)
    }

    fn call_vfs(&mut self) -> Result<usize> {
        let (home, other) =
            (&self.export.job.context, self.work.other.as_ref().map(|it| it.path()));
        match self.open() {
            Ok(open) => home.call(&open.file, self.call()),
            Err(_) => self.handle()?.path().call(other.as_ref(), self.call()),
        }
    }

    fn rename(&mut self) -> Result<usize> {
        let (from, to) = (self.handle()?.path(), self.work.other.as_ref().map(|it| it.path()));
        let source = self.export.handle(self.request.args()[2])?;
        let mut call = self.call();
        call.args[2] = source.as_ref().map_or(0, |it| it.key.1 as u64);
        from.call(to.as_ref(), call)
    }

    fn describe_changed(&mut self) -> usize {
        let Ok(server) = server() else { return 0 };
        // This sends the change's own recalls, so that the node can tell them from later ones.
        self.reply.value = server.recalls.before_reply(self.export.slot).0.into();
        let other = self.work.other.as_deref().filter(|_| self.request.op() == Op::RENAME);
        names::describe_changed(self.work.handle.as_deref().into_iter().chain(other), self.out)
    }

    fn lookup_many(&mut self) -> Result<usize> {
        let dir = self.handle()?.path();
        let count = names::lookup_many(self.export, &dir, self.request.names(), self.out);
        self.reply.found = (count as u16).into();
        Ok(count * size_of::<LookupEntry>())
    }

    fn describe(&mut self) -> Result {
        self.handle()?.describe().map(|attr| self.reply.attr = attr)
    }

    fn reply_with_handle(&mut self, path: Path) -> Result<Arc<Handle>> {
        let handle = self.export.acquire_handle(path)?;
        self.reply.handle = handle.id().into();
        self.reply.attr = handle.describe()?;
        Ok(handle)
    }

    fn reply_with_open(&mut self, file: File) -> Result {
        let handle = self.reply_with_handle(file.path())?;
        let writer = Writer::of(&handle, file.as_file_ref().info().flags);
        let open = Open::new(&self.export.job, handle.id(), file, writer)?;
        if self.request.op() == Op::ADOPT {
            open.is_private.store(false, Ordering::Release);
        }
        self.export.add(open).map(|id| self.reply.open = id.into())
    }

    fn forget(&self) -> Result {
        for item in <[Forget]>::ref_from_bytes(self.request.data).map_err(|_| Errno::EINVAL)? {
            self.export.forget(item.handle.get(), item.count.get());
            thread::cond_resched();
        }
        Ok(())
    }

    fn open_handle(&mut self, how: u64, asks: u64, flags: u32) -> Result {
        let (handle, job) = (self.handle()?, &self.export.job);
        if how == open::DEFERRED {
            handle.reader()?;
        }
        let writer = Writer::of(handle, if how == open::PLAIN { flags } else { 0 });
        let file = job.context.open(&handle.path(), self.call())?;
        let open = Open::new(job, handle.id(), file, writer)?;
        if how == open::STREAM {
            self.reply.value = open.export(false)?.into();
        } else if how == open::EXEC && asks == open::ASKS_CONFINEMENT {
            self.reply.value = u64::from(job.context.confines(&handle.path())).into();
        }
        self.reply.open = self.export.add(open)?.into();
        self.describe()
    }

    fn close(&self) {
        // If another request still uses the file, that request closes it, as an ordinary change.
        let open = self.export.remove(self.request.header.open.get()).and_then(Arc::into_inner);
        if open.as_ref().is_some_and(|it| it.is_private.load(Ordering::Acquire)) {
            self.worker.close_private();
        }
    }

    /// Opens a remote file in this export. Knowing its number is proof of having been given the
    /// file.
    fn adopt(&mut self, id: FileId) -> Result<usize> {
        let file = File::new(import_file(net::own_slot().ok_or(Errno::ENOTCONN)?, id, 0)?);
        let path = file.path();
        if path.mode() & TYPE != REGULAR {
            return Err(Errno::EINVAL);
        }
        self.reply_with_open(file)?;
        // The name is only for display, and the node appends " (deleted)" itself.
        let len = path.name(self.out).unwrap_or(0);
        Ok(self.out[..len].strip_suffix(DELETED).map_or(len, <[u8]>::len))
    }

    /// Returns a file's path, or `ENOENT` if it is unlinked. That takes both the suffix and the
    /// link count, because some file systems count no links, and a real name may end in the suffix.
    fn path(&mut self) -> Result<usize> {
        let path = self.handle()?.path();
        self.reply.value = u64::from(self.handle()?.has_one_name()).into();
        let len = path.name(self.out)?;
        match self.out[..len].ends_with(DELETED) && path.attr()?.nlink == 0 {
            true => Err(Errno::ENOENT),
            false => Ok(len),
        }
    }

    fn read(&mut self, offset: i64, flags: u32) -> Result<usize> {
        let (handle, file) = (self.handle()?, self.readable()?);
        if flags == transfer::PAGES {
            handle.track_pages();
        } else if !handle.path().is_foreign() {
            self.describe()?;
        }
        let client_digest = self.request.data;
        if client_digest.is_empty() {
            return file.read(self.out, offset);
        }
        // Even if the digest is known, only the read shows that the caller may read the file.
        let before = handle.leased_version(file);
        let len = file.read(self.out, offset)?;
        let version = before.filter(|_| handle.leased_version(file) == before);
        let chunk = version.map(|version| Chunk { version, offset: offset as u64, len });
        let digest = server()?.contents.digest(&self.out[..len], chunk);
        if digest.is_some_and(|it| it == client_digest) {
            self.reply.value = 1.into();
            return Ok(0);
        }
        Ok(len)
    }

    fn write(&mut self, mut offset: i64, flags: u32) -> Result<usize> {
        if flags == transfer::PAGES {
            self.worker.suppress_recall(self.handle()?.id());
        }
        let staged = self.work.staged.iter().flat_map(Staged::chunks);
        let len = self.open()?.file.write(staged.chain([self.request.data]), &mut offset, flags)?;
        self.reply.value = (offset as u64).into();
        Ok(len)
    }

    fn list(&mut self, mut position: i64) -> Result<usize> {
        let (mut len, mut is_too_long) = (0, false);
        let has_ended = self.readable()?.list(&mut position, &mut |entry| {
            let Ok(name_len) = u8::try_from(entry.name.len()) else {
                is_too_long = true;
                return false;
            };
            let (ino, position) = (entry.ino.into(), entry.position.into());
            let head = DirEntry { ino, position, kind: entry.kind, name_len };
            let end = len + size_of::<DirEntry>() + entry.name.len();
            let Some(room) = self.out.get_mut(len..end) else { return false };
            let (for_head, for_name) = room.split_at_mut(size_of::<DirEntry>());
            for_head.copy_from_slice(head.as_bytes());
            for_name.copy_from_slice(entry.name);
            len = end;
            true
        })?;
        if is_too_long || position < 0 {
            return Err(Errno::EOVERFLOW);
        }
        self.reply.value = (position as u64 | if has_ended { DirEntry::END } else { 0 }).into();
        Ok(len)
    }

    fn map(&self) -> Result {
        let open = self.open()?;
        if !wire::writes(open.file.as_file_ref().info().flags) {
            return Err(Errno::EACCES);
        }
        let handle = self.handle()?;
        handle.track_pages();
        handle.allow_stores(self.export.foreign_writers(handle.id())?)?;
        open.stores.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn map_again(&self) -> Result {
        let handle = self.handle()?;
        self.export.writes(handle.id()).then_some(()).ok_or(Errno::EBADF)?;
        handle.allow_stores(self.export.foreign_writers(handle.id())?)
    }

    fn lock(&mut self, flags: u32) -> Result<usize> {
        let (export, open, op) = (self.export, self.open()?, self.request.op());
        let mut call = self.call();
        let owner = export.lock_owner(call.args[0]);
        call.args[0] = owner;
        let result = export.job.context.call(&open.file, call)?;
        if op == Op::LOCK && flags & (lock::FLOCK | lock::OFD | lock::TEST) == 0 {
            // Nothing would release the lock if the node were lost.
            open.record_lock(owner).or_else(|errno| open.flush(owner).and(Err(errno)))?;
        } else if op == Op::HAS_LOCK && Locks(result as u32).has(Locks::POSIX) {
            open.record_lock(owner)?;
        }
        Ok(result)
    }
}
