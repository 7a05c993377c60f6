"""Cases for sockets that a process takes along, or creates away from home. Usage as for
files/cases.py."""
import os
import sys

from runner import case, main
from stage import DEFAULT_RUN, IS_DEBUG, Actor, Stage, eventually, process, sh

HELPERS = """
import select, threading, time
from socket import *
from select import EPOLLET, EPOLLIN
DATA = bytes(range(251)) * 1200
def listener(address=('127.0.0.1', 0), family=AF_INET):
    server = socket(family)
    server.bind(address)
    server.listen(1)
    return server
def connected(address, family=AF_INET):
    client = socket(family)
    client.connect(address)
    return client
def is_proxy(end):
    return b'holon-holder' in get(f'/proc/self/fdinfo/{end.fileno()}')
def in_thread(function, *arguments):
    results = []
    thread = threading.Thread(target=lambda: results.append(function(*arguments)), daemon=True)
    thread.start()
    return lambda: thread.join() or results[0]
def seconds(value):
    return struct.pack('qq', int(value), int(value % 1 * 10**6))
def claiming(*ids):
    return [(SOL_SOCKET, SCM_CREDENTIALS, struct.pack('3i', *ids))]
def sender(end):
    return struct.unpack('3i', end.recvmsg(1, 99)[1][0][2])
def close_sockets():
    for value in list(globals().values()):
        if isinstance(value, (socket, select.epoll)):
            value.close()
"""


def unbalanced(node: str) -> Actor:
    """An actor that stays on the node for calls that would take a default job home."""
    actor = Actor("clusterctl run --no-balance -- python3")
    actor("from _socket import *")
    actor.move(node)
    return actor


def begin(s: Stage) -> None:
    for actor in (s.home, s.far):
        actor("close_sockets() if 'DATA' in globals() else None")
        actor(HELPERS)


def connect(s: Stage) -> None:
    """Gives both actors an end `tcp` of a connection that the far one has accepted."""
    begin(s)
    s.far("server = listener()")
    s.home(f"tcp = connected({s.far.ask('server.getsockname()')})")
    s.far("tcp, peer = server.accept()")
    s.far("peer, tcp.getpeername()", (s.home.ask("tcp.getsockname()"),) * 2)


@case
def connection_and_listener_survive_moves(s: Stage) -> None:
    connect(s)
    s.far("is_proxy(tcp), stat.S_ISSOCK(os.fstat(tcp.fileno()).st_mode)", (s.is_spread, True))
    s.far("tcp.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1); inode = os.fstat(tcp.fileno()).st_ino")
    s.far("received = in_thread(tcp.recv, 9); accepted = in_thread(server.accept)")
    s.tour("node3", "node1", "node2")
    s.home("tcp.send(b'hello')", 5)
    s.far("received()", b"hello")
    s.home(f"second = connected({s.far.ask('server.getsockname()')})")
    s.far("second = accepted()[0]; second.setblocking(False)")
    s.tour("node1")
    s.far("second.recv(1)", "EAGAIN")
    s.tour("node2")
    s.far("tcp.getsockopt(IPPROTO_TCP, TCP_NODELAY), os.fstat(tcp.fileno()).st_ino == inode",
          (1, True))
    s.far("[server.getsockopt(SOL_SOCKET, it) for it in (SO_DOMAIN, SO_TYPE, SO_ACCEPTCONN)]",
          [2, 1, 1])
    s.far("tcp.getsockopt(IPPROTO_TCP, TCP_INFO, 200)[0]", 1)
    s.far("tcp.shutdown(SHUT_WR); second.close()")
    s.home("tcp.recv(1), second.recv(1)", (b"", b""))


def connect_unix(s: Stage) -> None:
    """Gives both actors an end `unix` of a connection, in addition to their other sockets."""
    s.home("server = listener('sock', AF_UNIX)")
    s.far("unix = connected('sock', AF_UNIX)")
    s.home("unix, _ = server.accept()")


