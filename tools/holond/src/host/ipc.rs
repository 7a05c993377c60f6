//! The system calls for System V objects and shared anonymous memory, which `nix` lacks.

use anyhow::{anyhow, ensure, Context, Result};
use nix::errno::Errno;
use nix::sched::{setns, CloneFlags};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::ptr::null_mut;

const PAGE_LEN: usize = 4096;
/// The length of the type that precedes the text of a message.
const TYPE_LEN: usize = size_of::<libc::c_long>();

/// Runs `work` on a thread in the IPC namespace of a process.
pub(crate) fn within<T: Send>(pid: i32, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let namespace = File::open(format!("/proc/{pid}/ns/ipc")).context("its IPC namespace")?;
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            setns(&namespace, CloneFlags::CLONE_NEWIPC).context("its IPC namespace")?;
            work()
        })?;
        thread.join().map_err(|_| anyhow!("a thread has panicked"))?
    })
}

/// The lists of the objects in one IPC namespace, which any thread can read. They keep it alive.
pub(crate) struct Tables([File; 3]);

impl Tables {
    /// Those of the calling thread's namespace.
    pub(crate) fn open() -> Result<Self> {
        let open = |kind: Kind| File::open(kind.table());
        Ok(Self([open(Kind::Segment)?, open(Kind::Semaphores)?, open(Kind::Queue)?]))
    }

    /// Whether the namespace has no object now. After an error, it may have some.
    pub(crate) fn are_empty(&self) -> bool {
        self.0.iter().all(|table| {
            let mut bytes = [0; 512];
            let Ok(len) = table.read_at(&mut bytes, 0) else { return false };
            // The first line has the names of the columns.
            bytes[..len].iter().position(|byte| *byte == b'\n').is_some_and(|end| end + 1 == len)
        })
    }
}

/// A kind of System V object.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Segment,
    Semaphores,
    Queue,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Segment => "shm",
            Self::Semaphores => "sem",
            Self::Queue => "msg",
        }
    }

    fn table(self) -> String {
        format!("/proc/sysvipc/{}", self.name())
    }

    /// The IDs in the calling thread's namespace.
    pub(crate) fn ids(self) -> Result<Vec<i32>> {
        let table = fs::read_to_string(self.table())?;
        let ids = table.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1));
        Ok(ids.map(str::parse).collect::<Result<_, _>>()?)
    }

    /// Creates an object of `size` bytes or semaphores. Only for a thread of [`within`], which has
    /// to end if this fails.
    pub(crate) fn create(self, id: i32, key: i32, size: usize, creator: (u32, u32)) -> Result<()> {
        const FLAGS: i32 = libc::IPC_CREAT | libc::IPC_EXCL | 0o600;
        fs::write(format!("/proc/sys/kernel/{}_next_id", self.name()), id.to_string())?;
        set_effective(libc::SYS_setresgid, creator.1)?;
        set_effective(libc::SYS_setresuid, creator.0)?;
        // SAFETY: these calls take no pointers.
        let created = Errno::result(unsafe {
            match self {
                Self::Segment => libc::shmget(key, size, FLAGS | libc::SHM_NORESERVE),
                Self::Semaphores => libc::semget(key, size.try_into().unwrap_or(-1), FLAGS),
                Self::Queue => libc::msgget(key, FLAGS),
            }
        });
        set_effective(libc::SYS_setresuid, 0)?;
        ensure!(created? == id, "its ID is not available");
        Ok(())
    }
}

/// The wrappers of the C library would change all threads.
fn set_effective(call: libc::c_long, id: u32) -> nix::Result<()> {
    // SAFETY: both callers' calls take three IDs.
    Errno::result(unsafe { libc::syscall(call, u32::MAX, id, u32::MAX) }).map(drop)
}

/// The attributes of an object, as `IPC_STAT` returns them.
pub(crate) trait Status: Sized {
    fn get(id: i32) -> nix::Result<Self>;
    fn set(self, id: i32) -> nix::Result<()>;
}

macro_rules! status {
    ($type:ty, $control:path $(, $index:literal)?) => {
        impl Status for $type {
            fn get(id: i32) -> nix::Result<Self> {
                // SAFETY: the structure consists of integers.
                let mut status: Self = unsafe { std::mem::zeroed() };
                // SAFETY: the command writes such a structure.
                let result = unsafe { $control(id, $($index,)? libc::IPC_STAT, &raw mut status) };
                Errno::result(result).map(|_| status)
            }

            fn set(mut self, id: i32) -> nix::Result<()> {
                // SAFETY: the command reads such a structure.
                let result = unsafe { $control(id, $($index,)? libc::IPC_SET, &raw mut self) };
                Errno::result(result).map(drop)
            }
        }
    };
}
status!(libc::shmid_ds, libc::shmctl);
status!(libc::semid_ds, libc::semctl, 0);
status!(libc::msqid_ds, libc::msgctl);

/// Marks a segment to be destroyed with its last attachment.
pub(crate) fn remove_segment(id: i32) -> nix::Result<()> {
    // SAFETY: the command ignores the pointer.
    Errno::result(unsafe { libc::shmctl(id, libc::IPC_RMID, null_mut()) }).map(drop)
}

