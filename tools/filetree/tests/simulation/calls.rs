//! The system calls of a simulated process. Errors take precedence in the order of Linux.

use crate::disk::{Disk, Extended, Id, Inode, PAGE, ROOT};
use crate::machine::{Class, Machine, Process};
use crate::planted::Planted;
use holon_filetree::fs::{Access, At, Bug, Rename};
use holon_filetree::{Fs, Kind, Stat, Time};
use rustix::io::Errno;
use std::cell::{Cell, RefMut};
use std::ffi::{OsStr, OsString};
use std::fmt::Debug;
use std::io::Result;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;

pub(crate) struct Handle {
    machine: Rc<Machine>,
    id: Id,
    access: Access,
    file_errors: Cell<u32>,
    volume_errors: Cell<u32>,
    has_lock: Cell<bool>,
}

impl Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "#{}", self.id)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let inode = &mut self.machine.disk.borrow_mut().inodes[self.id];
        inode.opens -= 1;
        inode.writers -= u32::from(matches!(self.access, Access::Write | Access::Create));
        inode.is_locked &= !self.has_lock.get();
    }
}

fn require(condition: bool, error: Errno) -> Result<()> {
    condition.then_some(()).ok_or_else(|| error.into())
}

fn is_directory(disk: &Disk, id: Id) -> bool {
    disk.inodes[id].kind == Kind::Directory
}