@case
def multipath_listener_accepts_plain_tcp(s: Stage) -> None:
    begin(s)
    s.far("server = socket(proto=IPPROTO_MPTCP); server.bind(('127.0.0.1', 0)); server.listen()")
    s.home(f"tcp = connected({s.far.ask('server.getsockname()')})")
    s.far("tcp, _ = server.accept()")
    s.far("is_proxy(tcp), len(select.select([tcp], [], [], 0)[0])", (s.is_spread, 0))
    s.far("tcp.setsockopt(SOL_SOCKET, SO_RCVLOWAT, 2)")
    s.home("tcp.send(b'data')", 4)
    s.tour("node1")
    s.far("source, sink = os.pipe()")
    s.far("os.splice(tcp.fileno(), sink, 9), os.read(source, 9)", (4, b"data"))
    s.far("os.close(source); os.close(sink)")
    s.tour("node2")


@case
def mode_and_owner_reach_the_socket(s: Stage) -> None:
    begin(s)
    group = s.far.ask("min(set(os.getgroups()) - {os.getgid()})")
    s.far("now, later, (left, right) = socket(AF_UNIX), socket(AF_UNIX), socketpair()")
    s.far("for end in (now, later): os.fchmod(end.fileno(), 0o600)")
    s.far("now.bind('now') or oct(os.stat('now').st_mode)", "0o140600")
    s.far("os.fchown(later.fileno(), 0, -1)", "EPERM")
    s.far(f"os.fchown(later.fileno(), -1, {group}); os.fchmod(left.fileno(), 0o600)")
    s.tour("node1")
    s.far("later.bind('later') or oct(os.stat('later').st_mode)", "0o140600")
    s.tour("node2")
    s.far("[oct(os.fstat(it.fileno()).st_mode) for it in (later, left)]", ["0o140600"] * 2)
    s.far("os.fstat(later.fileno()).st_gid", group)


@case
def paths_through_own_descriptors(s: Stage) -> None:
    begin(s)
    s.far("deep = 'd' * 200; os.mkdir(deep); at = os.open(deep, os.O_PATH)")
    s.far("name = f'/proc/self/fd/{at}/s'; server = listener(name, AF_UNIX); server.listen(9)")
    s.far("is_proxy(server), server.getsockname() == name, os.listdir(deep)",
          (s.is_spread, True, ["s"]))
    s.far("os.symlink(name, 'link'); itself = os.open(name, os.O_PATH)")
    for path in ("name", "'link'", "f'/dev/fd/{itself}'", "'/proc/self/cwd/link'"):
        s.far(f"connected({path}, AF_UNIX).getpeername() == name", True)
    s.far("gram = socket(AF_UNIX, SOCK_DGRAM); gram.bind(name + '2')")
    s.far("gram.sendto(b'.', name + '2'), gram.recvfrom(1)[1] == name + '2'", (1, True))
    s.far("listener(name, AF_UNIX)", "EADDRINUSE")
    s.far("connected(name + '3', AF_UNIX)", "ENOENT")
    s.far("connected(f'/dev/fd/{gram.fileno()}', AF_UNIX)", "ECONNREFUSED")
    s.far("os.symlink('loop', 'loop') or connected('loop', AF_UNIX)", "ELOOP")
    s.far("os.close(at); os.close(itself)")


@case
def messages_name_their_sender(s: Stage) -> None:
    begin(s)
    s.far("server = listener('sock', AF_UNIX); a = connected('sock', AF_UNIX)")
    s.far("a.send(b'.'); b, _ = server.accept()")
    s.far("a.sendmsg([DATA[:60000]], claiming(os.getpid(), 1000, 1000))", 60000)
    s.far("b.setsockopt(SOL_SOCKET, SO_PASSCRED, 1); a.send(b'.')")
    ids = (s.far.ask("os.getpid()"), 1000, 1000)
    s.far("struct.unpack('3i', a.getsockopt(SOL_SOCKET, SO_PEERCRED, 12))", ids)
    s.far("sender(b), sender(b), len(b.recv(59998)), sender(b), sender(b)",
          (ids, ids, 59998, ids, ids))
    for wrong in ("os.getpid(), 0, 1000", "os.getpid(), 1000, 0", "1, 1000, 1000"):
        s.far(f"a.sendmsg([b'.'], claiming({wrong}))", "EPERM")
    if not s.is_spread:
        return
    # This pair stays on a node that is not the home.
    actor = unbalanced("node2")
    actor(HELPERS + "a, b = socketpair(); b.setsockopt(SOL_SOCKET, SO_PASSCRED, 1)")
    actor.move("node1")
    actor("is_proxy(a), a.send(b'.'), sender(b)[1:]", (True, 1, ids[1:]))
    actor.end()


