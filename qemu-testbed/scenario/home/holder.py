"""holder.py ROUNDS [--at-once]: holds each kind of kernel state that is copied with a job.

Each case is a generator that reports on its state and changes it, once in each round. A round
starts with SIGUSR1. The output is the same wherever the job has been in between.
"""
import ctypes
import errno
import fcntl
import mmap
import multiprocessing
import os
import shutil
import signal
import sqlite3
import struct
import subprocess
import sys
import tempfile

ROUNDS = range(int(sys.argv[1]))
IPC_RMID, IPC_CREAT, IPC_NOWAIT = 0, 0o1000, 0o4000
GETVAL, SETVAL, SEM_UNDO, SHM_RDONLY = 12, 16, 0x1000, 0o10000
libc = ctypes.CDLL(None, use_errno=True)
libc.shmat.restype = libc.mmap.restype = libc.sem_open.restype = ctypes.c_void_p


def outcome(call, *args):
    try:
        call(*args)
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    return "ok"


def create(path: str) -> int:
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o640)
    os.ftruncate(fd, 8192)
    return fd


def span(kind: int, start: int, length: int) -> bytes:
    return struct.pack("hhqqq", kind, 0, start, length, 0)


def locks():
    posix, ofd, whole, directory = create("posix"), create("/tmp/ofd"), create("whole"), "."
    fcntl.lockf(posix, fcntl.LOCK_EX, 10, 5)
    fcntl.lockf(posix, fcntl.LOCK_SH, 0, 100)
    fcntl.fcntl(ofd, fcntl.F_OFD_SETLK, span(fcntl.F_WRLCK, 1, 1))
    fcntl.flock(whole, fcntl.LOCK_SH)
    fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX)

    def holder(path, start):
        # The descriptor stays open, because closing it would release the POSIX locks.
        asked = span(fcntl.F_WRLCK, start, 1)
        found = fcntl.fcntl(os.open(path, os.O_RDWR), fcntl.F_OFD_GETLK, asked)
        *lock, pid = struct.unpack_from("hhqqi", found)
        return lock, "own" if pid == os.getpid() else pid

    while True:
        yield ([holder("posix", it) for it in (4, 14, 15, 1 << 40)], holder("/tmp/ofd", 1),
               [try_flock(it, mode) for it in ("whole", directory)
                for mode in (fcntl.LOCK_SH, fcntl.LOCK_EX)])


def try_flock(path: str, mode: int = fcntl.LOCK_EX) -> str:
    fd = os.open(path, os.O_RDONLY)
    result = outcome(fcntl.flock, fd, mode | fcntl.LOCK_NB)
    os.close(fd)
    return result


def mapped_lock():
    """A mapping keeps the lock of the descriptor from which it was made."""
    while True:
        fd = create("kept")
        fcntl.flock(fd, fcntl.LOCK_EX)
        address = libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_PRIVATE, fd, 0)
        # Children would keep the lock too.
        libc.madvise(ctypes.c_void_p(address), 4096, mmap.MADV_DONTFORK)
        yield try_flock("kept")
        os.close(fd)
        assert try_flock("kept") == "EAGAIN"
        libc.munmap(ctypes.c_void_p(address), 4096)
        assert try_flock("kept") == "ok"


def closed_locks():
    """Only mappings keep these locks. A Java virtual machine has one like the first."""
    whole, ofd, posix = create("/tmp/closed"), create("closed"), create("closed")
    fcntl.flock(whole, fcntl.LOCK_EX)
    fcntl.fcntl(ofd, fcntl.F_OFD_SETLK, span(fcntl.F_RDLCK, 3, 4))
    libc.mmap(None, 4096, mmap.PROT_WRITE, mmap.MAP_SHARED, whole, 0)
    libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_PRIVATE, ofd, 0)
    os.close(whole)
    os.close(ofd)
    fcntl.lockf(posix, fcntl.LOCK_EX, 1, 50)
    probe = create("closed")
    while True:
        asked = [span(fcntl.F_WRLCK, it, 1) for it in (3, 50)]
        found = [fcntl.fcntl(probe, fcntl.F_OFD_GETLK, it) for it in asked]
        yield try_flock("/tmp/closed"), [struct.unpack("hhqqq", it)[:4] for it in found]


def mappings():
    paths = ["mapped", "/dev/shm/mapped"]
    views = [mmap.mmap(create(it), 4096, offset=4096) for it in paths]
    for step in ROUNDS:
        for view in views:
            view[step] = 65 + step
        yield [os.pread(os.open(it, os.O_RDONLY), 8, 4096) for it in paths]


def databases():
    """Each is left in the middle of a transaction."""
    paths = ["wal.db", "/tmp/wal.db"]
    writers = [sqlite3.connect(it) for it in paths]
    for it in writers:
        it.executescript("pragma journal_mode=wal; create table t(n)")
    readers = [sqlite3.connect(it) for it in paths]
    for step in ROUNDS:
        for it in writers:
            it.commit()
            it.execute("insert into t values (?)", [step])
        yield [it.execute("select * from t").fetchall() for it in readers]


def deleted():
    files = [tempfile.TemporaryFile(buffering=0, dir=it) for it in (".", "/tmp")]
    writer, reader = create("gone"), os.open("gone", os.O_RDONLY)
    view = mmap.mmap(writer, 4096)
    os.chmod("gone", 0o400)
    os.unlink("gone")
    for step in ROUNDS:
        view[step] = 97 + step
        for it in files:
            it.write(b"%d" % step)
        unborn = [(os.open(it, os.O_TMPFILE | os.O_WRONLY), f"{it}/linked{step}")
                  for it in (".", "/tmp")]
        status = os.fstat(reader)
        yield ([os.pread(it.fileno(), 99, 0) for it in files], os.read(reader, 1),
               oct(status.st_mode), status.st_nlink, status.st_size, status.st_uid)
        assert os.path.samestat(status, os.fstat(reader))
        for fd, path in unborn:
            os.link(f"/proc/self/fd/{fd}", path, src_dir_fd=fd)
            os.close(fd)


