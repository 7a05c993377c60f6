"""objects_job.py command|login CASE...: the job of objects.py.

Each case sets objects up in the working directory and yields. After SIGUSR1 it yields what it
observes. As a login, the job does this in an orphan whose session and group have no leaders.
"""
import ctypes
import errno
import fcntl
import os
import select
import signal
import socket
import struct
import sys
import termios
import time
import tty
from socket import AF_UNIX, SO_PASSCRED, SO_PEERCRED, SOCK_DGRAM, SOCK_SEQPACKET, SOL_SOCKET

LIBC = ctypes.CDLL(None)
TIOCGPTPEER = 0x5441
IN_CREATE, IN_OPEN, IN_ALL_EVENTS, IN_ONESHOT = 0x100, 0x20, 0xFFF, 1 << 31


def outcome(call, *args):
    try:
        return call(*args)
    except OSError as error:
        return errno.errorcode[error.errno or 0]


def events(fd):
    poll = select.poll()
    poll.register(fd)
    return [mask for _, mask in poll.poll(0)]


def detach():
    """Continues in a child, once this process has exited."""
    parent = os.pidfd_open(os.getpid())
    if os.fork():
        os._exit(0)
    select.select([parent], [], [])
    os.close(parent)


def trees():
    def start(*steps):
        reader, writer = os.pipe()
        if not (child := os.fork()):
            for step in steps:
                step()
            os.write(writer, b"%d" % os.getpid())
            os.execlp("sleep", "sleep", "900")
        os.close(writer)
        with open(reader) as pipe:
            pid = int(pipe.read())
        if pid != child:
            os.waitpid(child, 0)
        return pid

    def standing(pid):
        with open(f"/proc/{pid}/stat") as file:
            state, *ids = file.read().split()[2:6]
        return state == "T", ids

    leader, pipeline = start(detach, os.setpgrp), start(os.setpgrp, detach)
    others = [leader, pipeline, start(detach), start(os.setsid, detach), start(detach, os.setsid),
              start(lambda: os.setpgid(0, os.getpgid(pipeline))),
              start(detach, lambda: os.setpgid(0, leader))]
    os.kill(others[3], signal.SIGSTOP)
    while not standing(others[3])[0]:
        time.sleep(0.05)
    before = {pid: standing(pid) for pid in [os.getpid(), *others]}
    yield
    yield [standing(pid) == ids or (ids, standing(pid)) for pid, ids in before.items()]
    yield outcome(os.kill, os.getpgid(pipeline), 0), outcome(os.kill, os.getsid(others[3]), 0)
    for pid in others:
        os.kill(pid, signal.SIGKILL)


def dead_ends():
    master, terminal = os.openpty()
    (reader, gone_writer), (gone_reader, writer) = os.pipe(), os.pipe()
    os.write(gone_writer, b"last words")
    for fd in master, gone_writer, gone_reader:
        os.close(fd)
    yield
    for fd in terminal, reader, writer:
        yield events(fd), os.isatty(fd), fcntl.fcntl(fd, fcntl.F_GETFL)
        yield outcome(os.read, fd, 99), outcome(os.read, fd, 99), outcome(os.write, fd, b"x")


def read_all(fd):
    os.set_blocking(fd, False)
    reads = []
    while isinstance(read := outcome(os.read, fd, 9999), bytes):
        reads.append(read)
    return reads


def terminals():
    def fill(fd):
        os.set_blocking(fd, False)
        sent = b""
        while select.select([], [fd], [], 0.5)[1]:
            block = os.urandom(700)
            sent += block[:os.write(fd, block)]
        return sent

    def standing(fd):
        found = os.fstat(fd)
        return (os.ttyname(fd), found.st_mode, found.st_uid, found.st_gid, termios.tcgetattr(fd),
                termios.tcgetwinsize(fd), fcntl.fcntl(fd, fcntl.F_GETFL))

    edited, gap, full, packets, closed = (os.openpty() for _ in range(5))
    for fd in *gap, closed[1]:
        os.close(fd)
    termios.tcsetwinsize(edited[0], (31, 97))
    os.fchmod(edited[1], 0o640)
    os.write(edited[0], b"one\nt\x16\x03o\n\x04end\x04half\x16")
    tty.setraw(full[1])
    sent = [fill(fd) for fd in full]
    fcntl.ioctl(packets[0], termios.TIOCPKT, struct.pack("i", 1))
    os.write(packets[1], b"text\n")
    termios.tcflow(packets[1], termios.TCOOFF)
    fcntl.ioctl(packets[1], termios.TIOCEXCL)
    locked = os.open("/dev/ptmx", os.O_RDWR | os.O_NOCTTY)
    slaves = edited[1], full[1], packets[1]
    before = list(map(standing, slaves))
    yield
    yield [standing(fd) == it or (it, standing(fd)) for fd, it in zip(slaves, before, strict=True)]
    os.write(edited[0], b"\x7f\n")
    yield read_all(edited[1]), b"".join(read_all(edited[0]))
    yield [b"".join(read_all(fd)) == it for fd, it in zip(reversed(full), sent, strict=True)]
    yield read_all(packets[0]), events(packets[1]), outcome(os.open, before[2][0], os.O_RDWR)
    yield events(closed[0]), outcome(os.read, closed[0], 9)
    yield events(locked), outcome(fcntl.ioctl, locked, TIOCGPTPEER, os.O_RDWR)