@case
def proxy_works_outside_its_job(s: Stage) -> None:
    begin(s)
    s.home("server = listener('sock', AF_UNIX)")
    far = unbalanced("node2") if s.is_spread else s.far
    far(HELPERS + f"unix = connected('{s.dir}/sock', AF_UNIX)")
    s.home("unix, _ = server.accept()")
    far("a, b = socketpair(type=SOCK_DGRAM); c, d = socketpair()")
    far("send_fds(unix, [b'.'], [b.fileno()]), send_fds(a, [b'abc'], [d.fileno()])", (1, 3))
    s.home("b = socket(AF_UNIX, SOCK_DGRAM, 0, *recv_fds(unix, 1, 1)[1])")
    s.home("is_proxy(b), b.getsockopt(SOL_SOCKET, SO_TYPE), fcntl.ioctl(b, 0x541B, bytes(4))[0]",
           (s.is_spread, 2, 3))
    s.home("d = socket(fileno=recv_fds(b, 9, 1)[1][0])")
    s.home("d.getsockopt(SOL_SOCKET, SO_TYPE), b.send(b'back')", (1, 4))
    far("a.recv(9)", b"back")
    s.home("b.sendto(b'.', 'missing')", "EACCES" if s.is_spread else "ENOENT")
    if not s.is_spread:
        return
    actor = far
    actor("unix = socket(AF_UNIX)")
    actor("""if not (child := os.fork()):
 os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWPID)
 os._exit(os.wait()[1] >> 8 if os.fork() else perform('unix.getsockopt(1, SO_TYPE)') == 1)""")
    actor("os.waitpid(child, 0)[1] >> 8", 1)
    actor.end()


@case
def splices_neither_cork_nor_block(s: Stage) -> None:
    begin(s)
    s.home("udp = socket(type=SOCK_DGRAM); udp.bind(('127.0.0.1', 0)); put('data', b'file')")
    s.far(f"udp = socket(type=SOCK_DGRAM); udp.connect({s.home.ask('udp.getsockname()')})")
    s.far("with open('data') as file: os.sendfile(udp.fileno(), file.fileno(), 0, 999)")
    s.far("udp.send(b'next')", 4)
    s.home("udp.recv(99)", b"file")
    connect_unix(s)
    s.far("source, sink = os.pipe()")
    splice = "os.splice(unix.fileno(), sink, 9, flags=os.SPLICE_F_NONBLOCK)"
    s.far(splice, "EAGAIN")
    s.home("unix.send(b'data')", 4)
    eventually("the data", lambda: s.far.ask(splice) == 4)
    s.far("os.close(source); os.close(sink)")


@case
def sends_that_need_the_home(s: Stage) -> None:
    connect(s)
    connect_unix(s)
    s.home("put('data', b'mapped')", 6)
    s.far("with open('data') as file: send_fds(unix, [b'.'], [file.fileno()])")
    s.home("got, = recv_fds(unix, 1, 1)[1]")
    s.home("mapped(got) == crc32(b'mapped'), os.close(got)", (True, None))
    so_zerocopy, msg_zerocopy = 60, 0x4000000
    s.far(f"tcp.setsockopt(SOL_SOCKET, {so_zerocopy}, 1)")
    s.comes_back(s.far)
    s.far(f"tcp.send(b'.', {msg_zerocopy})", 1)
    s.comes_back(s.far)


@case
def long_peeks(s: Stage) -> None:
    connect(s)
    connect_unix(s)
    s.home("tcp.sendall(DATA[:50000]); unix.sendall(DATA[:120000])")
    s.far("tcp.recv(50000, MSG_PEEK | MSG_WAITALL) == DATA[:50000]", True)
    s.far("peeked = in_thread(tcp.recv, 60000, MSG_PEEK | MSG_WAITALL)")
    s.home("tcp.sendall(DATA[50000:60000]); tcp.close()")
    s.far("peeked() == tcp.recv(99999, MSG_PEEK | MSG_WAITALL) == tcp.recv(99999) == DATA[:60000]",
          True)
    # A Unix socket does not wait for the rest of a peek.
    s.far("unix.recv(len(DATA), MSG_PEEK | MSG_WAITALL) == DATA[:120000]", True)
    peek_offset = 42
    s.far(f"unix.setsockopt(SOL_SOCKET, {peek_offset}, 5)")
    s.far("unix.recv(99999, MSG_PEEK) + unix.recv(99999, MSG_PEEK) == DATA[5:120000]", True)