def deleted_program():
    child = subprocess.Popen([shutil.copy("/usr/bin/cat", ".")], bufsize=0,
                             stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    os.unlink("cat")
    assert child.stdin and child.stdout
    while True:
        child.stdin.write(b"echo\n")
        yield child.stdout.readline()


def memfds():
    plain, sealed = os.memfd_create("plain"), os.memfd_create("sealed", os.MFD_ALLOW_SEALING)
    os.ftruncate(plain, 1 << 33)
    view = mmap.mmap(plain, 4096, offset=1 << 32)
    os.write(sealed, b"final")
    fcntl.fcntl(sealed, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE | fcntl.F_SEAL_GROW)
    fixed = mmap.mmap(sealed, 5, prot=mmap.PROT_READ)
    first = os.fstat(plain)
    for step in ROUNDS:
        assert os.path.samestat(first, os.fstat(plain))
        view[step] = 48 + step
        yield (os.pread(plain, 8, 1 << 32), fixed[:], outcome(os.pwrite, sealed, b"x", 0),
               [(os.readlink(f"/proc/self/fd/{it}"), fcntl.fcntl(it, fcntl.F_GET_SEALS),
                 os.lseek(it, 0, os.SEEK_CUR), os.fstat(it).st_size) for it in (plain, sealed)])


def worker():
    """A child waits for a POSIX semaphore, and then stores to anonymous memory."""
    context = multiprocessing.get_context("fork")
    go, done, memory = context.Semaphore(0), context.Semaphore(0), mmap.mmap(-1, 40 << 20)
    memory.write(b"large" * (1 << 20))
    if os.fork() == 0:
        for step in ROUNDS:
            go.acquire()
            memory[(39 << 20) + step] = 65 + step
            done.release()
        os._exit(0)
    while True:
        go.release()
        yield done.acquire(timeout=20), memory[39 << 20:][:8], memory.find(b"\0", 0)


def named_semaphore():
    """The C library maps it under a temporary name, which it then removes."""
    semaphore = ctypes.c_void_p(libc.sem_open(b"/named", os.O_CREAT, 0o600, 0))
    while True:
        libc.sem_post(semaphore)
        yield os.read(os.open("/dev/shm/sem.named", os.O_RDONLY), 1)


def segments():
    gap, kept, removed, idle = (libc.shmget(it, 10000, IPC_CREAT | 0o640) for it in range(70, 74))
    places = [libc.shmat(it, None, 0) for it in (kept, removed)]
    for it in (gap, removed):
        libc.shmctl(it, IPC_RMID, None)
    for step in ROUNDS:
        visit, reader = libc.shmat(idle, None, 0), libc.shmat(kept, None, SHM_RDONLY)
        for it in (*places, visit):
            ctypes.memset(it + 9000 + step, 65 + step, 1)
        seen = [ctypes.string_at(it + 9000) for it in (reader, places[1], visit)]
        libc.shmdt(ctypes.c_void_p(visit))
        yield seen, table("shm", 0, 1, 2, 3, 6, 7, 8, 9, 10)
        assert libc.mprotect(ctypes.c_void_p(reader), 4096, mmap.PROT_WRITE) == -1
        assert libc.shmdt(ctypes.c_void_p(reader)) == 0


def table(kind: str, *columns: int) -> list:
    with open(f"/proc/sysvipc/{kind}") as file:
        return [" ".join(line.split()[it] for it in columns) for line in file][1:]


def semaphores():
    """A child with adjustments waits in `semop`, and exits in the next round."""
    number = libc.semget(80, 4, IPC_CREAT | 0o600)
    libc.semctl(number, 0, SETVAL, 7)

    def change(index, amount, flags=0):
        return libc.semop(number, struct.pack("Hhh", index, amount, flags), 1)

    while True:
        if (child := os.fork()) == 0:
            os.closerange(3, 1000)
            os._exit(change(0, -3, SEM_UNDO) | change(1, 20000, SEM_UNDO) | change(2, 1)
                     | change(3, -1))
        change(2, -1)
        yield [libc.semctl(number, it, GETVAL) for it in range(4)], table("sem", *range(8))
        change(3, 1)
        assert os.waitpid(child, 0)[1] == 0


def queue():
    number, buffer = libc.msgget(90, IPC_CREAT | 0o620), ctypes.create_string_buffer(32)
    for step in ROUNDS:
        for kind, text in ((9, b"first %d" % step), (2, b""), (5, b"\0last")):
            libc.msgsnd(number, struct.pack("q", kind) + text, len(text), 0)
        length = libc.msgrcv(number, buffer, 24, 0, IPC_NOWAIT)
        yield buffer.raw[:8 + length], table("msg", 0, 1, 2, 3, 4, 7, 9)


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
CASES = [it() for it in (worker, mapped_lock, closed_locks, locks, mappings, databases, deleted,
                         deleted_program, memfds, named_semaphore, segments, semaphores, queue)]
for current in ROUNDS:
    if current and "--at-once" not in sys.argv:
        signal.sigwait([signal.SIGUSR1])
    for case in CASES:
        print(case.__name__, next(case))
    print("round", current, flush=True)
# This ends the last child that waits for them.
libc.semctl(libc.semget(80, 0, 0), 0, IPC_RMID)
