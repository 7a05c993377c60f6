"""Further calls of returns.py, with objects that move only in some states."""
import _socket
import ctypes
import mmap
import os
import select
import signal
import struct
from collections.abc import Callable
from typing import Any

from return_calls import LIBC, Channel, forked, needs_home

SQPOLL, SQ_AFF = 2, 4


def beside_child(prepare: Callable[[], object], go_on: Callable[[], object]) -> object:
    """A child runs one function before the return, and the other afterwards."""
    up, down = Channel(), Channel()

    def body() -> None:
        prepare()
        up.send()
        down.receive()
        up.send(go_on())

    child = forked(body)
    up.receive()
    result = needs_home()
    down.send()
    return result, up.receive(), os.waitpid(child, 0)[1]


def give(end: _socket.socket, fd: int) -> int:
    return end.sendmsg([b"."], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("i", fd))])


def watch_signals(epoll: select.epoll) -> int:
    fd: int = LIBC.signalfd(-1, struct.pack("Q120x", 1 << signal.SIGUSR1 - 1), 0)
    epoll.register(fd, select.EPOLLIN)
    return fd


def with_two_signalfds() -> object:
    def notice() -> int:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        signal.raise_signal(signal.SIGUSR1)
        return len(epoll.poll())

    with select.epoll() as epoll, open(watch_signals(epoll), "rb"):
        return beside_child(lambda: watch_signals(epoll), notice)


def with_passed_signal_watch() -> object:
    """The instance is in a message for the parent, which would be the first to restore it."""
    ours, its = _socket.socketpair()
    instances = []

    def send() -> None:
        instances.append(epoll := select.epoll())
        watch_signals(epoll)
        give(its, epoll.fileno())

    return beside_child(send, lambda: ours.recv(1))


def with_small_mappings(count: int, size: int, path: str = "") -> object:
    """Together they exceed what a move can copy."""
    fd = os.open(path, os.O_RDWR) if path else -1
    protection = mmap.PROT_READ | mmap.PROT_WRITE
    LIBC.mmap.restype = ctypes.c_void_p
    flags = mmap.MAP_SHARED | (0 if path else mmap.MAP_ANONYMOUS)
    addresses = [LIBC.mmap(None, size, protection, flags, fd, 0) for _ in range(count)]
    ctypes.memset(addresses[0], 7, 1)
    result = needs_home(), ctypes.string_at(addresses[0], 1)
    for address in addresses:
        LIBC.munmap(ctypes.c_void_p(address), size)
    if path:
        os.close(fd)
    return result


def with_memory_of_parent(memory: int) -> object:
    """Once the parent has closed the file, no process could open it again."""
    word, closed, up = ctypes.create_string_buffer(b"parent"), Channel(), Channel()

    def body() -> None:
        word.value = b"child"
        closed.receive()
        up.send((needs_home(), os.pread(memory, 6, ctypes.addressof(word))))

    child = forked(body)
    os.close(memory)
    closed.send()
    return up.receive(), os.waitpid(child, 0)[1]


def new_ring(flags: int = 0, cpu: int = 0) -> int:
    params = ctypes.create_string_buffer(struct.pack("4I", 0, 0, flags, cpu), 120)
    fd: int = LIBC.syscall(425, 1, params)
    assert fd >= 0, ctypes.get_errno()
    return fd


def with_closed_ring(close: Callable[[int], object]) -> object:
    # The guests have Python 3.13, whose options the host's type checker may not know.
    options: dict[str, Any] = {"trackfd": False}
    with mmap.mmap(fd := new_ring(), 4096, **options) as rings:
        close(fd)
        return needs_home(), rings[:28]


def with_read_into_mapping() -> object:
    """A second writer could appear during the wait, so the read itself has to return."""
    channel = Channel()
    with open("mapped", "w+b") as file:
        file.truncate(1)
        with mmap.mmap(file.fileno(), 1) as mapping:
            channel.send()
            return os.readv(channel.ends[0], [mapping]), mapping[:]


def with_large_buffers() -> object:
    """A pair that stays behind supports no locks."""
    pairs = [_socket.socketpair() for _ in range(8)]
    for sender, _ in pairs:
        sender.setsockopt(_socket.SOL_SOCKET, _socket.SO_SNDBUF, 4 << 20)
        sender.send(bytes(4 << 20), _socket.MSG_DONTWAIT)
    return needs_home(), [LIBC.flock(it.fileno(), 1) for _, it in pairs]


def with_address_below_forbidden_directory() -> object:
    os.makedirs("closed/open")
    inner = os.open("closed/open", os.O_PATH)
    os.chmod("closed", 0)
    server, client = (_socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM) for _ in range(2))
    try:
        server.bind(address := f"/proc/self/fd/{inner}/socket")
        client.sendto(b".", address)
        os.unlink(address)
        return server.recv(1)
    finally:
        os.close(inner)
        os.chmod("closed", 0o700)
        os.removedirs("closed/open")