@case
def low_water_mark(s: Stage) -> None:
    connect(s)
    connect_unix(s)
    for end in ("tcp", "unix"):
        s.home(f"{end}.send(b'abc')", 3)
        s.far(f"end = {end}")
        s.far("select.select([end], [], []); end.setsockopt(SOL_SOCKET, SO_RCVLOWAT, 5)")
        s.far("end.recv(2)", b"ab")
        s.far("received = in_thread(end.recv, 99)")
        eventually("the read", lambda: s.far.ask("fcntl.ioctl(end, 0x541B, bytes(4))") == bytes(4))
        s.home(f"{end}.send(b'defgh')", 5)
        s.far("received()", b"cdefgh")


@case
def invalid_options_fail_as_at_home(s: Stage) -> None:
    begin(s)
    errors = """[getattr(libc, call)(end.fileno(), level, 250, *rest) and ctypes.get_errno()
        for libc in [c_library()] for end in map(socket, (AF_UNIX, AF_INET, AF_INET6))
        for level in (0, SOL_SOCKET, SOL_TCP, 999) for call, *rest in (
            ('getsockopt', None, None), ('getsockopt', None, ctypes.byref(ctypes.c_int(-1))),
            ('getsockopt', None, ctypes.byref(ctypes.c_int(4))), ('setsockopt', bytes(4), 4))]"""
    s.far(errors, s.home.ask(errors))
    s.comes_back(s.far)
    if s.is_spread:
        actor = unbalanced("node2")
        actor(errors, s.home.ask(errors))
        actor.end()


@case
def many_connections(s: Stage) -> None:
    # On a busy host, a move with 900 connections times out on the debug kernel.
    count, late = (200, 180) if IS_DEBUG else (900, 800)
    begin(s)
    s.home(f"server = listener(); server.listen({count})")
    s.far(f"ends = [connected({s.home.ask('server.getsockname()')}) for _ in range({count})]")
    s.home(f"ends = [server.accept()[0] for _ in range({count})]")
    s.far("polled = select.epoll(); index = {end.fileno(): at for at, end in enumerate(ends)}")
    s.far("for end in ends: polled.register(end, EPOLLIN)")
    ready = "sorted(index[fd] for fd, _ in polled.poll(0))"
    s.home(f"ends[7].send(b'7'), ends[{late}].send(b'{late}')", (1, 3))
    eventually("the data", lambda: s.far.ask(ready) == [7, late])
    for node in ("node3", "node1", "node2"):
        s.tour(node)
        s.far(ready, [7, late])
    # What the restore has learned about a socket must not outlast the data.
    s.far(f"ends[7].recv(9), ends[{late}].recv(9)", (b"7", b"%d" % late))
    s.far(ready, [])
    s.home("{end.send(bytes([index % 251])) for index, end in enumerate(ends)}", {1})
    eventually("an event for each", lambda: s.far.ask(ready) == list(range(count)))
    s.far(f"b''.join(end.recv(9) for end in ends) == DATA[:{count}]", True)
    for actor in (s.far, s.home):
        actor("for end in ends: end.close()")


@case
def long_transfers(s: Stage) -> None:
    connect(s)
    s.home("sent = in_thread(tcp.sendall, DATA)")
    s.far("tcp.recv(1000, MSG_PEEK | MSG_WAITALL) == DATA[:1000]", True)
    s.far("tcp.recv(len(DATA), MSG_WAITALL) == DATA", True)
    s.home("sent() or put('data', DATA) == len(DATA)", True)
    s.home("received = in_thread(tcp.recv, 2 * len(DATA), MSG_WAITALL)")
    s.far("tcp.send(DATA) == tcp.sendfile(open('data', 'rb')) == len(DATA)", True)
    s.home("received() == 2 * DATA", True)
    # A short read must mean that the socket is empty.
    s.home("tcp.sendall(DATA[:60000])")
    queued = "struct.unpack('i', fcntl.ioctl(tcp, 0x541B, bytes(4)))[0]"
    eventually("all data", lambda: s.far.ask(queued) == 60000)
    s.far("len(tcp.recv(1 << 20))", 60000)


