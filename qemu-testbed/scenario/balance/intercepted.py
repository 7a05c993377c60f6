"""intercepted.py [CASE...]: calls that only the home can answer take their process there, and
similar ones do not."""
import sys

from stage import Actor, process, sh

HELPERS = """
import _socket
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
    def run(self, opcode, fd=0, off=0, addr=0, optlen=0, optval=0):
        slot = self.count
        if self.array:
            slot = 3 - slot
            struct.pack_into('I', self.rings, self.array + 4 * self.count, slot)
        fields = opcode, fd, off, addr, optlen, optval
        struct.pack_into('B3xiQQ20xIQ', self.sqes, 64 * slot, *fields)
        struct.pack_into('I', self.rings, self.tail, self.count + 1)
        if libc.syscall(426, self.fd, 1, 1, 1, None, None) < 0:
            raise OSError(ctypes.get_errno(), 'io_uring_enter')
        self.count += 1
        return struct.unpack_from('i', self.rings, self.cqes + 16 * self.count - 8)[0]
    def close(self):
        self.rings.close(), self.sqes.close(), os.close(self.fd)
def route(kind, body):
    sock = _socket.socket(_socket.AF_NETLINK, _socket.SOCK_RAW)
    sock.sendmsg([struct.pack('IHH8x', 16 + len(body), kind, 1), body])
    return struct.unpack_from('H', sock.recv(9999), 4)[0]
def reflink(directory):
    with open(f'{directory}/reflinked', 'w+b') as file:
        fcntl.ioctl(file, fcntl.FICLONE, file.fileno())
"""
NO_SQARRAY = 1 << 16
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


CASES = {case.__name__: case for case in (io_uring, cannot_return, netlink, daemon, reflinks)}
for name in sys.argv[1:] or CASES:
    print(name, file=sys.stderr, flush=True)
    CASES[name]()
