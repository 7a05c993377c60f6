"""Compares operations on files that a child shares with its parent, at home and on another node.

The second child prints "ready PID", and waits for the file `moved`.
"""

import ast
import ctypes
import errno
import fcntl
import os
import resource
import select
import socket
import struct
import sys
import termios
import time
from collections.abc import Callable
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
DATA = bytes(range(251)) * 400
TRY_LOCK = fcntl.LOCK_EX | fcntl.LOCK_NB


def outcome(call: Callable[..., object], *args: object) -> object:
    try:
        return call(*args)
    except OSError as error:
        return errno.errorcode[error.errno or 0]


def unread(fd: int) -> object:
    return struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))


def statfs(file: int | bytes) -> object:
    """Leaves out the free space, which changes."""
    words = (ctypes.c_long * 15)()
    failed = (LIBC.fstatfs if isinstance(file, int) else LIBC.statfs)(file, words)
    return ctypes.get_errno() if failed else (words[:3], words[7:])


def rival(name: str, path: str) -> object:
    fd = os.open(path, os.O_RDONLY if path == "." else os.O_RDWR)
    try:
        return outcome(getattr(fcntl, name), fd, TRY_LOCK)
    finally:
        os.close(fd)


def await_file(name: str) -> None:
    while not os.path.exists(name):
        time.sleep(0.2)