@case
def errors_and_timeouts(s: Stage) -> None:
    connect(s)
    s.far("tcp.setsockopt(SOL_SOCKET, SO_RCVTIMEO, seconds(0.2))")
    s.far("tcp.recv(1)", "EAGAIN")
    s.far("tcp.setsockopt(SOL_SOCKET, SO_RCVTIMEO, seconds(0))")
    s.far("signal.setitimer(signal.ITIMER_REAL, 0.5) and tcp.recv(1)", "EINTR")
    s.home("tcp.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack('ii', 1, 0)); tcp.close()")
    s.far("tcp.recv(1)", "ECONNRESET")
    s.far("pipes = []; _ = signal.signal(signal.SIGPIPE, lambda *_: pipes.append(1))")
    s.far("tcp.send(b'.', MSG_NOSIGNAL)", "EPIPE")
    s.far("tcp.send(b'.')", "EPIPE")
    s.far("pipes", [1])
    s.far("listener(('127.0.0.1', 80))", "EACCES")
    s.far("socket(AF_INET, SOCK_RAW, IPPROTO_ICMP)", "EPERM")
    s.far("server.close(); server = listener(); address = server.getsockname()")
    s.far("listener(address)", "EADDRINUSE")
    s.far("for _ in range(20): server.close(); server = listener(address)")
    s.far("server.close() or connected(address)", "ECONNREFUSED")
    s.far("client = socket(); client.setblocking(False)")
    s.far("errno.errorcode[client.connect_ex(address)]", "EINPROGRESS")
    s.far("len(select.select([], [client], [])[1])", 1)
    s.far("errno.errorcode[client.getsockopt(SOL_SOCKET, SO_ERROR)]", "ECONNREFUSED")


@case
def long_transfers_end_at_a_reset(s: Stage) -> None:
    reset = "tcp.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack('ii', 1, 0)); tcp.close()"
    connect(s)
    s.home("tcp.send(b'part')", 4)
    s.far("len(select.select([tcp], [], [])[0])", 1)
    s.far("received = in_thread(tcp.recv, 9, MSG_WAITALL)")
    eventually("it to be read", lambda: s.far.ask("select.select([tcp], [], [], 0)[0] == []"))
    s.home(reset)
    s.far("received()", b"part")
    s.far("tcp.recv(1)", "ECONNRESET")
    connect(s)
    s.far("tcp.setsockopt(SOL_SOCKET, SO_SNDBUF, 9999); sent = in_thread(tcp.send, 99 * DATA)")
    eventually("it to block", lambda: s.far.ask("select.select([], [tcp], [], 1)[1] == []"))
    s.home(reset)
    s.far("0 < sent() < 99 * len(DATA)", True)
    s.far("tcp.send(b'.')", "ECONNRESET")


@case
def shutdown_ends_waits(s: Stage) -> None:
    begin(s)
    s.far("udp = socket(type=SOCK_DGRAM); udp.connect(('127.0.0.1', 9))")
    s.far("server = listener('sock', AF_UNIX)")
    s.far("waits = [in_thread(perform, it) for it in ('udp.recv(1)', 'server.accept()')]")
    s.far("udp.shutdown(SHUT_RDWR); server.shutdown(SHUT_RDWR)")
    s.far("[wait() for wait in waits]", [b"", "EINVAL"])


@case
def no_edge_is_lost(s: Stage) -> None:
    connect(s)
    s.far("ep = select.epoll(); tcp.setblocking(False); ep.register(tcp, EPOLLIN | EPOLLET)")
    s.far("""def echo():
 while ep.poll() and (data := tcp.recv(99) if select.select([tcp], [], [], 0)[0] else None) != b'':
  data and tcp.send(data)""")
    # The signals interrupt the proxy's own requests.
    s.far("_ = signal.signal(signal.SIGALRM, lambda *_: None)")
    s.far.begin("_ = signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02), echo(), signal.alarm(0)")
    s.home("all(tcp.send(b'.') and tcp.recv(1) for _ in range(100))", True)
    s.home("tcp.close()")
    s.far.gave()
    s.far("_ = signal.signal(signal.SIGALRM, interrupt)")


