"""cases.py [--except] CASE...: a job with its own address moves with sockets in every state. Its
peer is another such job."""
import shlex
import subprocess
import sys
from collections.abc import Callable

from stage import AS_USER, Actor, assert_refused, eventually, process, sh

SERVER, SERVER6, CLIENT, CLIENT6 = "10.77.0.100", "fd77::100", "10.77.0.101", "fd77::101"
ROUTE = ("node2", "node3", "node1")
FAMILIES = (SERVER, SERVER6)

HELPERS = f"""
import select, socket, threading, time
from socket import AF_INET, AF_INET6, IPPROTO_TCP, SOCK_DGRAM, SOL_SOCKET, SHUT_WR
SERVER, SERVER6, CLIENT = {SERVER!r}, {SERVER6!r}, {CLIENT!r}
DATA = bytes(range(251)) * 4000
def listen(port):
    return socket.create_server(('::', port), family=AF_INET6, dualstack_ipv6=True, backlog=200)
def connect(host, port):
    return socket.create_connection((host, port))
def read_all(sock):
    return b''.join(iter(lambda: sock.recv(65536), b''))
def fill(sock):
    sent = 0
    while sent < len(DATA) and select.select([], [sock], [], 1)[1]:
        sent += sock.send(DATA[sent:sent + 50000], socket.MSG_DONTWAIT)
    return sent
def state(sock):
    return sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 1)[0]
def in_thread(function, *arguments):
    results = []
    thread = threading.Thread(target=lambda: results.append(function(*arguments)), daemon=True)
    thread.start()
    return lambda: thread.join() or results[0]
"""
SYN_SENT, FIN_WAIT2, CLOSE, CLOSE_WAIT = 2, 5, 7, 8
HAS_ECN = 8

EVERY_OPTION = """
# Timestamping, zero-copy, reserved memory, interfaces and UDP encapsulation are refused.
REFUSED = {(1, 37), (1, 65), (1, 60), (1, 73), (0, 32), (0, 50), (41, 17), (41, 76), (17, 100)}
# TCP has no use for multicast options, and the kernel resets TCP_QUICKACK by itself.
UNUSED_BY_TCP = {(0, 25), (0, 34), (0, 49), (41, 19), (41, 29), (6, 12)}
def read(sock, key):
    try:
        return sock.getsockopt(*key, 40)
    except OSError:
        return None
def changes(sock, key):
    if (default := read(sock, key)) is not None:
        for value in (1, 0, 2, 20000):
            try:
                sock.setsockopt(*key, value)
            except OSError:
                continue
            if read(sock, key) != default:
                return True
def change_each(create, protocol, unused):
    # From 64 on, the numbers of IPv4 belong to netfilter.
    sock = create()
    for level, count in ((SOL_SOCKET, 128), (0, 64), (41, 128), (protocol, 128)):
        for key in {(level, name) for name in range(count)} - REFUSED - unused:
            if read(sock, key) is None:
                continue
            if changes(sock, key):
                yield sock, key, read(sock, key)
            sock = create()
"""
LOST_OPTIONS = "[(it.type.value, *key) for it, key, value in changed if read(it, key) != value]"

CASES: dict[str, Callable[[], None]] = {}


def case(function: Callable[[], None]) -> None:
    CASES[function.__name__] = function


def start(four: str, six: str) -> Actor:
    actor = Actor(f"clusterctl run --addr {four}/24 --addr {six}/64 -- python3")
    actor(HELPERS)
    return actor


def tour() -> None:
    for node in ROUTE:
        server.move(node)


def pair(host: str = SERVER) -> None:
    """Connects `c` of the client with `s` of the server."""
    client(f"c = connect({host!r}, 7000)")
    server("s = listener.accept()[0]")


def await_state(wanted: int) -> None:
    eventually(f"TCP state {wanted}", lambda: server.ask("state(s)") == wanted)


@case
def streams_continue_on_every_node() -> None:
    for host in FAMILIES:
        pair(host)
        look = "s.getsockname(), s.getpeername(), s.getsockopt(IPPROTO_TCP, socket.TCP_MAXSEG)"
        names = server.ask(look)
        server("echo = in_thread(lambda: [s.sendall(x) for x in iter(lambda: s.recv(9999), b'')])")
        client("""
is_over = False
def check():
    rounds, replies = 0, c.makefile('rb')
    while not is_over:
        part = DATA[rounds % 251:][:30000]
        c.sendall(part)
        assert replies.read(len(part)) == part
        rounds += 1
        time.sleep(0.01)
    return rounds
rounds = in_thread(check)
""")
        for node in ROUTE:
            server.move(node)
            client(f"connect({host!r}, 7000).close()")
            server("listener.accept()[0].close()")
            server(look, names)
        client("is_over = True")
        client("rounds() > 0, c.close()", (True, None))
        server("bool(echo()), s.close()", (True, None))