impl Process {
    fn call(&self, class: Class, on: &Handle, what: &dyn Debug) -> Result<RefMut<'_, Disk>> {
        let entered = self.enter(class, on.id);
        if self.is_tested && entered != Err(Errno::SRCH) {
            self.trace(format_args!("  {on:?} {what:?}"));
        }
        entered?;
        Ok(self.disk())
    }

    /// Runs a call that overwrites bytes of a file, or cuts them off.
    fn overwriting(&self, file: &Handle, call: impl FnOnce() -> Result<()>) -> Result<()> {
        let outer = self.machine.overwritten.replace(Some(file.id));
        let result = call();
        self.machine.overwritten.set(outer.filter(|_| !self.is_tested));
        result
    }

    fn handle(&self, disk: &mut Disk, id: Id, access: Access) -> Handle {
        let inode = &mut disk.inodes[id];
        inode.opens += 1;
        inode.writers += u32::from(matches!(access, Access::Write | Access::Create));
        Handle {
            machine: self.machine.clone(),
            id,
            access,
            file_errors: inode.errors.sample().into(),
            volume_errors: disk.volumes[inode.volume].errors.sample().into(),
            has_lock: false.into(),
        }
    }

    fn is_privileged(&self) -> bool {
        self.uid == 0 || !self.is_tested
    }

    fn permit(&self, inode: &Inode, wanted: u32) -> Result<()> {
        let meta = &inode.cached.meta;
        let granted = if meta.uid == self.uid { meta.mode >> 6 } else { meta.mode };
        require(self.is_privileged() || granted & wanted == wanted, Errno::ACCESS)
    }

    fn own(&self, inode: &Inode) -> Result<()> {
        require(self.is_privileged() || inode.cached.meta.uid == self.uid, Errno::PERM)
    }

    fn search(&self, disk: &Disk, (directory, name): At<'_, Self>) -> Result<Option<Id>> {
        assert!(name != ".." && !name.as_encoded_bytes().contains(&b'/'), "{name:?} is no name");
        require(is_directory(disk, directory.id), Errno::NOTDIR)?;
        self.permit(&disk.inodes[directory.id], SEARCH)?;
        Ok(if name == "." { Some(directory.id) } else { disk.lookup(directory.id, name) })
    }

    fn find(&self, disk: &Disk, at: At<'_, Self>) -> Result<Id> {
        Ok(self.search(disk, at)?.ok_or(Errno::NOENT)?)
    }

    fn may_change(&self, disk: &Disk, directory: &Handle) -> Result<()> {
        require(disk.inodes[directory.id].links > 0, Errno::NOENT)?;
        self.permit(&disk.inodes[directory.id], WRITE)
    }

    fn make(&self, at: At<'_, Self>, kind: Kind, mode: u32) -> Result<Id> {
        let mut disk = self.call(Class::Allocate, at.0, &("make", at.1, kind))?;
        require(self.search(&disk, at)?.is_none(), Errno::EXIST)?;
        self.may_change(&disk, at.0)?;
        let is_plain = matches!(kind, Kind::File | Kind::Directory);
        require(is_plain || disk.features(at.0.id).links, Errno::PERM)?;
        let volume = disk.inodes[at.0.id].volume;
        let id = disk.allocate(volume, kind, mode, self.uid);
        disk.edit(vec![(at.0.id, at.1.into(), Some(id))], None);
        self.trace(format_args!("    = #{id}"));
        Ok(id)
    }

    fn remove(&self, at: At<'_, Self>, wants_directory: bool) -> Result<()> {
        let mut disk = self.call(Class::Change, at.0, &("remove", at.1))?;
        let id = self.find(&disk, at)?;
        self.may_change(&disk, at.0)?;
        let mismatch = if wants_directory { Errno::NOTDIR } else { Errno::ISDIR };
        require(is_directory(&disk, id) == wants_directory, mismatch)?;
        require(disk.inodes[id].cached.entries.is_empty(), Errno::NOTEMPTY)?;
        disk.edit(vec![(at.0.id, at.1.into(), None)], None);
        Ok(())
    }

    /// A write that fails may have written a part.
    fn write_at(&self, file: &Handle, offset: Option<u64>, bytes: &[u8]) -> Result<()> {
        let result = self.call(Class::Allocate, file, &("write", offset, bytes.len())).map(drop);
        require(matches!(file.access, Access::Write | Access::Create), Errno::BADF)?;
        let len = match result.as_ref().map_err(Errno::from_io_error) {
            Ok(()) => bytes.len(),
            Err(Some(Errno::SRCH)) => 0,
            Err(_) => self.machine.rng.borrow_mut().index(bytes.len().max(1)),
        };
        if len > 0 {
            let mut disk = self.disk();
            let inode = disk.modify(file.id);
            inode.write(offset.map_or(inode.cached.bytes.len(), |it| it as usize), &bytes[..len]);
        }
        result
    }

    /// Writes one inode or its whole file system. A lack of space fails only dirty pages.
    fn flush(&self, handle: &Handle, is_whole: bool) -> Result<()> {
        let what = if is_whole { "syncfs" } else { "fsync" };
        let result = self.call(Class::Sync, handle, &what).map(drop);
        require(handle.access != Access::Path, Errno::BADF)?;
        let error = result.as_ref().err().and_then(Errno::from_io_error);
        require(error != Some(Errno::SRCH), Errno::SRCH)?;
        let mut disk = self.disk();
        if self.machine.bug.is_some_and(|it| it.skips_sync(&disk, handle.id, is_whole)) {
            return Ok(());
        }
        let volume = disk.inodes[handle.id].volume;
        if error.is_some() {
            let chosen = |id, it: &Inode| id == handle.id || is_whole && it.volume == volume;
            disk.fail_writes(&mut self.machine.rng.borrow_mut(), chosen);
        }
        let has_failed = if is_whole {
            disk.volumes[volume].errors.advance(&handle.volume_errors)
        } else {
            disk.inodes[handle.id].errors.advance(&handle.file_errors)
        };
        if has_failed {
            self.note_late_error();
        }
        require(error != Some(Errno::IO), Errno::IO)?;
        if is_whole {
            disk.sync_volume(volume);
        } else {
            disk.sync(handle.id);
        }
        require(!has_failed, error.unwrap_or(Errno::IO))
    }
}

impl Fs for Process {
    type Handle = Handle;

    fn root(&self) -> Result<Handle> {
        Ok(self.handle(&mut self.disk(), ROOT, Access::Path))
    }

