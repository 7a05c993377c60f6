"""States of socket pairs for cases.py. Each function sets one up and yields. It then yields what it
observes, which must not depend on the moves in between."""
import ctypes
import errno
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
from collections.abc import Callable, Iterator
from socket import AF_UNIX, SOCK_DGRAM, SOCK_SEQPACKET, SOCK_STREAM, SOL_SOCKET, send_fds
from typing import Any

State = Iterator[object]
PR_SET_PDEATHSIG = 1


def outcome(call: Callable[..., object], *args: Any) -> object:
    try:
        return call(*args)
    except OSError as error:
        return errno.errorcode[error.errno or 0]


def is_proxy(end: socket.socket) -> bool:
    with open(f"/proc/self/fdinfo/{end.fileno()}") as info:
        return "holon-holder" in info.read()


def give(end: socket.socket, data: bytes, *fds: int) -> None:
    """Afterwards only the message has the files."""
    send_fds(end, [data], fds)
    for fd in set(fds):
        os.close(fd)


def take(end: socket.socket) -> tuple[bytes, list[int]]:
    assert not is_proxy(end), "the pair has stayed behind"
    return socket.recv_fds(end, 99, 253)[:2]


def use(fds: list[int], call: Callable[[int], object]) -> list[object]:
    results = [outcome(call, fd) for fd in fds]
    for fd in fds:
        os.close(fd)
    return results


def creator(end: socket.socket) -> int:
    assert not is_proxy(end), "the pair has stayed behind"
    return int(struct.unpack("3i", end.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12))[0])


def counter(value: int) -> int:
    return os.eventfd(value, os.EFD_NONBLOCK)


def boundaries() -> State:
    """A read of a stream ends after the data that came with descriptors."""
    pairs = [socket.socketpair(AF_UNIX, it) for it in (SOCK_STREAM, SOCK_DGRAM, SOCK_SEQPACKET)]
    for sender, receiver in pairs:
        give(sender, b"half", counter(1))
        use(socket.recv_fds(receiver, 2, 1)[1], os.eventfd_read)
        sender.send(b"plain")
        give(sender, b"twice", *[counter(2)] * 2)
        give(sender, b"" if sender.type != SOCK_STREAM else b".", counter(3))
        give(sender, b"most", *[counter(4)] * 253)
        sender.send(b"last")
        sender.shutdown(socket.SHUT_WR)
    yield None
    for sender, receiver in pairs:
        data = b""
        while data != b"last":
            data, fds = take(receiver)
            yield data, len(fds), use(fds, os.eventfd_read)[:2]
        yield outcome(sender.send, b"."), outcome(receiver.recv, 1, socket.MSG_DONTWAIT)


def files() -> State:
    sender, receiver = socket.socketpair()
    locked, kept = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("locked", "kept"))
    fcntl.flock(locked, fcntl.LOCK_EX)
    fcntl.lockf(kept, fcntl.LOCK_EX)
    os.write(locked, b"position")
    batch = os.open("/dev/shm", os.O_RDWR | os.O_TMPFILE)
    os.write(batch, b"batch")
    source, sink = os.pipe()
    os.write(sink, b"unread")
    give(sender, b".", locked, batch, source)
    send_fds(sender, [b"."], [kept])
    yield None
    with open("locked") as rival:
        yield outcome(fcntl.flock, rival, fcntl.LOCK_EX | fcntl.LOCK_NB)
    with open("kept") as rival:
        query = struct.pack("hhqqi4x", fcntl.F_RDLCK, 0, 0, 0, 0)
        yield fcntl.fcntl(rival, fcntl.F_OFD_GETLK, query)[0] == fcntl.F_WRLCK
    locked, batch, source, same = take(receiver)[1] + take(receiver)[1]
    os.write(kept, b"shared")
    with mmap.mmap(batch, 0) as memory:
        yield memory[:], os.write(sink, b"!"), os.read(source, 99)
    yield use([locked, same, batch, source, sink, kept], lambda it: os.lseek(it, 0, os.SEEK_CUR))
    os.unlink("locked")
    os.unlink("kept")


def nested() -> State:
    """The inner pair has an end in a message, which an epoll instance in a message watches."""
    (sender, receiver), (near, far) = socket.socketpair(), socket.socketpair()
    give(near, b"inner", counter(5))
    with select.epoll() as instance:
        instance.register(number := far.fileno(), select.EPOLLIN)
        give(sender, b"outer", os.dup(instance.fileno()), far.detach())
    sender.close()
    yield None
    data, fds = take(receiver)
    with select.epoll.fromfd(fds[0]) as instance, socket.socket(fileno=fds[1]) as far:
        yield data, instance.poll(0) == [(number, select.EPOLLIN)], receiver.recv(1)
        data, fds = take(far)
        yield data, use(fds, os.eventfd_read), far.send(b"back"), near.recv(9)