@case
def full_queues_in_both_directions() -> None:
    pair()
    sent, received = server.ask("fill(s)"), client.ask("fill(c)")
    server("s.shutdown(SHUT_WR)")
    client("c.shutdown(SHUT_WR)")
    tour()
    server.move("node2")
    client(f"read_all(c) == DATA[:{sent}]", True)
    server(f"read_all(s) == DATA[:{received}]", True)
    server.move("node1")


@case
def half_closed_connections() -> None:
    pair()
    client("c.sendall(b'last'); c.shutdown(SHUT_WR)")
    await_state(CLOSE_WAIT)
    tour()
    server("state(s), read_all(s), s.sendall(b'reply')", (CLOSE_WAIT, b"last", None))
    server.move("node2")
    server("s.recv(1), s.close()", (b"", None))
    client("read_all(c)", b"reply")
    pair()
    server("s.shutdown(SHUT_WR)")
    await_state(FIN_WAIT2)
    server.move("node1")
    server("state(s), perform('s.send(b\".\")')", (FIN_WAIT2, "EPIPE"))
    client("read_all(c), c.sendall(b'late'), c.close()", (b"", None, None))
    await_state(CLOSE)
    tour()
    server("state(s), read_all(s), s.close()", (CLOSE, b"late", None))


@case
def a_reset_is_still_reported() -> None:
    pair()
    client("port = c.getsockname()[1]")
    client("c.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0)); c.close()")
    await_state(CLOSE)
    tour()
    server("s.recv(1)", "ECONNRESET")
    # The client uses its port again while the server still has the old descriptor.
    server("old = s")
    client("c = socket.create_connection((SERVER, 7000), source_address=('', port))")
    server("s = listener.accept()[0]")
    tour()
    client("c.sendall(b'new')")
    server("s.recv(9), old.getsockname()[1], s.close(), old.close()", (b"new", 7000, None, None))


@case
def a_closed_connection_finishes_sending() -> None:
    pair()
    sent = server.ask("fill(s)")
    server("s.close()")
    server.move("node2")
    server.move("node3")
    client(f"read_all(c) == DATA[:{sent}]", True)
    server.move("node1")


@case
def outgoing_and_loopback_connections() -> None:
    # With a full backlog, the listener drops the SYN of the second connection.
    client("busy = socket.create_server(('', 7001), backlog=0)")
    server("first = connect(CLIENT, 7001); s = socket.socket(); s.setblocking(False)")
    server("s.connect_ex((CLIENT, 7001)) == errno.EINPROGRESS, state(s)", (True, SYN_SENT))
    server("a = connect('127.0.0.1', 7000); b = listener.accept()[0]; a.sendall(b'inside')")
    tour()
    server.move("node2")
    client("busy.accept()[0].sendall(b'one'); busy.accept()[0].sendall(b'two'); busy.close()")
    server("s.setblocking(True)")
    server("read_all(first), read_all(s), b.recv(9)", (b"one", b"two", b"inside"))
    server("b.sendall(b'back'), a.recv(9)", (None, b"back"))
    server("for it in (first, s, a, b): it.close()")
    server.move("node1")