    fn open(&self, at: At<'_, Self>, access: Access) -> Result<Handle> {
        if access == Access::Create {
            let id = self.make(at, Kind::File, 0o600)?;
            return Ok(self.handle(&mut self.disk(), id, access));
        }
        let mut disk = self.call(Class::Read, at.0, &("open", at.1, access))?;
        let id = self.find(&disk, at)?;
        if access != Access::Path {
            let inode = &disk.inodes[id];
            require(inode.kind != Kind::Symlink, Errno::LOOP)?;
            require(access == Access::Read || inode.kind != Kind::Directory, Errno::ISDIR)?;
            self.permit(inode, if access == Access::Read { READ } else { READ | WRITE })?;
        }
        Ok(self.handle(&mut disk, id, access))
    }

    fn stat(&self, handle: &Handle) -> Result<Stat> {
        Ok(self.call(Class::Read, handle, &"stat")?.inodes[handle.id].stat())
    }

    fn volume(&self, handle: &Handle) -> Result<(u64, u64)> {
        let volume = self.disk().inodes[handle.id].volume as u64;
        Ok((volume, volume))
    }

    fn has_writer(&self, at: At<'_, Self>) -> Result<bool> {
        let disk = self.call(Class::Read, at.0, &("lease", at.1))?;
        Ok(disk.inodes[self.find(&disk, at)?].writers > 0)
    }

    fn list(&self, directory: &Handle) -> Result<Vec<OsString>> {
        let disk = self.call(Class::Read, directory, &"list")?;
        let inode = &disk.inodes[self.find(&disk, (directory, ".".as_ref()))?];
        self.permit(inode, READ)?;
        Ok(inode.cached.entries.iter().map(|it| it.0.to_os_string()).collect())
    }

    fn read_link(&self, at: At<'_, Self>) -> Result<PathBuf> {
        let disk = self.call(Class::Read, at.0, &("readlink", at.1))?;
        let inode = &disk.inodes[self.find(&disk, at)?];
        require(inode.kind == Kind::Symlink, Errno::INVAL)?;
        Ok(inode.target.clone())
    }

    fn make_directory(&self, at: At<'_, Self>) -> Result<()> {
        self.make(at, Kind::Directory, 0o700).map(drop)
    }

    fn make_symlink(&self, at: At<'_, Self>, target: &Path) -> Result<()> {
        let id = self.make(at, Kind::Symlink, 0o777)?;
        self.disk().inodes[id].target = target.into();
        Ok(())
    }

    fn make_special(&self, at: At<'_, Self>, kind: u32, device: u64) -> Result<()> {
        self.make(at, Kind::Special(kind, device), 0o600).map(drop)
    }

    fn link(&self, from: At<'_, Self>, to: At<'_, Self>) -> Result<()> {
        let mut disk = self.call(Class::Allocate, to.0, &("link", to.1, "from", from))?;
        let id = self.find(&disk, from)?;
        require(self.search(&disk, to)?.is_none(), Errno::EXIST)?;
        require(disk.inodes[to.0.id].links > 0, Errno::NOENT)?;
        require(disk.inodes[id].volume == disk.inodes[to.0.id].volume, Errno::XDEV)?;
        self.own(&disk.inodes[id])?;
        self.may_change(&disk, to.0)?;
        require(disk.features(id).links && !is_directory(&disk, id), Errno::PERM)?;
        disk.edit(vec![(to.0.id, to.1.into(), Some(id))], Some((from.0.id, from.1.into())));
        Ok(())
    }

