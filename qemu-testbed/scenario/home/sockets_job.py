"""The job of sockets.py. Each case sets sockets up, and checks them after SIGUSR1.

Meanwhile it reads a numbered stream from a child, which keeps the buffers full.
"""
import errno
import hashlib
import os
import select
import signal
import socket
import struct
import time
from socket import AF_INET, AF_INET6, IPPROTO_TCP, SO_REUSEADDR, SOCK_DGRAM, SOL_SOCKET

HOSTS = {AF_INET: "127.0.0.1", AF_INET6: "::1"}
OPTIONS = [(SOL_SOCKET, it) for it in (
    SO_REUSEADDR, socket.SO_REUSEPORT, socket.SO_KEEPALIVE, socket.SO_ACCEPTCONN, socket.SO_TYPE,
    socket.SO_DOMAIN)]
TCP_OPTIONS = [(IPPROTO_TCP, it) for it in (
    socket.TCP_NODELAY, socket.TCP_KEEPIDLE, socket.TCP_DEFER_ACCEPT)]
KINDS = socket.SOCK_STREAM, SOCK_DGRAM


def stream(length):
    return hashlib.shake_128(b"stream").digest(length)


def settings(sock):
    names = OPTIONS + (TCP_OPTIONS if sock.type == socket.SOCK_STREAM else [])
    if sock.family == AF_INET6:
        names = [*names, (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)]
    try:
        peer = sock.getpeername()
    except OSError:
        peer = None
    return [sock.getsockname(), peer, os.get_blocking(sock.fileno()),
            *(sock.getsockopt(*it) for it in names)]


def unchanged(*sockets):
    before = [settings(it) for it in sockets]

    def check():
        after = [settings(it) for it in sockets]
        assert after == before, f"{before} became {after}"
    return check


def listen(family=AF_INET, host=None):
    sock = socket.socket(family)
    sock.bind((HOSTS[family] if host is None else host, 0))
    sock.listen(8)
    return sock


def connect(listener, family=None):
    family = family or listener.family
    sock = socket.socket(family)
    sock.connect((HOSTS[family], listener.getsockname()[1]))
    return sock


def pair(family=AF_INET):
    with listen(family) as listener:
        return connect(listener), listener.accept()[0]


def fill(sock):
    """Fills the buffers of both ends, and returns what was sent."""
    # Three such queues of the default size would make each move slow.
    sock.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 1 << 19)
    data, sent = memoryview(stream(3 << 20)), 0
    while sent < len(data) and select.select([], [sock], [], 0.3)[1]:
        sent += sock.send(data[sent:], socket.MSG_DONTWAIT)
    assert sent < len(data), "the buffers have no end"
    return bytes(data[:sent])


def rest(sock):
    return b"".join(iter(lambda: sock.recv(1 << 20), b""))


def failure(call):
    try:
        return call()
    except OSError as error:
        return errno.errorcode[error.errno or 0]


def unconnected():
    fresh = [socket.socket(family, kind) for family in HOSTS for kind in KINDS]
    bound = [socket.socket(family, kind) for family in HOSTS for kind in KINDS]
    for sock in bound:
        sock.bind((HOSTS[sock.family], 0))
    fresh[0].setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1)
    fresh[1].setblocking(False)
    check = unchanged(*fresh, *bound)
    yield
    check()
    bound[0].listen()
    fresh[0].connect(bound[0].getsockname())
    assert failure(lambda: socket.socket(AF_INET6).bind(bound[2].getsockname())) == "EADDRINUSE"


def full_buffers():
    pairs = [pair(family) for family in HOSTS]
    client, server = pairs[0]
    client.setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1)
    server.setsockopt(SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    server.setsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE, 77)
    ways = [(client, server), (server, client), pairs[1]]
    sent = [fill(sender) for sender, _ in ways]
    check = unchanged(*pairs[0], *pairs[1])
    yield
    check()
    for (sender, receiver), data in zip(ways, sent, strict=True):
        assert receiver.recv(len(data), socket.MSG_WAITALL) == data
        sender.send(b"more")
        assert receiver.recv(9) == b"more"