@case
def datagrams_and_options() -> None:
    server("""
u = socket.socket(AF_INET6, SOCK_DGRAM); u.bind(('', 7002))
v = socket.socket(type=SOCK_DGRAM); v.connect((CLIENT, 7003))
t = socket.socket(); t.bind(('', 7004))
OPTIONS = [(t, SOL_SOCKET, socket.SO_KEEPALIVE, 1), (t, SOL_SOCKET, socket.SO_RCVBUF, 9000),
           (t, SOL_SOCKET, socket.SO_REUSEPORT, 1), (t, IPPROTO_TCP, socket.TCP_NODELAY, 1),
           (t, IPPROTO_TCP, socket.TCP_KEEPIDLE, 77), (t, IPPROTO_TCP, socket.TCP_MAXSEG, 700),
           (v, 0, socket.IP_TOS, 16), (v, SOL_SOCKET, socket.SO_BROADCAST, 1),
           (u, socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)]
for sock, *rest in OPTIONS: sock.setsockopt(*rest)
t.setblocking(False)
def look():
    return [(it.getsockopt(level, name), it.getsockname(), os.get_blocking(it.fileno()),
             os.fstat(it.fileno()).st_uid) for it, level, name, _ in OPTIONS]
""")
    client("u = socket.socket(type=SOCK_DGRAM); u.bind(('', 7003))")
    before = server.ask("look()")
    for node in ROUTE:
        server.move(node)
        server("look()", before)
        server("v.send(b'out')", 3)
        client("u.recvfrom(9)[1], u.sendto(b'in', (SERVER, 7002))", (before[6][1], 2))
        server("u.recv(9)", b"in")
    server("for it in (u, v, t): it.close()")


@case
def every_option_moves() -> None:
    """Tries all option numbers, so that it also finds those which a new kernel adds."""
    server(EVERY_OPTION)
    server("changed = [*change_each(lambda: socket.socket(AF_INET6), 6, UNUSED_BY_TCP)]")
    server("changed += change_each(lambda: socket.socket(AF_INET6, SOCK_DGRAM), 17, set())")
    server("len(changed) > 100", True)
    server.move("node2")
    server(LOST_OPTIONS, [])
    server("for it, _, _ in changed: it.close()")
    server.move("node1")


@case
def connections_keep_their_own_options() -> None:
    """The dump reads the options only once for connections that it takes to have the same."""
    server(EVERY_OPTION)
    server("""
plain = []
def connected():
    sock = connect('::1', 7000)
    plain.append(listener.accept()[0])
    return sock
# SO_INCOMING_CPU, TCP_MAXSEG, TCP_WINDOW_CLAMP and TCP_TIMESTAMP change by themselves.
changed = [*change_each(connected, 6, UNUSED_BY_TCP | {(1, 49), (6, 2), (6, 10), (6, 24)})]
changed += [(sock := connected(), key, read(sock, key)) for _, key, _ in changed]
""")
    server("len(changed) > 100", True)
    server.move("node2")
    server(LOST_OPTIONS, [])
    server("for it in plain + [it for it, _, _ in changed]: it.close()")
    server.move("node1")


@case
def a_connection_keeps_ecn_and_its_window_clamp() -> None:
    set_ecn = f"nsenter -n -t $(pgrep -f '^python3.*{client.mark}') sysctl -q net.ipv4.tcp_ecn"
    sh(f"{set_ecn}=1")
    pair()
    sh(f"{set_ecn}=2")
    server("s.setsockopt(IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, 5000)")
    for node in ("node2", "node1"):
        server.move(node)
        server("s.getsockopt(IPPROTO_TCP, socket.TCP_WINDOW_CLAMP)", 5000)
        server(f"s.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 8)[5] & {HAS_ECN}", HAS_ECN)
    server("s.sendall(b'marked'); s.close()")
    client("read_all(c)", b"marked")


@case
def a_passed_socket_is_not_left_behind() -> None:
    pid = server.ask("os.getpid()")
    pair()
    client("c.sendall(b'queued')")
    server("a, b = socket.socketpair(); t = listen(7007)")
    server("u = socket.socket(type=SOCK_DGRAM); u.bind(('', 7007))")
    for it in "stu":
        server(f"socket.send_fds(a, [b'.'], [{it}.fileno()]); {it}.close()")
        assert_refused(server, pid, "still in a message")
        server(f"{it} = socket.socket(fileno=socket.recv_fds(b, 1, 1)[1][0])")
    server.move("node2")
    server("s.recv(9)", b"queued")
    server("for it in (a, b, s, t, u): it.close()")
    server.move("node1")


@case
def netlink_sees_the_sockets_of_the_job() -> None:
    server.move("node2")
    server("os.system('ss -Hltn | grep -q :7000')", 0)
    assert process(server.mark)["node"] == "node2"
    server.move("node1")


@case
def both_ends_move() -> None:
    """The server returns to a node that last saw the client elsewhere."""
    pair()
    server.move("node2")
    client.move("node3")
    server.move("node1")
    server("s.sendall(b'here'), s.close()", (None, None))
    client("read_all(c)", b"here")
    client.move("node1")