    fn rename(&self, from: At<'_, Self>, to: At<'_, Self>, how: Rename) -> Result<()> {
        let mut disk = self.call(Class::Allocate, from.0, &("rename", from.1, how, to))?;
        let (source, target) = (self.search(&disk, from)?, self.search(&disk, to)?);
        require(disk.inodes[from.0.id].volume == disk.inodes[to.0.id].volume, Errno::XDEV)?;
        let source = source.ok_or(Errno::NOENT)?;
        require(disk.inodes[to.0.id].links > 0, Errno::NOENT)?;
        require(how != Rename::NoReplace || target.is_none(), Errno::EXIST)?;
        let is_exchange = how == Rename::Exchange;
        require(!is_exchange || target.is_some(), Errno::NOENT)?;
        require(!disk.contains(source, to.0.id), Errno::INVAL)?;
        let is_above = target.is_some_and(|it| disk.contains(it, from.0.id));
        require(!is_above, if is_exchange { Errno::INVAL } else { Errno::NOTEMPTY })?;
        if target == Some(source) {
            return Ok(());
        }
        self.may_change(&disk, from.0)?;
        self.may_change(&disk, to.0)?;
        let (replaced, returned) = if is_exchange { (None, target) } else { (target, None) };
        if let Some(it) = replaced {
            require(is_directory(&disk, it) || !is_directory(&disk, source), Errno::NOTDIR)?;
            require(!is_directory(&disk, it) || is_directory(&disk, source), Errno::ISDIR)?;
        }
        // A directory that gets another parent has its `..` rewritten.
        for moved in returned.into_iter().chain([source]) {
            if from.0.id != to.0.id && is_directory(&disk, moved) {
                self.permit(&disk.inodes[moved], WRITE)?;
            }
        }
        let features = disk.features(source);
        require(!is_exchange || features.exchange, Errno::INVAL)?;
        require(how != Rename::NoReplace || features.no_replace, Errno::INVAL)?;
        let is_empty = |it: Id| disk.inodes[it].cached.entries.is_empty();
        require(replaced.is_none_or(is_empty), Errno::NOTEMPTY)?;
        let edits =
            vec![(from.0.id, from.1.into(), returned), (to.0.id, to.1.into(), Some(source))];
        disk.edit(edits, None);
        Ok(())
    }

    fn unlink(&self, at: At<'_, Self>) -> Result<()> {
        self.remove(at, false)
    }

    fn remove_directory(&self, at: At<'_, Self>) -> Result<()> {
        self.remove(at, true)
    }