@case
def reader_and_writer_poll_at_once(s: Stage) -> None:
    connect(s)
    s.far("tcp.setsockopt(SOL_SOCKET, SO_SNDBUF, 9999); tcp.setblocking(False); sent = 0")
    s.far("while select.select([], [tcp], [], 0.5)[1]: sent += tcp.send(DATA)")
    s.far("writable = in_thread(select.select, [], [tcp], [])")
    s.far("readable = in_thread(select.select, [tcp], [], [])")
    s.home("tcp.send(b'.')", 1)
    s.far("len(readable()[0])", 1)
    s.home(f"_ = tcp.recv({s.far.ask('sent')}, MSG_WAITALL)")
    s.far("len(writable()[1])", 1)


@case
def datagrams(s: Stage) -> None:
    begin(s)
    for actor in (s.home, s.far):
        actor("udp = socket(AF_INET6, SOCK_DGRAM); udp.bind(('::1', 0))")
    home, far = (actor.ask("udp.getsockname()") for actor in (s.home, s.far))
    s.far("udp.setsockopt(IPPROTO_IPV6, IPV6_RECVPKTINFO, 1)")
    s.home(f"[udp.sendto(it, {far}) for it in (b'', b'truncated', DATA[:60000])]", [0, 9, 60000])
    s.tour("node3", "node2")
    s.far("udp.recvfrom(9)", (b"", home))
    s.far("data, control, flags, _ = udp.recvmsg(5, 99)")
    s.far("data, control[0][2][:16], flags == MSG_TRUNC", (b"trunc", bytes(15) + b"\1", True))
    s.far("len(udp.recv(65536))", 60000)
    s.comes_back(s.far)
    s.far(f"udp.sendmsg([b'a', b'b'], control, 0, {home})", 2)
    s.home("udp.recvfrom(9)", (b"ab", far))
    peek_offset = 42
    s.far(f"udp.setsockopt(SOL_SOCKET, {peek_offset}, 0)")
    s.home(f"[udp.sendto(it, {far}) for it in (b'one', b'two')]", [3, 3])
    s.far("[udp.recv(65536, it) for it in (MSG_PEEK, MSG_PEEK, 0, 0)]", [b"one", b"two"] * 2)
    s.comes_back(s.far)


@case
def interrupted_batch_leaves_no_error(s: Stage) -> None:
    # The kernel may leave ERESTARTSYS in a real socket too.
    if not s.is_spread:
        return
    begin(s)
    s.far("udp = socket(type=SOCK_DGRAM); udp.bind(('127.0.0.1', 0)); libc = c_library()")
    s.far("batch = lambda count: libc.recvmmsg(udp.fileno(), (ctypes.c_long * 16)(), count, 0, 0)")
    s.far("_ = signal.signal(signal.SIGALRM, lambda *_: None)")
    send = "udp.sendto(b'.', udp.getsockname())"
    s.far(f"{send}, signal.alarm(1), batch(2), {send}, batch(1)", (1, 0, 1, 1, 1))
    s.far("_ = signal.signal(signal.SIGALRM, interrupt)")


@case
def network_is_the_homes(s: Stage) -> None:
    begin(s)
    address = "fcntl.ioctl(socket(), 0x8915, b'eth1'.ljust(40, b'\\0'))[20:24]"
    s.far(address, bytes([10, 77, 0, 1]))
    listing = "os.popen('ip -br address; hostname -I').read()"
    s.far(listing, s.home.ask(listing))
    s.far("names = (ctypes := __import__('ctypes')).create_string_buffer(400)")
    s.far("_ = fcntl.ioctl(socket(), 0x8912, struct.pack('iP', 400, ctypes.addressof(names)))")
    s.far("bytes([10, 77, 0, 1]) in names.raw", True)
    s.far(f"run('logger', '--socket-errors=on', {s.dir!r})", 0)
    eventually("the message", lambda: s.dir in sh("journalctl -q -n 9 _UID=1000"))