@case
def the_address_of_an_ended_job_is_free() -> None:
    for _ in range(2):
        other = start("10.77.0.102", "fd77::102")
        other("listener = listen(7000)")
        client("stalled = connect('10.77.0.102', 7000)")
        other("fill(listener.accept()[0]) > 0", True)
        other.end()
        client("poller = select.poll(); poller.register(stalled, select.POLLHUP)")
        client("bool(poller.poll(60000))", True)


@case
def refusals() -> None:
    pid = server.ask("os.getpid()")
    client("c = connect(SERVER, 7000)")
    server("saving = listen(7008); saving.setsockopt(IPPROTO_TCP, 27, 1)")  # TCP_SAVE_SYN
    client("saved = connect(SERVER, 7008)")
    assert_refused(server, pid, "the target cannot restore")
    server("saving.close()")
    server("s = listener.accept()[0]; child = os.fork() or signal.pause()")
    assert_refused(server, server.ask("child"), "separated from the job's address")
    server("os.kill(child, 9); _ = os.waitpid(child, 0); s.setsockopt(SOL_SOCKET, 60, 1)")
    assert_refused(server, pid, "state that does not move")
    # Each refusal has reopened the gate.
    client("c.sendall(b'still')")
    server("s.recv(9), s.close()", (b"still", None))
    for address, words in ((SERVER, "has the address"), ("10.77.0.50", "job_addresses")):
        line = f"{AS_USER} clusterctl run --addr {address}/24 -- true"
        result = subprocess.run(line.split(), capture_output=True, text=True, check=False)
        assert result.returncode != 0 and words in result.stderr, result.stderr


@case
def no_packet_is_lost() -> None:
    """Nothing repeats a datagram, so each one has to be forwarded, or replayed after a refusal."""
    server("""
u = socket.socket(AF_INET6, SOCK_DGRAM); u.bind(('', 7009))
u.setsockopt(SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
numbers = in_thread(lambda: sorted(map(int, iter(lambda: u.recv(9), b''))))
""")
    client("""
u, is_over = socket.socket(AF_INET6, SOCK_DGRAM), False
def send():
    count = 0
    while not is_over:
        u.sendto(b'%d' % count, ((SERVER6, '::ffff:' + SERVER)[count % 2], 7009))
        count += 1
        time.sleep(0.02)
    u.sendto(b'', (SERVER6, 7009))
    return count
count = in_thread(send)
""")
    # SO_MAX_PACING_RATE leaves data that the target tries to send behind its closed gate.
    pair()
    server("s.setsockopt(SOL_SOCKET, 47, 5000)")
    client("received = in_thread(read_all, c)")
    server("sending = in_thread(s.sendall, DATA)")
    server.move("node2")
    out_of_order = "struct.unpack_from('I', c.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 228), 224)"
    server("s.setsockopt(SOL_SOCKET, 47, 500000)")
    server("sending(); s.close()")
    client(f"received() == DATA, {out_of_order}", (True, (0,)))
    server.move("node1")
    server("a, b = socket.socketpair(); t = listen(7009)")
    server("socket.send_fds(a, [b'.'], [t.fileno()]); t.close()")
    assert_refused(server, server.ask("os.getpid()"), "still in a message")
    client("is_over = True")
    count, numbers = client.ask("count()"), server.ask("numbers()")
    missing = set(range(count)) - set(numbers)
    assert numbers == list(range(count)), f"got {len(numbers)} of {count}, without {missing}"
    server("for it in (a, b, u): it.close()")


@case
def a_checkpoint_leaves_datagrams_readable() -> None:
    """The kernel verifies the checksum of a fragmented datagram only when it is read."""
    host, file = "10.77.0.103", "/home/user/datagram.ckpt"
    source = shlex.quote("""
import socket
u = socket.socket(type=socket.SOCK_DGRAM); u.bind(('', 7000))
s = socket.create_server(('', 7000)).accept()[0]
s.recv(1)
s.sendall(u.recv(9999, socket.MSG_DONTWAIT))
""")
    control = f"cd / && {AS_USER} clusterctl"
    job = int(sh(f"{control} run -d --portable --addr {host}/24 -- python3 -Sc {source}"))
    eventually("the listener", lambda: client.ask(f"c = connect({host!r}, 7000)") is None)
    client(f"socket.socket(type=SOCK_DGRAM).sendto(DATA[:9000], ({host!r}, 7000))", 9000)
    sh(f"{control} checkpoint {job} --to {file} && rm {file}")
    client("c.sendall(b'.'), read_all(c) == DATA[:9000], c.close()", (None, True, None))
    sh(f"{control} job wait {job}")