def family() -> State:
    """Each process gets a file that only the other has open, and has a pair of the other's."""
    (ours, theirs), inherited = socket.socketpair(), socket.socketpair()
    if not (child := os.fork()):
        own = counter(6)
        send_fds(theirs, [b"."], [own])
        give(theirs, b".", *(it.detach() for it in socket.socketpair()))
        send_fds(theirs, [b"."], [own])
        theirs.recv(1)
        seen = use(take(inherited[1])[1], os.eventfd_read), creator(inherited[0]) == os.getppid()
        theirs.send(repr((seen, outcome(os.eventfd_read, own))).encode())
        os._exit(0)
    send_fds(inherited[0], [b"."], [own := counter(7)])
    for end in theirs, *inherited:
        end.close()
    use(take(ours)[1], os.fstat)
    received = [socket.socket(fileno=fd) for fd in take(ours)[1]]
    ours.recv(1, socket.MSG_PEEK)
    yield None
    yield use(take(ours)[1], os.eventfd_read), [creator(it) == child for it in received]
    ours.send(b".")
    yield ours.recv(99), use([own], os.eventfd_read), os.waitpid(child, 0)[1]


def closed_peers() -> State:
    kinds = SOCK_STREAM, SOCK_SEQPACKET, SOCK_DGRAM
    pairs = [socket.socketpair(AF_UNIX, kind) for kind in kinds * 2]
    for index, (end, peer) in enumerate(pairs):
        peer.send(b"last words")
        if index >= len(kinds):
            end.send(b"never read")
        end.setblocking(False)
        peer.close()
    # This makes a datagram socket forget its peer.
    outcome(pairs[-1][0].send, b".")
    yield None
    for end, _ in pairs:
        yield creator(end) == os.getpid(), outcome(end.getpeername)
        yield [outcome(end.recv, 99) for _ in range(3)], [outcome(end.send, b".") for _ in "12"]


def attributes() -> State:
    sender, receiver = socket.socketpair()
    os.fchmod(receiver.fileno(), 0o640)
    os.fchown(receiver.fileno(), -1, group := max(os.getgroups()))
    sender.setsockopt(SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    yield None
    found = os.fstat(receiver.fileno())
    yield creator(receiver) == os.getpid(), found.st_mode, found.st_gid == group
    yield sender.getsockopt(SOL_SOCKET, socket.SO_KEEPALIVE)


def long_queue() -> State:
    """The kernel permits buffers of 4 MiB. Only a requested move takes such a pair along."""
    sender, receiver = socket.socketpair()
    sender.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
    data = bytes(range(251)) * 5000
    assert sender.send(data, socket.MSG_DONTWAIT) == len(data)
    yield None
    yield receiver if receiver.recv(1 << 21) == data else None


def numbered(number: int) -> int:
    """A file of a different kind each time, from which the number can be read."""
    data = struct.pack("Q", number)
    if number % 3 == 0:
        return counter(number)
    if number % 3 == 1:
        source, sink = os.pipe()
        os.write(sink, data)
        os.close(sink)
        return source
    os.pwrite(batch := os.open("/dev/shm", os.O_RDWR | os.O_TMPFILE), data, 0)
    return batch


def traffic() -> State:
    """One child passes files to another all the time, and keeps a few ahead."""
    (sender, receiver), stop = socket.socketpair(), os.eventfd(0)

    def send() -> bool:
        number = 0
        while number < 9 or not select.select([stop], [], [], 0)[0]:
            give(sender, b".", numbered(number := number + 1))
            if number > 5 and not sender.recv(1):
                return False
        sender.shutdown(socket.SHUT_WR)
        return len(sender.recv(9, socket.MSG_WAITALL)) == 5

    def receive() -> bool:
        number = 0
        while fds := take(receiver)[1]:
            if use(fds, lambda it: os.read(it, 8)) != [struct.pack("Q", number := number + 1)]:
                return False
            select.select([], [], [], 0.03)
            receiver.send(b".")
        return number >= 9

    children = []
    for role in send, receive:
        if not (child := os.fork()):
            # It must not outlive a test that has failed.
            ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
            (receiver if role is send else sender).close()
            try:
                os._exit(not role())
            finally:
                os._exit(2)
        children.append(child)
    sender.close()
    receiver.close()
    yield None
    os.eventfd_write(stop, 1)
    yield [os.waitpid(it, 0)[1] for it in children], use([stop], os.eventfd_read)


def begin() -> list[State]:
    """The child of `family` must not inherit the other pairs."""
    states = [it() for it in (family, boundaries, files, nested, closed_peers, attributes)]
    for state in states:
        next(state)
    return states


def observe(states: list[State]) -> list[object]:
    return [seen for state in states for seen in state]
