"""intercepted.py [CASE...]: calls that only the home can answer take their process there, and
similar ones do not."""
import errno
import sys

from stage import Actor, assert_refused, eventually, process, sh

HELPERS = """
import _socket, _thread
libc = c_library()
class Ring:
    def __init__(self, flags):
        params = ctypes.create_string_buffer(struct.pack('3I', 0, 0, flags), 120)
        self.fd = libc.syscall(425, 4, params)
        self.tail, self.array, self.cqes = (
            struct.unpack_from('I', params, at)[0] for at in (44, 64, 100))
        self.rings, self.sqes = (
            mmap.mmap(self.fd, 4096, offset=at, trackfd=False) for at in (0, 1 << 28))
        self.count = 0
        self.entry = self.fd, 3
    def register(self, what, data, count):
        data = ctypes.create_string_buffer(data)
        return libc.syscall(427, self.fd, what, data, count), data.raw[:-1]
    def run(self, opcode, fd=0, off=0, addr=0, optlen=0, optval=0, flags=0):
        slot = self.count
        if self.array:
            slot = 3 - slot
            struct.pack_into('I', self.rings, self.array + 4 * self.count, slot)
        fields = opcode, flags, fd, off, addr, optlen, optval
        struct.pack_into('BB2xiQQ20xIQ', self.sqes, 64 * slot, *fields)
        struct.pack_into('I', self.rings, self.tail, self.count + 1)
        if libc.syscall(426, self.entry[0], 1, self.count + 1, self.entry[1], None, None) < 0:
            raise OSError(ctypes.get_errno(), 'io_uring_enter')
        self.count += 1
        return struct.unpack_from('i', self.rings, self.cqes + 16 * self.count - 8)[0]
    def close(self):
        self.rings.close(), self.sqes.close(), os.close(self.fd)
def io_threads():
    names = (get(f'/proc/self/task/{it}/comm') for it in os.listdir('/proc/self/task'))
    return sorted(name[4:7].decode() for name in names if name.startswith(b'iou-'))
def poller_has_own_rights():
    rights = lambda it: [line for line in open(f'/proc/self/task/{it}/status')
                         if line.startswith(('Uid', 'Gid', 'Groups', 'Cap'))]
    return all(rights(it) == rights(os.getpid()) for it in os.listdir('/proc/self/task'))
def start_other_thread():
    orders, answers = os.pipe(), os.pipe()
    def serve():
        while code := os.read(orders[0], 999).decode():
            os.write(answers[1], ascii(perform(code)).encode())
    _thread.start_new_thread(serve, ())
    return lambda code: os.write(orders[1], code.encode()) and eval(os.read(answers[0], 999))
def route(kind, body):
    sock = _socket.socket(_socket.AF_NETLINK, _socket.SOCK_RAW)
    sock.sendmsg([struct.pack('IHH8x', 16 + len(body), kind, 1), body])
    return struct.unpack_from('H', sock.recv(9999), 4)[0]
def reflink(directory):
    with open(f'{directory}/reflinked', 'w+b') as file:
        fcntl.ioctl(file, fcntl.FICLONE, file.fileno())
"""
SQPOLL, SQ_AFF, SINGLE_ISSUER, DEFER_TASKRUN, NO_SQARRAY = 2, 4, 1 << 12, 1 << 13, 1 << 16
REGISTER_EVENTFD, REGISTER_IOWQ_MAX_WORKERS, REGISTER_RING_FDS = 4, 19, 20
IOSQE_ASYNC = 16
NOP, SOCKET, URING_CMD = 0, 45, 46
RTM_NEWLINK, RTM_GETLINK, RTM_NEWNSID, RTM_GETNSID = 16, 18, 88, 90


def start(flag: str = "--no-balance") -> Actor:
    actor = Actor(f"clusterctl run {flag} -- python3")
    actor(HELPERS)
    return actor


def ends_on(node: str, actor: Actor, code: str, wanted: object = None) -> None:
    actor(code, wanted)
    assert process(actor.mark)["node"] == node, f"{code} did not end on {node}"


def io_uring() -> None:
    actor = start()
    actor("server = _socket.socket(); server.bind(('127.0.0.1', 0)); server.listen()")
    actor.move("node2")
    ends_on("node2", actor, f"(ring := Ring(0)).run({NOP})", 0)
    actor(f"sock = _socket.socket(fileno=ring.run({SOCKET}, _socket.AF_INET, _socket.SOCK_STREAM))")
    ends_on("node1", actor, "sock.bind(server.getsockname())", "EADDRINUSE")
    actor(f"ring.close(); ring = Ring({NO_SQARRAY}); value = ctypes.c_int()")
    actor.move("node2")
    actor("option = _socket.SO_ACCEPTCONN << 32 | _socket.SOL_SOCKET")
    get_option = f"ring.run({URING_CMD}, server.fileno(), 2, option, 4, ctypes.addressof(value))"
    ends_on("node1", actor, f"{get_option}, value.value", (4, 1))
    actor.end()