@case
def a_queue_with_syn_cookies_stays() -> None:
    other = start("10.77.0.104", "fd77::104")
    other("listener = listen(7000)")
    sh(f"nsenter -n -t $(pgrep -f '^python3.*{other.mark}') sysctl -q net.ipv4.tcp_syncookies=2")
    client("c = connect('10.77.0.104', 7000)")
    assert_refused(other, other.ask("os.getpid()"), "the target cannot restore")
    other.end()


@case
def a_busy_server_moves() -> None:
    """It has connections in each state before `accept`, and unread datagrams."""
    server("""
late = [listen(7006), listen(7011)]
for it in late: it.setsockopt(IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 600)
shared = [socket.create_server(('', 7010), reuse_port=True) for _ in range(2)]
u = socket.socket(AF_INET6, SOCK_DGRAM); u.bind(('', 7010))
# IP_PKTINFO, IP_RECVTTL, IPV6_RECVPKTINFO, IPV6_RECVHOPLIMIT and SO_TIMESTAMP
for key in ((0, 8), (0, 12), (41, 49), (41, 51), (SOL_SOCKET, 29)): u.setsockopt(*key, 1)
u.setsockopt(SOL_SOCKET, 42, 0)  # SO_PEEK_OFF
def datagrams(flags):
    return [(crc32(data), *rest) for data, *rest in (u.recvmsg(9999, 999, flags) for _ in range(4))]
def queued():
    listeners = listener, *late, *shared
    return [it.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 32)[24:] for it in listeners]
""")
    client("""
idle, full, closed, reset = (connect(host, 7000) for host in (SERVER, SERVER6) * 2)
closed.sendall(b'last'); closed.shutdown(SHUT_WR)
reset.setsockopt(SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0)); reset.close()
deferred = [connect(SERVER, 7006), connect(SERVER6, 7011)]
spread = [connect(SERVER, 7010) for _ in range(12)]
u = socket.socket(AF_INET6, SOCK_DGRAM)
for host in (SERVER6, '::ffff:' + SERVER):
    for size in (1, 9000): u.sendto(DATA[:size], (host, 7010))
""")
    sent = client.ask("fill(full)")
    server("inside = connect('127.0.0.1', 7000); inside.sendall(b'inside'); inside.close()")
    before = server.ask("queued(), datagrams(socket.MSG_PEEK)")
    server.move("node3")
    server.move("node2")
    server("queued(), datagrams(0)", before)
    server("idle, full, closed, reset, inside = (listener.accept()[0] for _ in range(5))")
    server("read_all(closed), read_all(inside)", (b"last", b"inside"))
    server("reset.recv(1)", "ECONNRESET")
    client("full.close()")
    server(f"read_all(full) == DATA[:{sent}]", True)
    client("for it in deferred: it.sendall(b'now')")
    server("deferred = [it.accept()[0] for it in late]")
    server("[it.recv(9) for it in deferred]", [b"now"] * 2)
    server("for it in (idle, closed, *deferred): it.sendall(DATA[:9000]); it.close()")
    client("[read_all(it) == DATA[:9000] for it in (idle, closed, *deferred)]", [True] * 4)
    server("for it in (full, reset, inside, *late, u, *shared): it.close()")
    server.move("node1")


@case
def only_the_node_with_the_address_answers() -> None:
    server.move("node2")
    job = process(server.mark)["id"].split(".")[0]
    attempt = f"bash -c 'echo >/dev/tcp/{CLIENT}/7005' 2>&1; :"
    line = f"cd / && {AS_USER} clusterctl job exec {job} -- {attempt}"
    client("other = socket.create_server(('', 7005))")
    said = sh(line)
    assert "refused" in said, said
    client("select.select([other], [], [], 0)[0], other.close()", ([], None))
    pair()
    server("s.close()")
    server.move("node1")


server, client = start(SERVER, SERVER6), start(CLIENT, CLIENT6)
server("listener = listen(7000)")
names = sys.argv[1:] or list(CASES)
if names[0] == "--except":
    names = [it for it in CASES if it not in names]
for name in names:
    print(name, file=sys.stderr, flush=True)
    CASES[name]()
server.end()
client.end()