def sessions():
    """The foreground group is not the leader's, and one member has given the terminal up."""
    def member():
        if not (child := os.fork()):
            os.setpgrp()
            signal.sigwait([signal.SIGINT])
            os.write(1, f"interrupted {outcome(os.tcgetpgrp, own) == os.getpid()}\n".encode())
            os._exit(0)
        os.setpgid(child, child)
        return child

    def read_line():
        line = b""
        while not line.endswith(b"\n"):
            line += os.read(master, 1)
        return line

    leader, master = os.forkpty()
    if not leader:
        os.closerange(3, 999)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTTOU])
        own = os.open("/dev/tty", os.O_RDWR)
        foreground = member()
        os.tcsetpgrp(own, foreground)
        if not (other := os.fork()):
            fcntl.ioctl(own, termios.TIOCNOTTY)
            os.write(1, b"%d %d\n" % (foreground, os.getpid()))
            signal.sigwait([signal.SIGUSR1])
            os.write(1, f"{outcome(os.open, '/dev/tty', os.O_RDWR)}\n".encode())
            os._exit(0)
        for child in foreground, other:
            os.waitpid(child, 0)
        os.write(own, b"waiting\n")
        signal.pause()
    foreground, other = map(int, read_line().split())
    yield
    yield os.tcgetpgrp(master) == foreground
    os.kill(other, signal.SIGUSR1)
    yield read_line()
    os.write(master, b"\x03")
    yield read_line().replace(b"^C", b""), read_line().replace(b"^C", b"")
    os.close(master)
    yield os.waitpid(leader, 0)[1]


def bound(name, kind=socket.SOCK_STREAM):
    server = socket.socket(AF_UNIX, kind)
    server.bind(name)
    if kind != SOCK_DGRAM:
        server.listen(3)
    return server


def connected(name, kind=socket.SOCK_STREAM):
    client = socket.socket(AF_UNIX, kind)
    client.connect(name)
    return client


def listeners():
    names = ["relative", os.path.abspath("absolute"), b"\0" + os.urandom(9)]
    servers = [bound(name) for name in names]
    servers[1].setsockopt(SOL_SOCKET, SO_PASSCRED, 1)
    os.chmod("relative", 0o640)
    renamed, deleted = bound("old", SOCK_SEQPACKET), bound("deleted")
    os.rename("old", "new")
    os.unlink("deleted")
    epoll, unused = select.epoll(), socket.socket(AF_UNIX)
    epoll.register(renamed, select.EPOLLIN)
    yield
    for name, server in zip(names, servers, strict=True):
        connected(name).send(b"hello")
        yield server.getsockname() == name, server.getsockopt(SOL_SOCKET, SO_PASSCRED)
        yield server.accept()[0].recv(9), outcome(bound, name)
    yield len(epoll.poll(0)), connected("new", SOCK_SEQPACKET).getpeername(), len(epoll.poll(0))
    yield deleted.getsockname(), outcome(connected, "deleted"), os.stat("relative").st_mode
    yield unused.connect_ex("relative")
    servers[0].close()
    yield outcome(connected, "relative")


def connections():
    def peer(end):
        return struct.unpack("3i", end.getsockopt(SOL_SOCKET, SO_PEERCRED, 12))

    server = bound("server")
    if not (child := os.fork()):
        client = connected("server")
        client.send(b"early ")
        client.recv(1)
        client.send(f"{client.getpeername()} {peer(client)[0] == os.getppid()}".encode())
        os._exit(0)
    accepted = server.accept()[0]
    connected("server").send(b"bye")
    abandoned = server.accept()[0]
    with connected("server"):
        reset = server.accept()[0]
        reset.send(b"never read")
    half, other = connected("server"), server.accept()[0]
    half.send(b"question")
    half.shutdown(socket.SHUT_WR)
    yield
    yield accepted.getsockname(), peer(accepted) == (child, os.getuid(), os.getgid())
    accepted.send(b".")
    yield os.waitpid(child, 0)[1], accepted.recv(99)
    for end in abandoned, reset, other:
        yield events(end), outcome(end.recv, 99), end.recv(99), outcome(end.send, b"answer")
    yield half.recv(99)