def polling_thread() -> None:
    """The thread exists only at home, where the request that was to wake it runs exactly once."""
    actor = start("--balance")
    actor("server = _socket.socket(); server.bind(('127.0.0.1', 0)); server.listen()")
    actor(f"(ring := Ring({SQPOLL | SQ_AFF})).run({NOP}, flags={IOSQE_ASYNC})", 0)
    actor("io_threads()", ["sqp", "wrk"])
    actor.move("node2")
    ends_on("node2", actor, "io_threads()", [])
    actor.move("node3")
    actor(f"sock = _socket.socket(fileno=ring.run({SOCKET}, _socket.AF_INET, _socket.SOCK_STREAM))")
    ends_on("node1", actor, "sock.bind(server.getsockname())", "EADDRINUSE")
    actor("struct.unpack_from('4I', ring.rings)", (2, 2, 0, 2))
    actor("io_threads(), poller_has_own_rights()", (["sqp"], True))
    actor("[b'_list:\\t0\\n' in get(f'/proc/self/task/{it}/status').split(b'Mems')[0] "
          "for it in sorted(os.listdir('/proc/self/task'), key=int)]", [False, True])
    # A stopped process has a stopped polling thread, on both of its ways.
    job = process(actor.mark)["job"]
    sh(f"clusterctl job kill -s STOP {job}")
    eventually("its stop", lambda: process(actor.mark)["state"] == "stopped")
    actor.move("node2")
    actor.move("node1")
    sh(f"clusterctl job kill -s CONT {job}")
    actor(f"ring.run({NOP})", 0)
    actor.end()


def ring_threads() -> None:
    """A single issuer, its registration and its limits stay, and idle workers are dropped."""
    actor = start()
    actor("other = start_other_thread()")
    actor(f"other('ring = Ring({SINGLE_ISSUER | DEFER_TASKRUN})')")
    limits = f"ring.register({REGISTER_IOWQ_MAX_WORKERS}, struct.pack('2I', %d, 0), 2)[1][0]"
    actor(f"other({limits % 3!r}) > 0", True)
    index = f"ring.register({REGISTER_RING_FDS}, struct.pack('IIQ', 5, 0, ring.fd), 1)[0]"
    actor(f"other({index!r})", 1)
    actor("ring.entry = 5, 17")
    actor(f"(plain := Ring(0)).run({NOP}, flags={IOSQE_ASYNC}), io_threads()", (0, ["wrk"]))
    for node in "node2", "node1":
        actor.move(node)
        ends_on(node, actor, f"other('ring.run({NOP})'), plain.run({NOP})", (0, 0))
        actor(f"other({limits % 0!r}), ring.register({REGISTER_EVENTFD}, b'', 1)[0]", (3, -1))
        actor("ctypes.get_errno()", errno.EEXIST)
    # Nobody can use a ring whose issuer has exited.
    actor(f"import threading; made = threading.Thread(target=perform, "
          f"args=['unusable = Ring({SINGLE_ISSUER})']); made.start(); made.join()")
    actor.move("node2")
    actor(f"unusable.run({NOP})", "EEXIST")
    actor(f"plain.register({REGISTER_EVENTFD}, struct.pack('I', os.eventfd(0)), 1)[0]", 0)
    assert_refused(actor, actor.ask("os.getpid()"), "kernel.io_uring_disabled=2")
    actor.end()


def own_memory() -> None:
    """Only the process whose memory it is can have /proc/PID/mem opened again."""
    actor = start("--balance")
    actor("memory, word = os.open('/proc/self/mem', os.O_RDWR), ctypes.c_char()")
    for node in "node2", "node3", "node1":
        actor.move(node)
        write = f"os.pwrite(memory, b'{node[-1]}', ctypes.addressof(word)), word.value"
        ends_on(node, actor, write, (1, node[-1].encode()))
    actor("child = os.fork() or signal.pause(); os.close(memory)")
    assert_refused(actor, actor.ask("child"), "/mem")
    assert_refused(actor, actor.ask("os.getpid()"), "/mem")
    actor("os.kill(child, 9)")
    actor.end()


def cannot_return() -> None:
    """Only a job that is not balanced can get a socket of the node, which keeps it there."""
    actor = start()
    actor.move("node2")
    actor("anchor = pin()")
    actor("_socket.socket(_socket.AF_VSOCK)", "EREMOTE")
    assert "(network: socket) AF_VSOCK" in sh("clusterctl events | grep home-refused")
    actor.end()


def netlink() -> None:
    actor = start()
    actor.move("node2")
    actor(f"route({RTM_GETLINK}, struct.pack('4xi8x', 1))", RTM_NEWLINK)
    ends_on("node2", actor, "os.system('ip route >/dev/null && ss -tn sport 22 >/dev/null')", 0)
    own_pid = "struct.pack('4xHHI', 8, 2, os.getpid())"
    ends_on("node1", actor, f"route({RTM_GETNSID}, {own_pid})", RTM_NEWNSID)
    actor.end()


def daemon() -> None:
    actor = start()
    actor.move("node2")
    ends_on("node1", actor, "run('sh', '-c', 'clusterctl run -- true </dev/null')", 0)
    actor.end()


def reflinks() -> None:
    """An overlay passes reflinks on to its upper file system, so only the home can answer."""
    base = sh("mktemp -d -p /var/tmp").strip()
    sh(f"cd {base} && chmod 755 . && mkdir -m 777 plain lower upper work both && "
       "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay both")
    try:
        actor = start("--balance")
        plain, overlay = f"reflink('{base}/plain')", f"reflink('{base}/both')"
        at_home = actor.ask(plain), actor.ask(overlay)
        actor.move("node2")
        ends_on("node2", actor, plain, at_home[0])
        ends_on("node1", actor, overlay, at_home[1])
        actor.end()
    finally:
        sh(f"umount -l {base}/both && rm -r {base}")


CASES = {case.__name__: case for case in (
    io_uring, polling_thread, ring_threads, own_memory, cannot_return, netlink, daemon, reflinks)}
for name in sys.argv[1:] or CASES:
    print(name, file=sys.stderr, flush=True)
    CASES[name]()
