"""Evaluates each input line as Python, and prints its value or errno."""
import errno
import fcntl
import mmap
import os
import signal
import stat
import struct
import sys
from collections.abc import Callable
from typing import Any
from zlib import crc32

LOCK = "hhqqi4x"


def put(path: str, data: bytes, flags: int = os.O_TRUNC) -> int:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o777)
    try:
        return os.write(fd, data)
    finally:
        os.close(fd)


def get(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def facts(found: os.stat_result) -> tuple:
    """The attributes that are equal in two runs. Only an explicitly set mtime counts."""
    size = 0 if stat.S_ISDIR(found.st_mode) else found.st_size
    return (oct(found.st_mode), found.st_nlink, found.st_uid, size, min(found.st_mtime_ns, 10**15))


def identity(path: str) -> tuple:
    """The attributes on which all actors must agree at any moment."""
    found = os.lstat(path)
    return (found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)


def lock(fd: int, command: int, kind: int, start: int, length: int) -> tuple:
    answer = fcntl.fcntl(fd, command, struct.pack(LOCK, kind, 0, start, length, 0))
    return struct.unpack(LOCK, answer)[:4]


def mapped(fd: int) -> int:
    with mmap.mmap(fd, 0, prot=mmap.PROT_READ) as memory:
        return crc32(memory)


def c_library() -> Any:
    global ctypes
    import ctypes  # Slow to load, and seldom needed.
    libc = ctypes.CDLL(None, use_errno=True)
    libc.mmap.restype = libc.sem_open.restype = ctypes.c_long
    return libc


def maps_fixed(fd: int) -> bool:
    """Whether a shared, writable MAP_FIXED mapping of the file can replace another mapping."""
    libc, shared_fixed = c_library(), 0x11
    at = ctypes.c_long(libc.mmap(None, 1, 0, mmap.MAP_PRIVATE | mmap.MAP_ANON, -1, None))
    got = libc.mmap(at, 1, mmap.PROT_WRITE, shared_fixed, fd, None)
    libc.munmap(at, 1)
    return got == at.value


def stores_after_mprotect(fd: int, data: bytes) -> None:
    libc = c_library()
    at = ctypes.c_long(libc.mmap(None, 1, mmap.PROT_READ, mmap.MAP_SHARED, fd, None))
    assert libc.mprotect(at, 1, mmap.PROT_READ | mmap.PROT_WRITE) == 0
    ctypes.memmove(at.value, data, len(data))
    libc.munmap(at, 1)


def semaphore(name: str) -> Callable[[str], int]:
    """Opens a semaphore, and returns a function that calls sem_post, sem_wait or sem_close."""
    libc = c_library()
    at = ctypes.c_long(libc.sem_open(name.encode(), os.O_CREAT, 0o600, 0))
    return lambda call: getattr(libc, f"sem_{call}")(at)


def watch(path: str, mask: int) -> int:
    libc = c_library()
    # A socket for kernel events cannot move, so the instance is created on this node.
    anchor = libc.socket(16, 3, 15)
    fd = libc.inotify_init1(os.O_NONBLOCK)
    os.close(anchor)
    assert libc.inotify_add_watch(fd, path.encode(), mask) > 0
    return fd


def events(fd: int) -> list[tuple[int, bytes]]:
    """Reads the queued inotify events, and closes the descriptor."""
    data, found = os.read(fd, 4096), []
    os.close(fd)
    while data:
        _, mask, _, length = struct.unpack_from("4I", data)
        found.append((mask, data[16:16 + length].rstrip(b"\0")))
        data = data[16 + length:]
    return found


def pin() -> Any:
    """A uevent socket, which keeps the process on its node until it is closed."""
    import _socket
    return _socket.socket(_socket.AF_NETLINK, _socket.SOCK_RAW, 15)


def node_socket() -> Any:
    """A UDP socket of this node, whose datagrams bypass Holon. A process in a user namespace of its
    own gets one, instead of a proxy for a socket of the home."""
    import socket
    ours, theirs = socket.socketpair()
    if not (child := os.fork()):
        os.unshare(os.CLONE_NEWUSER)
        udp = socket.socket(type=socket.SOCK_DGRAM)
        os._exit(socket.send_fds(theirs, [b"."], [udp.fileno()]))
    with ours, theirs:
        os.waitpid(child, 0)
        return socket.socket(fileno=socket.recv_fds(ours, 1, 1, socket.MSG_DONTWAIT)[1][0])


def run(*words: str) -> int:
    return os.waitstatus_to_exitcode(os.waitpid(os.posix_spawnp(words[0], words, os.environ), 0)[1])


def interrupt(*_: object) -> None:
    raise OSError(errno.EINTR, "a signal")


def perform(code: str) -> object:
    try:
        compiled = compile(code, "told", "eval")
    except SyntaxError:
        compiled = compile(code, "told", "exec")
    try:
        return eval(compiled, globals())
    except OSError as error:
        return errno.errorcode[error.errno]
    except ValueError as error:
        return str(error)


signal.signal(signal.SIGALRM, interrupt)
for line in sys.stdin:
    print(ascii(perform(eval(line))), flush=True)