def in_flight():
    """Of the passed files, only the regular one is still open."""
    server = bound("carrier")
    client = connected("carrier")
    accepted, (near, far) = server.accept()[0], socket.socketpair()
    (source, sink), kept = os.pipe(), os.open("kept", os.O_RDWR | os.O_CREAT)
    os.unlink("kept")
    os.write(sink, b"piped")
    socket.send_fds(near, [b"inner"], [counter := os.eventfd(7)])
    client.send(b"plain ")
    socket.send_fds(client, [b"outer"], [source, far.fileno(), kept])
    client.send(b"rest")
    for fd in counter, source, far.detach():
        os.close(fd)
    yield
    data, (source, inner, same), _, _ = socket.recv_fds(accepted, 99, 9)
    os.write(kept, b"shared")
    yield data, accepted.recv(99), os.read(source, 99), os.lseek(same, 0, os.SEEK_CUR)
    data, (counter,), _, _ = socket.recv_fds(socket.socket(fileno=inner), 99, 9)
    yield data, os.eventfd_read(counter)


def datagrams():
    # Its descriptor comes before that of its target.
    sender = socket.socket(AF_UNIX, SOCK_DGRAM)
    receiver, named = bound("inbox", SOCK_DGRAM), bound("", SOCK_DGRAM)
    sender.connect("inbox")
    named.connect("inbox")
    for message in b"one", b"", b"three":
        sender.send(message)
    journal, name = connected("/dev/log", SOCK_DGRAM), named.getsockname()
    with bound("gone", SOCK_DGRAM):
        lonely = connected("gone", SOCK_DGRAM)
    yield
    sender.send(b"four")
    named.send(b"five")
    yield [receiver.recvfrom(9) for _ in range(4)], receiver.recvfrom(9) == (b"five", name)
    yield journal.getpeername(), journal.send(b"<15>objects: still connected")
    yield lonely.getpeername(), outcome(lonely.send, b"x"), outcome(lonely.send, b"x")


def inotify():
    def watch(path, mask=IN_ALL_EVENTS):
        return LIBC.inotify_add_watch(fd, path, ctypes.c_uint32(mask))

    def unread():
        data, cookies = os.read(fd, 65536), {0: 0}
        while data:
            number, mask, cookie, size = struct.unpack_from("iIII", data)
            name, data = data[16:16 + size].rstrip(b"\0"), data[16 + size:]
            yield number, hex(mask), cookies.setdefault(cookie, len(cookies)), name

    os.makedirs("watched/inner")
    held = os.open("watched/held", os.O_CREAT | os.O_RDWR)
    fd = LIBC.inotify_init1(os.O_NONBLOCK)
    LIBC.inotify_rm_watch(fd, watch(b"watched"))
    numbers = [watch(b"watched"), watch(b"watched/held", IN_OPEN | IN_ONESHOT),
               watch(b"/usr/share", IN_CREATE), watch(b"/etc", IN_CREATE)]
    LIBC.inotify_rm_watch(fd, watch(b"watched/inner"))
    os.write(held, b"before")
    os.rename("watched/inner", "watched/moved")
    yield
    yield numbers, list(unread()), outcome(os.read, fd, 99)
    yield watch(b"watched/moved"), watch(b"watched"), watch(b"/usr/share", IN_CREATE)
    for _ in range(2):
        os.close(os.open("watched/held", os.O_RDONLY))
    os.rmdir("watched/moved")
    yield list(unread())


def directory():
    for index in range(20):
        os.makedirs(f"listed/{index}")
    entries = os.scandir("listed")
    seen = [next(entries).name for _ in range(5)]
    yield
    yield sorted(seen + [it.name for it in entries])


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
if sys.argv[1] == "login":
    detach()
    os.setpgrp()
    detach()
CASES = [globals()[name]() for name in sys.argv[2:]]
for case in CASES:
    next(case)
print("ready", flush=True)
signal.sigwait([signal.SIGUSR1])
for case in CASES:
    for seen in case:
        print(case.__name__, seen, flush=True)
print("done", flush=True)