@case
def unix_paths_and_descriptors(s: Stage) -> None:
    begin(s)
    s.far("old = os.umask(0o77); server = listener('sock', AF_UNIX); _ = os.umask(old)")
    s.far("oct(os.stat('sock').st_mode), os.stat('sock').st_uid", ("0o140700", 1000))
    s.far("connected('/run/systemd/private', AF_UNIX)", "EACCES")
    s.home("unix = connected('sock', AF_UNIX)")
    s.far("unix, _ = server.accept()")
    for actor in (s.home, s.far):
        actor("struct.unpack('3i', unix.getsockopt(SOL_SOCKET, SO_PEERCRED, 12))[1:]", (1000, 1000))
        actor("source, sink = os.pipe()")
    for sender, receiver in ((s.far, s.home), (s.home, s.far)):
        sender("send_fds(unix, [b'pipe'], [sink]), os.close(sink)", (4, None))
        receiver("data, (got,), flags, _ = recv_fds(unix, 9, 2)")
        receiver("data, flags, os.write(got, b'through'), os.close(got)", (b"pipe", 0, 7, None))
        sender("os.read(source, 9), os.read(source, 9), os.close(source)", (b"through", b"", None))
    s.comes_back(s.far)
    s.far("udp = socket(type=SOCK_DGRAM | SOCK_NONBLOCK)")
    s.far("_ = send_fds(unix, [b'.'], [udp.fileno()])")
    s.home("got, = recv_fds(unix, 1, 1)[1]")
    s.home("os.get_blocking(got), os.close(got)", (False, None))
    # An O_PATH descriptor has no driver that a proxy could call.
    s.home("os.mkfifo('fifo'); name = os.open('fifo', os.O_PATH)")
    s.home("send_fds(unix, [b'.'], [name]), os.close(name)", (1, None))
    s.far("_, got, flags, _ = recv_fds(unix, 1, 1); _ = list(map(os.close, got))")
    s.far("len(got), flags == MSG_CTRUNC", (1, False))
    s.comes_back(s.far)
    s.home("send_fds(unix, [b'.'], [0] * 200)", 1)
    s.far("len(list(map(os.close, recv_fds(unix, 1, 200)[1])))", 200)
    s.comes_back(s.far)


@case
def sockets_in_flight_end_with_their_job(s: Stage) -> None:
    """Each of two sockets on different nodes is queued in the other."""
    if not s.is_spread:
        return
    served = "cat /proc/sys/holon/files/served"
    begin(s)
    before, other = int(sh(served)), unbalanced("node2")
    other(HELPERS + "os.chdir('/')")
    other("server = listener(b'\\0cycle', AF_UNIX); a = connected(b'\\0cycle', AF_UNIX)")
    other("b, (c, d) = server.accept()[0], socketpair()")
    other("send_fds(a, [b'.'], [d.fileno()]), send_fds(c, [b'.'], [b.fileno()])", (1, 1))
    other.end()
    eventually("the sockets to be closed", lambda: int(sh(served)) <= before)


PAIRS = """
stream, packets, grams = (socketpair(AF_UNIX, it) for it in (SOCK_STREAM, SOCK_SEQPACKET,
                                                             SOCK_DGRAM))
stream[0].sendall(DATA[:100000])
stream[1].recv(10)
stream[1].send(b'back')
stream[1].shutdown(SHUT_WR)
stream[0].setsockopt(SOL_SOCKET, SO_SNDBUF, 9000)
stream[0].setsockopt(SOL_SOCKET, SO_RCVTIMEO, seconds(7))
for message in (b'one', b'', b'three'):
    packets[0].send(message)
    grams[1].send(message)
packets[1].setblocking(False)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
fcntl.fcntl(packets[0], fcntl.F_SETOWN, os.getpid())
fcntl.fcntl(packets[0], fcntl.F_SETFL, os.O_ASYNC)
parent, other = socketpair()
if not (child := os.fork()):
    os._exit(other.recv(1)[0])
other.close()
carrier = socketpair()
send_fds(carrier[0], [b'.'], [1])
def settings():
    return [(end.getsockopt(SOL_SOCKET, it, 16), fcntl.fcntl(end, fcntl.F_GETFL) & ~0o100000)
            for end in stream + packets + grams for it in (SO_SNDBUF, SO_RCVTIMEO, SO_PEERCRED)]
before = settings()
"""