class Shared:
    """The files that both processes have open, and a probe for each group of operations."""

    def __init__(self) -> None:
        self.reader, self.writer = os.pipe()
        self.reader2, self.writer2 = os.pipe()
        self.master, self.terminal = os.openpty()
        self.socket, self.peer = (it.detach() for it in socket.socketpair())
        self.log, self.source = (os.open(it, os.O_RDWR | os.O_CREAT) for it in ("log", "source"))
        os.pwrite(self.source, DATA, 0)
        self.questions, self.answers = os.pipe(), os.pipe()

    def parent(self, expression: str) -> object:
        os.write(self.questions[1], expression.encode())
        return ast.literal_eval(os.read(self.answers[0], 4096).decode())

    def empty_log(self) -> None:
        os.ftruncate(self.log, 0)
        os.lseek(self.log, 0, os.SEEK_SET)

    def probe_flags(self) -> object:
        seen: list[object] = []
        for fd in self.reader, self.terminal, self.socket, self.log:
            fcntl.fcntl(fd, fcntl.F_SETFL, os.O_NONBLOCK | os.O_APPEND)
            seen.append(self.parent(f"fcntl.fcntl({fd}, fcntl.F_GETFL)"))
            fcntl.ioctl(fd, termios.FIONBIO, bytes(4))
            seen.append(self.parent(f"fcntl.fcntl({fd}, fcntl.F_GETFL)"))
            self.parent(f"fcntl.fcntl({fd}, fcntl.F_SETFL, 0)")
            seen.append(fcntl.fcntl(fd, fcntl.F_GETFL))
        self.parent(f"os.set_blocking({self.reader}, False)")
        seen.append(outcome(os.read, self.reader, 1))
        os.set_blocking(self.reader, True)
        return seen

    def probe_pipe_size(self) -> object:
        os.write(self.writer, DATA[:9000])
        sizes = [outcome(fcntl.fcntl, self.writer, fcntl.F_SETPIPE_SZ, size)
                 for size in (1, 1 << 30, 16000, 200_000)]
        os.write(self.writer, DATA[9000:])
        return (sizes, fcntl.fcntl(self.reader, fcntl.F_GETPIPE_SZ), unread(self.reader),
                os.read(self.reader, 1 << 17) == DATA,
                outcome(fcntl.fcntl, self.log, fcntl.F_GETPIPE_SZ))

    def probe_readiness(self) -> object:
        def is_ready(fd: int) -> bool:
            return bool(select.select([fd], [], [], 0)[0])

        return {(is_ready(reader), os.write(writer, b"x"), is_ready(reader), os.read(reader, 9))
                for writer, reader in [(self.writer, self.reader), (self.peer, self.socket)] * 10}

    def probe_ioctls(self) -> object:
        seen: list[object] = []
        for writer, reader in (self.master, self.terminal), (self.peer, self.socket):
            os.write(writer, b"line\n")
            select.select([reader], [], [], 20)
            seen += unread(reader), os.read(reader, 9)
        termios.tcsetattr(self.terminal, termios.TCSANOW, termios.tcgetattr(self.terminal))
        os.lseek(self.source, 7, os.SEEK_SET)
        return seen, unread(self.source), [os.isatty(it) for it in (self.log, self.writer)]

    def probe_statfs(self) -> object:
        files: list[int | bytes] = [self.log, self.reader, self.terminal, 999, b".",
                                    b"/dev/shm", b"/run", b"missing", os.open("/run", os.O_PATH)]
        return [statfs(it) for it in files]

    def probe_attributes(self) -> object:
        self.empty_log()
        os.posix_fallocate(self.log, 0, 20000)
        os.ftruncate(self.log, 9000)
        os.fchmod(self.log, 0o640)
        os.fchown(self.log, -1, os.getgid())
        os.utime(self.log, ns=(5, 7_000_000_001))
        now = os.fstat(self.log)
        return (now.st_mode, now.st_size, now.st_blocks, now.st_mtime_ns, now == os.stat("log"),
                outcome(os.fchown, self.log, 0, 0), outcome(os.ftruncate, self.writer, 0))

    def probe_xattrs(self) -> object:
        os.setxattr(self.log, "user.a", b"b")
        seen = os.listxattr(self.log), os.getxattr(self.log, "user.a"), os.listxattr("log")
        os.removexattr(self.log, "user.a")
        names = "user.a", "system.posix_acl_access"
        return seen, [outcome(os.getxattr, self.log, it) for it in names]

    def probe_vectors_and_limit(self) -> object:
        self.empty_log()
        counts = os.writev(self.log, [b"ab", b"cd"]), os.pwritev(self.log, [b"e", b"fg"], 4)
        first, second = bytearray(2), bytearray(3)
        os.preadv(self.log, [first, second], 1)
        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (6, usual[1]))
        limited = [outcome(os.write, self.log, b"xyz") for _ in range(2)]
        resource.setrlimit(resource.RLIMIT_FSIZE, usual)
        return counts, first, second, limited, Path("log").read_bytes()

    def probe_reopening(self) -> object:
        os.lseek(self.log, 5, os.SEEK_SET)
        Path(f"/dev/fd/{self.log}").write_bytes(b"new")
        again = os.open(f"/dev/fd/{self.reader}", os.O_RDONLY)
        os.set_blocking(again, False)
        empty = outcome(os.read, again, 1)
        os.close(again)
        return (Path("log").read_bytes(), os.lseek(self.log, 0, os.SEEK_CUR), empty,
                os.get_blocking(self.reader))

    def probe_copying(self) -> object:
        self.empty_log()
        os.lseek(self.source, 0, os.SEEK_SET)
        with open("source", "rb") as own:
            counts = [os.copy_file_range(self.source, self.log, 70000),
                      os.sendfile(self.log, self.source, None, 1 << 30),
                      os.copy_file_range(own.fileno(), self.log, 1 << 62),
                      os.copy_file_range(self.source, self.log, 1),
                      os.sendfile(self.writer, self.source, 3, 4)]
        return (counts, Path("log").read_bytes() == DATA * 2, os.read(self.reader, 9),
                outcome(os.copy_file_range, self.log, self.log, 9, 0, 4),
                outcome(os.copy_file_range, self.log, self.writer, 9))

    def probe_splice(self) -> object:
        self.empty_log()
        own_reader, own_writer = os.pipe()
        way = [(self.reader, self.writer2), (self.reader2, own_writer), (own_reader, self.writer),
               (self.reader, self.socket), (self.peer, self.writer), (self.reader, self.log)]
        counts = [os.splice(self.source, self.writer, 3000, 1)]
        counts += [os.splice(source, target, 9000) for source, target in way]
        os.write(self.writer, b"rest")
        null = os.open(os.devnull, os.O_WRONLY)
        return (counts, Path("log").read_bytes() == DATA[1:3001], os.splice(self.reader, null, 99),
                outcome(os.splice, self.reader, null, 9, None, None, os.SPLICE_F_NONBLOCK),
                outcome(os.splice, self.reader, null, 9, 0),
                outcome(os.splice, self.source, self.log, 9))

    def probe_refused_splice(self) -> object:
        counter = os.eventfd(0)
        os.write(self.writer, b"kept")
        refusal = outcome(os.splice, self.reader, counter, 9)
        os.close(counter)
        os.write(self.writer, b".")
        return refusal, os.read(self.reader, 9)

    def probe_locks(self) -> object:
        seen, folder = [], os.open(".", os.O_RDONLY)
        for name, fd, path in (("flock", self.log, "log"), ("lockf", self.log, "log"),
                               ("flock", folder, ".")):
            for operation in fcntl.LOCK_EX, fcntl.LOCK_UN:
                getattr(fcntl, name)(fd, operation)
                seen.append(self.parent(f"rival({name!r}, {path!r})"))
        fcntl.lockf(self.log, fcntl.LOCK_EX)
        os.close(os.dup(self.log))
        return seen, self.parent("rival('lockf', 'log')")

    def probe_closing(self) -> object:
        os.set_blocking(self.reader2, False)
        fcntl.flock(self.source, fcntl.LOCK_EX)
        self.parent(f"os.close({self.writer2}), os.close({self.source})")
        os.close(self.writer2)
        end = outcome(os.read, self.reader2, 1)
        os.close(self.source)
        return end, rival("flock", "source")

    def results(self) -> list[str]:
        names = [it for it in vars(Shared) if it.startswith("probe_")]
        return [f"{it}: {outcome(getattr(self, it))!r}" for it in names]

    def is_away(self) -> bool:
        return "holon-holder" in Path(f"/proc/self/fdinfo/{self.log}").read_text()


