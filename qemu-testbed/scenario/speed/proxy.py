"""Counts the round trips of a proxied server, and checks the bytes of leased connections."""
import contextlib
import os
import socket
import struct
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from far_client import FarSocket, agent
from stage import DEFAULT_RUN, PATIENCE_S, SOAK, eventually, job, sh

FLAG = Path("/var/tmp/count-waits")
WAITING = Path("/var/tmp/servers-waiting")
HOME_ADDRESS = "10.77.0.1"
NETNS, VETH_ADDRESS = "holon-container", "10.79.0.1"
Client = socket.socket | FarSocket
CLIENTS, ROUNDS = 10, 30
# Without a lease, an event that crosses a reply can cost a poll.
MARGIN = 1.05
# With a lease no wait is allowed, so the margin needs no large number of rounds.
LEASED_ROUNDS = ROUNDS if SOAK else 8
SERVER = """
import select, socket, termios, threading
listener = socket.create_server(('0.0.0.0', 0))
def serve(connections, flags, count):
    with select.epoll() as epoll:
        for it in connections:
            epoll.register(it, select.EPOLLIN | flags)
        while count:
            for fd, _ in epoll.poll():
                count -= os.write(fd, os.read(fd, 100))
def echo(connection):
    size = 0
    while data := connection.recv(size := size * 7 % 70_001 + 1):
        connection.sendall(data)
    connection.close()
def in_child(last_act):
    go, start = os.pipe()
    if not (child := os.fork()):
        os.read(go, 1)
        c.send(c.recv(2))
        last_act()
    c.close()
    os.write(start, b'.')
    return os.waitpid(child, 0)[1]
def fill():
    total = 0
    try:
        while True:
            block = bytes([total // 1000 % 256]) * (1000 - total % 1000)
            total += c.send(block, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return total
"""


def counter(name: str) -> int:
    return int(Path(f"/proc/sys/holon/files/{name}").read_text())


def waits() -> int:
    """Has the runner read how often programs on node2 have waited for a holder."""
    FLAG.touch()
    eventually("the counters", lambda: not FLAG.exists())
    return int(FLAG.with_suffix(".out").read_text())


def local() -> socket.socket:
    return socket.create_connection((HOME_ADDRESS, port), PATIENCE_S)


def outside() -> FarSocket:
    return FarSocket((HOME_ADDRESS, port))


def contained() -> socket.socket:
    with open("/proc/self/ns/net") as own, open(f"/run/netns/{NETNS}") as other:
        os.setns(other)  # type: ignore[attr-defined]  # New in Python 3.12.
        client = socket.create_connection((VETH_ADDRESS, port), PATIENCE_S)
        os.setns(own)  # type: ignore[attr-defined]  # New in Python 3.12.
    return client


def leased(unread: bytes = b"") -> FarSocket:
    """Makes `c` a leased connection, of whose pushed data the server has read only a part."""
    client, before = outside(), counter("stream_leases")
    client.send(b"12" + unread)
    server("(c := listener.accept()[0]).recv(1) + c.recv(1)", b"12")
    assert counter("stream_leases") > before, "the connection has no lease"
    return client


def rest(client: Client) -> bytes:
    with contextlib.closing(client):
        return b"".join(iter(lambda: client.recv(1 << 16), b""))


def round_trips(connect: Callable[[], Client], flags: str, each: int) -> None:
    def rounds(count: int) -> None:
        for index in range(count):
            for client in clients:
                client.send(bytes([index]))
            assert [it.recv(9) for it in clients] == [bytes([index])] * CLIENTS

    measured = ROUNDS if each else LEASED_ROUNDS
    clients = [connect() for _ in range(CLIENTS)]
    server(f"many = [listener.accept()[0] for _ in range({CLIENTS})]")
    server.begin(f"serve(many, {flags}, {CLIENTS * (measured + 3)})")
    rounds(2)
    before = waits()
    rounds(measured)
    made, requests = waits() - before, CLIENTS * measured
    assert made <= each * requests * MARGIN, f"{made} waits for {requests} requests"
    rounds(1)
    server.gave()
    server("for it in many: it.close()")
    assert not any(map(rest, clients))


def other_calls_see_the_socket() -> None:
    client = leased(b"abcdef")
    server("struct.unpack('i', fcntl.ioctl(c, termios.FIONREAD, bytes(4)))", (6,))
    server("c.recv(1), c.recv(1), c.recv(9, socket.MSG_PEEK)", (b"a", b"b", b"cdef"))
    server("c.recv(1), c.recv(9), select.select([c], [], [], 0)[0]", (b"c", b"def", []))
    server("c.recv(9, socket.MSG_DONTWAIT)", "EAGAIN")
    server("signal.setitimer(signal.ITIMER_REAL, 0.3), c.recv(9)", "EINTR")
    server.begin("len(select.select([], [], [c])[2]), c.recv(9), c.recv(1, socket.MSG_OOB)")
    client.send(b"gh!", socket.MSG_OOB)
    server.gave((1, b"gh", b"!"))