def half_closed():
    (asks, answers), (writes, reads), (gone, left), (first, last) = (pair() for _ in range(4))
    asks.send(b"question")
    asks.shutdown(socket.SHUT_WR)
    data = fill(writes)
    writes.close()
    left.send(b"bye")
    left.close()
    first.shutdown(socket.SHUT_WR)
    last.send(b"all")
    last.close()
    refused, unused = socket.socket(), socket.socket()
    unused.bind(("127.0.0.1", 0))
    refused.setblocking(False)
    refused.connect_ex(unused.getsockname())
    check = unchanged(asks, answers, gone)
    yield
    check()
    assert rest(answers) == b"question"
    assert failure(lambda: asks.send(b"x", socket.MSG_NOSIGNAL)) == "EPIPE"
    answers.send(b"answer")
    answers.close()
    assert [rest(asks), rest(gone), rest(first)] == [b"answer", b"bye", b"all"]
    assert rest(reads) == data
    assert refused.getsockopt(SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED


def listeners():
    both, deferring = listen(AF_INET6, "::"), listen()
    deferring.setsockopt(IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 30)
    # The server closes first, which leaves a TIME_WAIT state on its port.
    with connect(both):
        both.accept()[0].close()
    accepted = connect(both, AF_INET), both.accept()[0]
    clients = [connect(both, family) for family in (AF_INET, AF_INET6, AF_INET, AF_INET6)]
    for number, client in enumerate(clients):
        client.send(b"client %d" % number)
    clients[1].close()
    clients[2].shutdown(socket.SHUT_WR)
    silent = connect(deferring)
    check = unchanged(both, deferring, *accepted, clients[0], silent)
    yield
    check()
    for number, client in enumerate(clients):
        server, name = both.accept()
        assert server.recv(99) == b"client %d" % number
        if number in (1, 2):
            assert rest(server) == b""
        if number != 1:
            server.send(b"welcome")
            assert (client.recv(99), name[1]) == (b"welcome", client.getsockname()[1])
    silent.send(b"at last")
    assert deferring.accept()[0].recv(99) == b"at last"
    assert connect(both).getsockname()[1] == both.accept()[1][1]


def shared_ports():
    """The options that have let sockets share a port are cleared afterwards."""
    groups = []
    for kind, option in zip(KINDS, (socket.SO_REUSEPORT, SO_REUSEADDR), strict=True):
        for cleared in (0,), (1,), (0, 1):
            both, port = [socket.socket(AF_INET, kind) for _ in range(2)], 0
            for sock in both:
                sock.setsockopt(SOL_SOCKET, option, 1)
                sock.bind(("127.0.0.1", port))
                port = sock.getsockname()[1]
                if kind != SOCK_DGRAM:
                    sock.listen()
            for index in cleared:
                both[index].setsockopt(SOL_SOCKET, option, 0)
            groups.append(both)

    def through(both):
        return connect(both[0]), select.select(both, [], [], 60)[0][0].accept()[0]

    pairs = [through(both) for both in groups[:3]]
    check = unchanged(*(sock for both in groups + pairs for sock in both))
    yield
    check()
    for client, server in pairs + [through(both) for both in groups[:3]]:
        client.send(b"x")
        assert server.recv(9) == b"x"


def address_of_home():
    """The sockets get the address that the new home has in the same subnet."""
    home = socket.gethostbyname(socket.gethostname())
    listener, mapped = listen(host=home), listen(AF_INET6, "::")
    pairs = [(socket.create_connection((home, it.getsockname()[1])), it.accept()[0])
             for it in (listener, mapped)]
    waiting = socket.create_connection(listener.getsockname())
    receiver, sender = (socket.socket(AF_INET, SOCK_DGRAM) for _ in range(2))
    receiver.bind((home, 0))
    sender.bind((home, 0))
    sender.connect(receiver.getsockname())
    receiver.connect(sender.getsockname())
    for sock in pairs[0][0], pairs[1][0], waiting, sender:
        sock.send(b"before")
    port = listener.getsockname()[1]
    yield
    with socket.socket(AF_INET, SOCK_DGRAM) as probe:
        probe.connect((home, 9))
        assert listener.getsockname() == (probe.getsockname()[0], port)
    for client, server in [*pairs, (waiting, listener.accept()[0]), (sender, receiver)]:
        assert server.recv(99) == b"before"
        client.send(b"after")
        assert server.recv(99) == b"after"
    # The old address still works for the job's own listeners.
    for sock in listener, mapped, listen(host=home), listen(AF_INET6, f"::ffff:{home}"):
        with socket.create_connection((home, sock.getsockname()[1])) as late:
            assert sock.accept()[1][1] == late.getsockname()[1]


def datagrams():
    for_each = []
    for family, host in HOSTS.items():
        server, client = socket.socket(family, SOCK_DGRAM), socket.socket(family, SOCK_DGRAM)
        server.bind((host, 0))
        client.connect(server.getsockname())
        for message in b"one", b"", stream(9000):
            client.send(message)
        server.sendto(b"back", client.getsockname())
        for_each.append((server, client, unchanged(server, client)))
    yield
    for server, client, check in for_each:
        check()
        client.send(b"new")
        for message in b"one", b"", stream(9000), b"new":
            assert server.recvfrom(65536) == (message, client.getsockname())
        assert client.recvfrom(99) == (b"back", server.getsockname())


def polled():
    epoll, listener, (client, server), (quiet, _kept) = select.epoll(), listen(), pair(), pair()
    for sock in listener, server, quiet:
        epoll.register(sock, select.EPOLLIN)
    client.send(b"x")
    yield
    assert epoll.poll(0) == [(server.fileno(), select.EPOLLIN)]
    server.recv(1)
    with connect(listener):
        assert epoll.poll(60) == [(listener.fileno(), select.EPOLLIN)]


def routing():
    link_group, get_link, dump_request = 1, 18, 0x301
    asks, watches = (socket.socket(socket.AF_NETLINK, socket.SOCK_RAW) for _ in range(2))
    # The port ID of an automatic bind is the PID, which the other jobs of the scenario have too.
    port = int.from_bytes(os.urandom(3)) << 4
    asks.bind((port, 0))
    watches.bind((port + 1, link_group))
    yield
    assert [asks.getsockname(), watches.getsockname()] == [(port, 0), (port + 1, link_group)]
    asks.send(struct.pack("IHHII16x", 32, get_link, dump_request, 7, 0))
    assert struct.unpack_from("8xII", asks.recv(65536)) == (7, port)
    assert failure(lambda: watches.recv(99, socket.MSG_DONTWAIT)) == "ENOBUFS"


def flowing():
    ours, theirs = pair()
    ours.setsockopt(SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
    theirs.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 1 << 18)
    block = stream(1 << 18)
    if not (child := os.fork()):
        ours.close()
        number = 0
        try:
            while True:
                theirs.sendall(struct.pack("Q", number) + block)
                number += 1
        finally:
            os._exit(0)
    theirs.close()
    number, lines = 0, ours.makefile("rb")
    while signal.SIGUSR1 not in signal.sigpending():
        assert lines.read(8 + len(block)) == struct.pack("Q", number) + block, number
        number += 1
        yield
    for later in range(number, number + 64):
        assert lines.read(8 + len(block)) == struct.pack("Q", later) + block, later
    os.kill(child, signal.SIGKILL)


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
flow = flowing()
next(flow)
cases = [unconnected, full_buffers, half_closed, listeners, shared_ports, address_of_home,
         datagrams, polled, routing]
started = [case() for case in cases]
for case in started:
    next(case)
print("ready")
for _ in flow:
    time.sleep(0.1)
for case in started:
    next(case, None)
print("done")