def at_home(shared: Shared) -> None:
    results = shared.results()
    assert not any(": 'E" in it for it in results), results
    Path("home").write_text("\n".join(results))


def away(shared: Shared) -> None:
    print("ready", os.getpid(), flush=True)
    await_file("moved")
    both = zip(Path("home").read_text().splitlines(), shared.results(), strict=True)
    wrong = [f"\nhome {home}\naway {here}" for home, here in both if home != here]
    assert not wrong, "".join(wrong)
    assert shared.is_away()
    print("compared", flush=True)
    await_file("go")
    folder = os.open(".", os.O_RDONLY)
    fcntl.flock(folder, fcntl.LOCK_EX)
    fcntl.lockf(shared.log, fcntl.LOCK_EX)
    fcntl.flock(shared.reader, fcntl.LOCK_UN)
    assert not shared.is_away(), "a lock on a pipe needs the home"
    assert shared.parent("rival('flock', '.'), rival('lockf', 'log')") == ("EAGAIN", "EAGAIN")
    fcntl.flock(folder, fcntl.LOCK_UN)
    fcntl.lockf(shared.log, fcntl.LOCK_UN)
    assert shared.parent("rival('flock', '.'), rival('lockf', 'log')") == (None, None)


def in_child(body: Callable[[Shared], None]) -> None:
    shared = Shared()
    if not os.fork():
        body(shared)
        sys.exit()
    os.close(shared.questions[1])
    while question := os.read(shared.questions[0], 4096):
        os.write(shared.answers[1], repr(eval(question)).encode())
    assert os.wait()[1] == 0


in_child(at_home)
in_child(away)
print("ok")