def useless_leases_stop() -> None:
    client, before = leased(bytes(60)), counter("stream_leases")
    server("for _ in range(60): c.recv(1, socket.MSG_PEEK), c.recv(1)")
    assert counter("stream_leases") - before <= 12, "a lease is taken for each read"
    client.close()


def endings() -> None:
    client = leased()
    server("c.send(b'a'); c.send(b'b'); c.shutdown(socket.SHUT_WR); c.send(b'c')", "EPIPE")
    assert rest(client) == b"ab"
    # A byte that still counted as unread would turn the close into a reset.
    for code, result in (("c.send(c.recv(2)); c.close()", None),
                         ("in_child(lambda: os._exit(0))", 0),
                         ("in_child(lambda: os.kill(os.getpid(), 9))", 9)):
        client = leased(b"ab")
        server(code, result)
        assert rest(client) == b"ab", code
    client = leased(b"ab")
    client.shutdown(socket.SHUT_WR)
    server("c.recv(9), c.recv(9)", (b"ab", b""))
    client = leased()
    server.begin("c.recv(9)")
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    server.gave("ECONNRESET")


def second_user() -> None:
    """A child takes the connection to another node, and the two read it in turn."""
    client = leased(b"abcd")
    server("go, start = os.pipe()")
    child = server.ask("os.fork() or os._exit(len(os.read(go, 1)) - c.send(c.recv(1)))")
    server("c.send(c.recv(1))", 1)
    moved = server.move_relative(child, "node3")
    assert moved.returncode == 0, moved.stderr
    server("c.send(c.recv(1)), os.write(start, b'.'), os.wait()[1]", (1, 1, 0))
    server("c.send(c.recv(9)); c.close()")
    assert rest(client) == b"abcd"


def moves() -> None:
    """One connection is busy, one has a full send buffer, and one has data that was pushed."""
    def talk() -> None:
        while not stop.wait(0.01):
            data = os.urandom((5, 1500, 5, 45_000)[len(echoed) % 4]).hex().encode()
            busy.sendall(data)
            echoed.append(busy.recv(len(data), socket.MSG_WAITALL) == data)

    def has_echoed(count):
        return lambda: len(echoed) >= count

    echoed: list[bool] = []
    busy, stop = leased(), threading.Event()
    server("threading.Thread(target=echo, args=(c,)).start()")
    full = leased()
    server("c.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 30_000); full = c")
    total = server.ask("fill()")
    slow = leased(b"abcdefghi")
    talker = threading.Thread(target=talk, daemon=True)
    talker.start()
    for node in ("node3", "node1", "node2"):
        server.move(node)
        eventually(f"echoes from {node}", has_echoed(len(echoed) + 8))
        assert all(echoed), f"echo {echoed.index(False)} is wrong after the move to {node}"
        server("for _ in range(3): c.send(c.recv(1))")
    stop.set()
    talker.join()
    busy.shutdown(socket.SHUT_WR)
    server.end()
    assert all(echoed) and rest(busy) == b""
    assert rest(slow) == b"abcdefghi"
    assert rest(full) == b"".join(bytes([it % 256]) * 1000 for it in range(9999))[:total]


def remove_network() -> None:
    sh(f"ip link del contained 2>&1; ip netns del {NETNS} 2>&1; :")


def containers() -> None:
    """A peer in another network namespace of the home is as local as any other."""
    remove_network()
    sh(f"ip netns add {NETNS} && ip link add contained type veth peer name home netns {NETNS} && "
       f"ip addr add {VETH_ADDRESS}/30 dev contained && ip link set contained up && "
       f"ip -n {NETNS} addr add 10.79.0.2/30 dev home && ip -n {NETNS} link set home up")
    try:
        round_trips(contained, "select.EPOLLET", 2)
    finally:
        remove_network()


def node_lost() -> None:
    """Nothing is unread, so only the lease can make this a reset instead of an end of file."""
    client = leased()
    server("c.send(b'a')", 1)
    assert client.recv(9) == b"a"
    WAITING.touch()
    eventually("node2 to be off", lambda: not WAITING.exists(), 5 * PATIENCE_S)
    with contextlib.suppress(ConnectionResetError):
        raise AssertionError(f"the client got {client.recv(9)!r} instead of a reset")
    assert server.child.wait(PATIENCE_S) != 0
    eventually("the release of the server's files", lambda: counter("served") == 0)


with agent():
    server = job("", DEFAULT_RUN)
    server(SERVER)
    port = server.ask("listener.getsockname()[1]")
    server.move("node2")
    if sys.argv[1:] == ["lost"]:
        node_lost()
    else:
        leases = counter("stream_leases")
        round_trips(local, "0", 2)
        containers()
        assert counter("stream_leases") == leases, "a connection within the home has a lease"
        for trigger in ("0", "select.EPOLLET"):
            round_trips(outside, trigger, 0)
        other_calls_see_the_socket()
        useless_leases_stop()
        endings()
        second_user()
        moves()