/// `GETALL` takes no length, and would overrun its buffer if the set had been replaced.
pub(crate) fn semaphore_value(id: i32, index: i32) -> nix::Result<i32> {
    // SAFETY: the command takes no pointer.
    Errno::result(unsafe { libc::semctl(id, index, libc::GETVAL) })
}

pub(crate) fn set_semaphore_value(id: i32, index: i32, value: i32) -> nix::Result<()> {
    // SAFETY: the command takes an integer.
    Errno::result(unsafe { libc::semctl(id, index, libc::SETVAL, libc::c_long::from(value)) })
        .map(drop)
}

/// Sets the time of the last operation on a set whose first semaphore is zero.
pub(crate) fn touch_semaphores(id: i32) -> nix::Result<()> {
    const IPC_NOWAIT: i16 = 0o4000;
    let mut operation = libc::sembuf { sem_num: 0, sem_op: 0, sem_flg: IPC_NOWAIT };
    // SAFETY: the call reads one operation.
    Errno::result(unsafe { libc::semop(id, &raw mut operation, 1) }).map(drop)
}

/// The type and the text of a message, which stays in its queue.
pub(crate) fn peek_message(id: i32, index: i64, len_max: usize) -> Result<(i64, Vec<u8>)> {
    let (mut buffer, flags) = (vec![0_u8; TYPE_LEN + len_max], libc::MSG_COPY | libc::IPC_NOWAIT);
    // SAFETY: the buffer has room for the type and `len_max` bytes.
    let len = unsafe { libc::msgrcv(id, buffer.as_mut_ptr().cast(), len_max, index, flags) };
    let (kind, text) = buffer[..TYPE_LEN + Errno::result(len)?.unsigned_abs()].split_at(TYPE_LEN);
    Ok((i64::from_ne_bytes(kind.try_into()?), text.into()))
}

pub(crate) fn send_message(id: i32, kind: i64, text: &[u8]) -> nix::Result<()> {
    let message = [&kind.to_ne_bytes(), text].concat();
    // SAFETY: the message has the type and a text of that length.
    let sent = unsafe { libc::msgsnd(id, message.as_ptr().cast(), text.len(), libc::IPC_NOWAIT) };
    Errno::result(sent).map(drop)
}

/// A mapping of the first page of shared memory. It is never accessed, and only stands for the
/// file behind it, for which no call returns a descriptor.
pub(crate) struct Anchor(usize);

impl Anchor {
    /// Creates shared anonymous memory.
    pub(crate) fn anonymous(len: usize) -> nix::Result<Self> {
        let flags = libc::MAP_SHARED | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(null_mut(), len, libc::PROT_NONE, flags, -1, 0) };
        Ok(Self::shrunk(Errno::result(start)?, len))
    }

    /// Attaches a segment of a namespace in which no process runs.
    pub(crate) fn segment(id: i32, is_writable: bool) -> Result<Self> {
        let flags = if is_writable { 0 } else { libc::SHM_RDONLY };
        // SAFETY: the kernel chooses an unused address.
        let start = Errno::result(unsafe { libc::shmat(id, null_mut(), flags) })?;
        // The attachment keeps the ID from being reused, so this is the length of the mapping.
        let len = libc::shmid_ds::get(id)?.shm_segsz;
        let this = Self::shrunk(start, len);
        if this.link().is_symlink() {
            return Ok(this);
        }
        // A mapping of huge pages cannot be split.
        std::mem::forget(this);
        // SAFETY: nothing refers to the attachment.
        unsafe { libc::shmdt(start) };
        Err(anyhow!("it consists of huge pages"))
    }

    fn shrunk(start: *mut libc::c_void, len: usize) -> Self {
        if len > PAGE_LEN {
            // SAFETY: the callers have just mapped `len` bytes, to which nothing refers.
            unsafe { libc::munmap(start.wrapping_byte_add(PAGE_LEN), len - PAGE_LEN) };
        }
        Self(start.addr())
    }

    pub(crate) fn address(&self) -> u64 {
        self.0 as u64
    }

    /// A path at which the memory can be opened like a file.
    pub(crate) fn link(&self) -> PathBuf {
        format!("/proc/self/map_files/{:x}-{:x}", self.0, self.0 + PAGE_LEN).into()
    }
}

impl Drop for Anchor {
    fn drop(&mut self) {
        // SAFETY: this value owns the page.
        unsafe { libc::munmap(std::ptr::without_provenance_mut(self.0), PAGE_LEN) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_empty_only_while_each_has_just_its_heading() -> Result<()> {
        let tables = Tables([tempfile::tempfile()?, tempfile::tempfile()?, tempfile::tempfile()?]);
        for table in &tables.0 {
            assert!(!tables.are_empty());
            table.write_all_at(b"key id\n", 0)?;
        }
        for table in &tables.0 {
            assert!(tables.are_empty());
            table.write_all_at(b"0 1\n", 7)?;
            assert!(!tables.are_empty());
            table.set_len(7)?;
        }
        Ok(())
    }
}