@case
def pairs_move_with_the_tree(s: Stage) -> None:
    begin(s)
    s.far(PAIRS)
    s.tour("node1", "node3", "node2", "node3")
    s.far("any(map(is_proxy, stream + packets + grams + (parent,)))", False)
    s.far("settings() == before or (settings(), before)", True)
    s.far("stream[1].recv(1 << 20) == DATA[10:100000]", True)
    s.far("stream[0].recv(9), stream[0].recv(9)", (b"back", b""))
    s.far("[end.recv(9) for end in (packets[1], grams[0]) for _ in range(3)]",
          [b"one", b"", b"three"] * 2)
    s.far("packets[1].recv(9)", "EAGAIN")
    s.far("packets[1].send(b'.'), signal.sigwait([signal.SIGIO]) == signal.SIGIO", (1, True))
    s.far("parent.send(b'\\7'), os.waitpid(child, 0)[1] >> 8", (1, 7))
    s.far("is_proxy(carrier[1]), os.close(*recv_fds(carrier[1], 1, 1)[1])", (False, None))
    s.far("fcntl.fcntl(packets[0], fcntl.F_SETFL, 0)", 0)
    s.far("for end in stream + packets + grams + carrier: end.close()")
    s.tour("node2")


@case
def pairs_never_stay_behind(s: Stage) -> None:
    """They are created away from home, and the return is one that a call needs."""
    begin(s)
    for actor in (s.home, s.far):
        actor(f"sys.path.append({os.path.dirname(os.path.abspath(__file__))!r})")
        actor("import pair_states")
    expected = s.home.ask("pair_states.observe(pair_states.begin())")
    assert isinstance(expected, list), expected
    s.far("states = pair_states.begin(); open_fds = os.listdir('/proc/self/fd')")
    assert not s.is_spread or process(s.far.mark)["node"] == "node2", "it has gone home"
    s.tour("node3")
    s.far("os.close(os.memfd_create('home'))")
    s.comes_back(s.far)
    s.far("os.listdir('/proc/self/fd') == open_fds", True)
    seen = s.far.ask("pair_states.observe(states)")
    assert seen == expected, f"{seen}, not {expected}"
    s.far("next(queue := pair_states.long_queue())")
    s.tour("node3", "node2")
    s.far("is_proxy(next(queue)), queue.close()", (False, None))
    s.far("next(traffic := pair_states.traffic())")
    s.tour("node3", "node1", "node2")
    s.far("next(traffic)", ([0, 0], [1]))


@case
def pairs_that_cannot_move_are_at_home(s: Stage) -> None:
    begin(s)
    for change in ("b.setsockopt(SOL_SOCKET, SO_PASSCRED, 1)",
                   "fcntl.fcntl(b, 15, struct.pack('ii', 0, os.getpid()))",
                   "it = pin(); send_fds(a, [b'.'], [it.fileno()]); it.close()"):
        s.far(f"a, b = socketpair(); {change}")
        s.far("is_proxy(a), is_proxy(b)", (False, False))
        s.comes_back(s.far)
        s.far("is_proxy(a), a.send(b'.'), b.recv(1)", (s.is_spread, 1, b"."))
        s.far("a.close(); b.close()")


@case
def options_with_pointers_are_not_forwarded(s: Stage) -> None:
    if not s.is_spread:
        return
    actor = unbalanced("node2")
    actor("tcp = socket()")
    attach_filter, get_filter, zerocopy_receive = 26, 26, 35
    actor(f"tcp.setsockopt(SOL_SOCKET, {attach_filter}, bytes(16))", "ENOPROTOOPT")
    actor(f"tcp.getsockopt(SOL_SOCKET, {get_filter}, 8)", "ENOPROTOOPT")
    actor(f"tcp.getsockopt(IPPROTO_TCP, {zerocopy_receive}, 64)", "ENOPROTOOPT")
    actor.end()


@case
def drain_names_the_sockets_that_stay(s: Stage) -> None:
    if not s.is_spread:
        return
    actor = unbalanced("node3")
    # A pair with an address stays on the node where it was created.
    actor("a, b = socketpair(); a.bind('')")
    name = f"socket:[{actor.ask('os.fstat(a.fileno()).st_ino')}]"
    actor.move("node1")
    said = sh("clusterctl drain node3 --timeout 20s 2>&1; clusterctl undrain node3")
    assert f"{name} is in use by node1" in said and "safe to power off: no" in said, said
    actor.end()
    s.third.move("node3")


main(sys.argv[1:], pins=True, start=DEFAULT_RUN)