    fn read(&self, file: &Handle, offset: u64, bytes: &mut [u8]) -> Result<usize> {
        let disk = self.call(Class::Read, file, &("read", offset))?;
        require(file.access != Access::Path, Errno::BADF)?;
        require(!is_directory(&disk, file.id), Errno::ISDIR)?;
        require(disk.inodes[file.id].kind == Kind::File, Errno::SPIPE)?;
        let rest = disk.inodes[file.id].cached.bytes.get(offset as usize..).unwrap_or_default();
        let len = rest.len().min(bytes.len());
        bytes[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write(&self, file: &Handle, offset: u64, bytes: &[u8]) -> Result<()> {
        self.overwriting(file, || self.write_at(file, Some(offset), bytes))
    }

    fn append(&self, file: &Handle, bytes: &[u8]) -> Result<()> {
        self.write_at(file, None, bytes)
    }

    fn set_len(&self, file: &Handle, len: u64) -> Result<()> {
        self.overwriting(file, || self.call(Class::Change, file, &("truncate", len)).map(drop))?;
        let mut disk = self.disk();
        require(file.access != Access::Path, Errno::BADF)?;
        require(file.access != Access::Read, Errno::INVAL)?;
        disk.modify(file.id).set_len(len as usize);
        Ok(())
    }

    fn punch(&self, file: &Handle, offset: u64, len: u64) -> Result<()> {
        let what = ("punch", offset, len);
        self.overwriting(file, || self.call(Class::Change, file, &what).map(drop))?;
        let mut disk = self.disk();
        require(matches!(file.access, Access::Write | Access::Create), Errno::BADF)?;
        require(len > 0, Errno::INVAL)?;
        if self.is_tested && !disk.features(file.id).holes {
            // The write of zeros that follows takes the place of this call.
            self.machine.overwritten.set(Some(file.id));
        }
        require(disk.features(file.id).holes, Errno::OPNOTSUPP)?;
        let inode = disk.modify(file.id);
        let len = inode.cached.bytes.len().saturating_sub(offset as usize).min(len as usize);
        if len > 0 {
            inode.write(offset as usize, &vec![0; len]);
        }
        Ok(())
    }

    fn next_data(&self, file: &Handle, offset: u64) -> Result<Option<u64>> {
        let disk = self.call(Class::Read, file, &("seek", offset))?;
        require(file.access != Access::Path, Errno::BADF)?;
        let (bytes, has_holes) = (&disk.inodes[file.id].cached.bytes, disk.features(file.id).holes);
        let data = (offset as usize..bytes.len()).find(|at| !has_holes || bytes[*at] != 0);
        Ok(data.map(|at| offset.max((at - at % PAGE) as u64)))
    }

    fn reflink(&self, from: &Handle, to: &Handle) -> bool {
        let bytes = {
            let disk = self.disk();
            let is_near = disk.inodes[from.id].volume == disk.inodes[to.id].volume;
            (is_near && disk.features(to.id).reflinks && from.access != Access::Path)
                .then(|| disk.inodes[from.id].cached.bytes.clone())
        };
        bytes.is_some_and(|it| self.write(to, 0, &it).is_ok())
    }

    fn set_owner(&self, handle: &Handle, uid: Option<u32>, gid: u32) -> Result<()> {
        let mut disk = self.call(Class::Change, handle, &("chown", uid, gid))?;
        self.own(&disk.inodes[handle.id])?;
        let uid = uid.unwrap_or(disk.inodes[handle.id].cached.meta.uid);
        require(self.is_privileged() || (uid, gid) == (self.uid, self.uid), Errno::PERM)?;
        let meta = &mut disk.change(handle.id).cached.meta;
        (meta.uid, meta.gid) = (uid, gid);
        Ok(())
    }

    fn set_mode(&self, handle: &Handle, mode: u32) -> Result<()> {
        let mut disk = self.call(Class::Change, handle, &format_args!("chmod {mode:o}"))?;
        require(disk.inodes[handle.id].kind != Kind::Symlink, Errno::OPNOTSUPP)?;
        self.own(&disk.inodes[handle.id])?;
        disk.change(handle.id).cached.meta.mode = mode;
        Ok(())
    }

    fn set_times(&self, handle: &Handle, times: [Option<Time>; 2]) -> Result<()> {
        let mut disk = self.call(Class::Change, handle, &"utimes")?;
        if times != [None; 2] {
            self.own(&disk.inodes[handle.id])?;
            let meta = &mut disk.change(handle.id).cached.meta;
            meta.modified = times[1].unwrap_or(meta.modified);
        }
        Ok(())
    }

    fn extended(&self, handle: &Handle) -> Result<Extended> {
        let disk = self.call(Class::Read, handle, &"getxattr")?;
        let inode = &disk.inodes[handle.id];
        if !inode.cached.meta.extended.is_empty() {
            self.permit(inode, READ)?;
        }
        Ok(inode.cached.meta.extended.clone())
    }

    fn set_extended(&self, handle: &Handle, name: &OsStr, value: Option<&[u8]>) -> Result<()> {
        let mut disk = self.call(Class::Allocate, handle, &("setxattr", name))?;
        let inode = &disk.inodes[handle.id];
        require(matches!(inode.kind, Kind::File | Kind::Directory), Errno::PERM)?;
        self.permit(inode, WRITE)?;
        let exists = inode.cached.meta.extended.iter().any(|it| it.0 == name);
        require(exists || value.is_some(), Errno::NODATA)?;
        let all = &mut disk.change(handle.id).cached.meta.extended;
        all.retain(|it| it.0 != name);
        all.extend(value.map(|it| (name.into(), it.into())));
        Ok(())
    }

    fn sync(&self, handle: &Handle) -> Result<()> {
        self.flush(handle, false)
    }

    fn sync_volume(&self, handle: &Handle) -> Result<()> {
        self.flush(handle, true)
    }

    fn try_lock(&self, file: &Handle) -> Result<bool> {
        let mut disk = self.call(Class::Read, file, &"flock")?;
        require(file.access != Access::Path, Errno::BADF)?;
        if !std::mem::replace(&mut disk.inodes[file.id].is_locked, true) {
            file.has_lock.set(true);
        }
        Ok(file.has_lock.get())
    }

    fn uid(&self) -> u32 {
        self.uid
    }

    fn now(&self) -> Time {
        self.disk().tick()
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.machine.bug == Some(Planted::Library(bug))
    }
}
