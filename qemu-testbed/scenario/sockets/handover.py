"""A server's connections move in a few requests, and tasks at home bypass the guard."""
import os
import resource
import socket
from pathlib import Path

from stage import DEFAULT_RUN, IS_DEBUG, PATIENCE_S, Actor, eventually, job, sh

CONNECTIONS = 1000
REQUESTS_MAX = 16
FLAG = Path("/var/tmp/count-calls")
PROBED = "/proc/sys/holon/syscall_probe_self"
SERVER = """
import resource, select, socket
resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
listener = socket.create_server(('127.0.0.1', 0), backlog=1024)
epoll, poll, connections = select.epoll(), select.poll(), {}
def accept(count):
    for index in range(count):
        connection = listener.accept()[0]
        connections[connection.fileno()] = connection
        if index % 3 == 2:
            poll.register(connection, select.POLLIN)
        else:
            epoll.register(connection, select.EPOLLIN | select.EPOLLET * (index % 3))
    poll.register(epoll, select.POLLIN)
def echo():
    ready = [connections[fd] for fd, _ in epoll.poll(0) + poll.poll(0) if fd in connections]
    return sum(it.send(it.recv(9)) for it in ready)
def serve(count):
    while count and poll.poll(30_000):
        count -= echo()
    return count
"""
THREAD = """
import concurrent.futures, socket
pool = concurrent.futures.ThreadPoolExecutor(1)
def in_thread(*call):
    return pool.submit(*call).result()
"""


def calls() -> list[int]:
    """Has the runner read the number of requests that each node has made."""
    FLAG.touch()
    eventually("the counters", lambda: not FLAG.exists())
    return [int(it) for it in FLAG.with_suffix(".out").read_text().split()]


def handover() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
    server = job("", DEFAULT_RUN)
    server(SERVER)
    address = server.ask("listener.getsockname()")
    server.begin(f"accept({CONNECTIONS})")
    clients = [socket.create_connection(address, PATIENCE_S) for _ in range(CONNECTIONS)]
    server.gave()
    for turn, node in enumerate(("node2", "node3", "node1")):
        early, late = clients[turn::50], clients[turn + 25::50]
        for client in early:
            client.send(b"e")
        before = calls()
        server.move(node)
        made = [now - then for now, then in zip(calls(), before, strict=True)]
        assert max(made) <= REQUESTS_MAX, f"requests of each node in the move to {node}: {made}"
        # What was readable before the move is readable at once, and later data wakes the server.
        server("echo()", len(early))
        server.begin(f"serve({len(late)})")
        for client in late:
            client.send(b"l")
        server.gave(0)
        assert [it.recv(9) for it in early + late] == [b"e"] * len(early) + [b"l"] * len(late)
    server("while connections: connections.popitem()[1].close()")
    assert not any(it.recv(9) for it in clients), "a closed connection has more data"
    server.end()


def is_traced(actor: Actor, event: str) -> bool:
    """Whether a new tracer sees the actor's very next call."""
    instance = Path("/sys/kernel/tracing/instances/handover")
    instance.mkdir()
    try:
        (instance / f"events/syscalls/{event}_getpgrp/enable").write_text("1")
        pid = actor.ask("os.getpgrp() * 0 + os.getpid()")
        return f"-{pid} " in (instance / "trace").read_text()
    finally:
        instance.rmdir()


def gains_hook() -> None:
    """A job that was exempt on both nodes is guarded on node2, where it listens at home."""
    actor = job("", DEFAULT_RUN)
    actor(THREAD)
    actor(f"in_thread(lambda: int(get({PROBED!r})))", 0)
    actor.move("node2")
    port = actor.ask("(own := in_thread(socket.create_server, ('127.0.0.1', 0))).getsockname()[1]")
    socket.create_connection(("127.0.0.1", port), PATIENCE_S).close()
    actor.end()


def exemption() -> None:
    outside, guest = Actor("python3"), Actor("clusterctl run --no-balance -- python3")
    at_home = job("", DEFAULT_RUN)
    at_home(THREAD)
    guest("import socket; links = []")
    for index, actor in enumerate((outside, at_home)):
        name = f"\0handover-{os.getpid()}-{index}"
        actor(f"import socket; door = socket.create_server({name!r}, family=socket.AF_UNIX)")
        guest(f"links.append(socket.socket(socket.AF_UNIX)); links[-1].connect({name!r})")
        actor("link = door.accept()[0]")
    guest.move("node2")
    # The proxies in these unread messages keep the probe of node1 registered.
    guest("pair = socket.socketpair()")
    for index in range(2):
        guest(f"socket.send_fds(links[{index}], [b'.'], [pair[{index}].fileno()])", 1)

    def becomes_exempt() -> None:
        eventually("the exemption", lambda: outside.ask(f"int(get({PROBED!r}))") == 0)
        outside("int(get('/proc/sys/holon/syscall_probe'))", 1)

    becomes_exempt()
    for option in ("--balance", "--no-balance"):
        probed = sh(f"clusterctl run {option} --cwd / -- sh -c 'cat {PROBED}; cat {PROBED}'")
        assert probed.split() == ["0", "0"], f"a job with {option} is probed at home"
    for event in ("sys_enter", "sys_exit"):
        assert is_traced(outside, event), f"a tracer of {event} misses an exempt task"
        becomes_exempt()
    receive = "proxy = socket.socket(fileno=socket.recv_fds(link, 1, 1)[1][0])"
    at_home(f"in_thread(lambda: int(get({PROBED!r})))", 0)
    at_home(receive)
    at_home("in_thread(proxy.getsockopt, socket.SOL_SOCKET, socket.SO_DOMAIN)", socket.AF_UNIX)
    # Only that job loses its exemption.
    outside(f"int(get({PROBED!r}))", 0)
    gains_hook()
    outside(receive)
    outside("proxy.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN)", socket.AF_UNIX)
    for actor in (outside, at_home, guest):
        actor.end()


# The balancer could move a job while its Python starts, and a job that is away is not exempt.
sh("clusterctl balance pause")
try:
    handover()
    # The debug kernels have no kprobes, and so exempt nothing.
    if not IS_DEBUG:
        exemption()
finally:
    sh("clusterctl balance resume")
