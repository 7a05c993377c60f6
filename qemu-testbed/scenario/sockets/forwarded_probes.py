"""A probe for each protocol, socket option and ioctl that the module forwards. They need root.

Each table matches the module's array forwarded_NAME, which `cargo xtask check` verifies.
"""
import ctypes
import fcntl
import os
import select
import signal
import socket
import struct
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

Kind = tuple[int, int, int]
UNIX = (socket.AF_UNIX, socket.SOCK_STREAM, 0)
TCP, TCP6 = (socket.AF_INET, socket.SOCK_STREAM, 0), (socket.AF_INET6, socket.SOCK_STREAM, 0)
UDP, UDP6 = (socket.AF_INET, socket.SOCK_DGRAM, 0), (socket.AF_INET6, socket.SOCK_DGRAM, 0)
RAW = (socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
RAW6 = (socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
NETLINK_SOCK_DIAG = 4
ADDRESSES: dict[int, Any] = {
    socket.AF_UNIX: "", socket.AF_INET: ("127.0.0.1", 0), socket.AF_INET6: ("::1", 0)}


def ints(*values: int) -> bytes:
    return struct.pack(f"{len(values)}i", *values)


LOOPBACK, GROUP = socket.inet_aton("127.0.0.1"), socket.inet_aton("239.1.2.3")
GROUP6 = socket.inet_pton(socket.AF_INET6, "ff01::123")
# A struct group_req for the loopback interface.
REQUEST = (ints(1, 0, socket.AF_INET) + GROUP).ljust(136, b"\0")
REQUEST6 = (ints(1, 0, socket.AF_INET6, 0) + GROUP6).ljust(136, b"\0")


class Option(NamedTuple):
    number: int
    value: int | bytes | None = 1  # None if it is only read
    on: Kind | None = None  # instead of its level's usual socket
    room: int = 256
    stable: slice = slice(None)  # the part that is the same for two sockets
    after: int | None = None  # an option that has to be set to the value first
    may_fail: bool = False  # it depends on the security modules


PROTOCOLS = {
    "AF_UNIX SOCK_STREAM", "AF_UNIX SOCK_DGRAM", "AF_UNIX SOCK_SEQPACKET",
    "AF_INET SOCK_STREAM IPPROTO_TCP", "AF_INET SOCK_STREAM IPPROTO_MPTCP",
    "AF_INET SOCK_DGRAM IPPROTO_UDP", "AF_INET SOCK_DGRAM IPPROTO_ICMP", "AF_INET SOCK_RAW",
    "AF_INET6 SOCK_STREAM IPPROTO_TCP", "AF_INET6 SOCK_STREAM IPPROTO_MPTCP",
    "AF_INET6 SOCK_DGRAM IPPROTO_UDP", "AF_INET6 SOCK_DGRAM IPPROTO_ICMPV6", "AF_INET6 SOCK_RAW",
    "AF_NETLINK SOCK_DGRAM NETLINK_ROUTE", "AF_NETLINK SOCK_DGRAM NETLINK_SOCK_DIAG",
}
SOCKET_OPTIONS = {
    "SO_DEBUG": Option(1), "SO_REUSEADDR": Option(2), "SO_REUSEPORT": Option(15),
    "SO_TYPE": Option(3, None), "SO_DOMAIN": Option(39, None), "SO_PROTOCOL": Option(38, None),
    "SO_ERROR": Option(4, None), "SO_DONTROUTE": Option(5), "SO_BROADCAST": Option(6),
    "SO_SNDBUF": Option(7, 9000), "SO_RCVBUF": Option(8, 9000), "SO_SNDBUFFORCE": Option(32, 9000),
    "SO_RCVBUFFORCE": Option(33, 9000), "SO_BUF_LOCK": Option(72), "SO_KEEPALIVE": Option(9),
    "SO_OOBINLINE": Option(10), "SO_NO_CHECK": Option(11), "SO_PRIORITY": Option(12),
    "SO_LINGER": Option(13, ints(1, 5)), "SO_BSDCOMPAT": Option(14),
    "SO_PASSCRED": Option(16, on=UNIX), "SO_PASSSEC": Option(34, on=UNIX),
    "SO_PASSRIGHTS": Option(83, 0, UNIX), "SO_PEERCRED": Option(17, None, UNIX, 12, slice(4, 12)),
    "SO_PEERGROUPS": Option(59, None, UNIX), "SO_PEERSEC": Option(31, None, UNIX, may_fail=True),
    "SO_PEERNAME": Option(28, None, room=16, stable=slice(4, 8)), "SO_RCVLOWAT": Option(18, 9000),
    "SO_SNDLOWAT": Option(19, None), "SO_RCVTIMEO_OLD": Option(20, ints(7, 0, 0, 0)),
    "SO_RCVTIMEO_NEW": Option(66, ints(7, 0, 0, 0)),
    "SO_SNDTIMEO_OLD": Option(21, ints(7, 0, 0, 0)),
    "SO_SNDTIMEO_NEW": Option(67, ints(7, 0, 0, 0)), "SO_BINDTODEVICE": Option(25, b"lo"),
    "SO_BINDTOIFINDEX": Option(62), "SO_TIMESTAMP_OLD": Option(29), "SO_TIMESTAMP_NEW": Option(63),
    "SO_TIMESTAMPNS_OLD": Option(35), "SO_TIMESTAMPNS_NEW": Option(64),
    "SO_ACCEPTCONN": Option(30, None), "SO_MARK": Option(36), "SO_RXQ_OVFL": Option(40),
    "SO_PEEK_OFF": Option(42), "SO_MAX_PACING_RATE": Option(47), "SO_INCOMING_CPU": Option(49),
    "SO_MEMINFO": Option(55, None, stable=slice(8)), "SO_COOKIE": Option(57, None, stable=slice(0)),
}
IP_OPTIONS = {
    "IP_TOS": Option(1, 16), "IP_TTL": Option(2), "IP_HDRINCL": Option(3, on=RAW),
    "IP_OPTIONS": Option(4, bytes([1] * 4)), "IP_RECVOPTS": Option(6), "IP_RETOPTS": Option(7),
    "IP_PKTINFO": Option(8), "IP_MTU_DISCOVER": Option(10, 2), "IP_MTU": Option(14, None),
    "IP_RECVERR": Option(11), "IP_RECVTTL": Option(12), "IP_RECVTOS": Option(13),
    "IP_FREEBIND": Option(15), "IP_TRANSPARENT": Option(19), "IP_RECVORIGDSTADDR": Option(20),
    "IP_MINTTL": Option(21), "IP_BIND_ADDRESS_NO_PORT": Option(24),
    "IP_LOCAL_PORT_RANGE": Option(51), "IP_UNICAST_IF": Option(50, socket.htonl(1)),
    "IP_MULTICAST_IF": Option(32, LOOPBACK), "IP_MULTICAST_TTL": Option(33, 2),
    "IP_MULTICAST_LOOP": Option(34, 0), "IP_MULTICAST_ALL": Option(49, 0),
    "IP_ADD_MEMBERSHIP": Option(35, GROUP + LOOPBACK),
    "IP_DROP_MEMBERSHIP": Option(36, GROUP + LOOPBACK, after=35),
    "IP_ADD_SOURCE_MEMBERSHIP": Option(39, GROUP + 2 * LOOPBACK),
    "IP_DROP_SOURCE_MEMBERSHIP": Option(40, GROUP + 2 * LOOPBACK, after=39),
    "MCAST_JOIN_GROUP": Option(42, REQUEST), "MCAST_LEAVE_GROUP": Option(45, REQUEST, after=42),
}
IPV6_OPTIONS = {
    "IPV6_V6ONLY": Option(26, on=TCP6), "IPV6_UNICAST_HOPS": Option(16),
    "IPV6_UNICAST_IF": Option(76, socket.htonl(1)), "IPV6_MULTICAST_IF": Option(17),
    "IPV6_MULTICAST_HOPS": Option(18, 2), "IPV6_MULTICAST_LOOP": Option(19, 0),
    "IPV6_MULTICAST_ALL": Option(29, 0), "IPV6_ADD_MEMBERSHIP": Option(20, GROUP6 + ints(1)),
    "IPV6_DROP_MEMBERSHIP": Option(21, GROUP6 + ints(1), after=20),
    "MCAST_JOIN_GROUP": Option(42, REQUEST6), "MCAST_LEAVE_GROUP": Option(45, REQUEST6, after=42),
    "IPV6_MTU_DISCOVER": Option(23, 2), "IPV6_MTU": Option(24, None), "IPV6_DONTFRAG": Option(62),
    "IPV6_RECVERR": Option(25), "IPV6_RECVPKTINFO": Option(49),
    "IPV6_PKTINFO": Option(50, bytes(16) + ints(1)), "IPV6_RECVHOPLIMIT": Option(51),
    "IPV6_RECVTCLASS": Option(66), "IPV6_TCLASS": Option(67, 16), "IPV6_FREEBIND": Option(78),
    "IPV6_TRANSPARENT": Option(75),
    "IPV6_CHECKSUM": Option(7, 2, (socket.AF_INET6, socket.SOCK_RAW, 253)),
}
TCP_OPTIONS = {
    "TCP_NODELAY": Option(1), "TCP_MAXSEG": Option(2, 1000), "TCP_CORK": Option(3),
    "TCP_KEEPIDLE": Option(4), "TCP_KEEPINTVL": Option(5), "TCP_KEEPCNT": Option(6),
    "TCP_SYNCNT": Option(7), "TCP_LINGER2": Option(8), "TCP_DEFER_ACCEPT": Option(9),
    "TCP_WINDOW_CLAMP": Option(10, 9000), "TCP_INFO": Option(11, None, stable=slice(4)),
    "TCP_QUICKACK": Option(12, 0), "TCP_CONGESTION": Option(13, b"reno"),
    "TCP_THIN_LINEAR_TIMEOUTS": Option(16), "TCP_USER_TIMEOUT": Option(18),
    "TCP_FASTOPEN": Option(23), "TCP_FASTOPEN_CONNECT": Option(30), "TCP_NOTSENT_LOWAT": Option(25),
    "TCP_INQ": Option(36),
}
NETLINK_OPTIONS = {
    "NETLINK_ADD_MEMBERSHIP": Option(1, 1), "NETLINK_DROP_MEMBERSHIP": Option(2, 1, after=1),
    "NETLINK_PKTINFO": Option(3), "NETLINK_NO_ENOBUFS": Option(5), "NETLINK_CAP_ACK": Option(10),
    "NETLINK_EXT_ACK": Option(11), "NETLINK_GET_STRICT_CHK": Option(12),
}
MPTCP_OPTIONS = {
    "MPTCP_INFO": Option(1, None, stable=slice(4)),
}
UDP_OPTIONS = {
    "UDP_CORK": Option(1), "UDP_SEGMENT": Option(103, 1000),
}
RAW_OPTIONS = {
    "ICMP_FILTER": Option(1),
}
ICMPV6_OPTIONS = {
    "ICMPV6_FILTER": Option(1, bytes(range(32))),
}
QUEUE_IOCTLS = {
    "SIOCINQ": 0x541b, "SIOCOUTQ": 0x5411, "SIOCOUTQNSD": 0x894b, "SIOCATMARK": 0x8905,
}
INTERFACE_IOCTLS = {
    "SIOCGIFNAME": 0x8910, "SIOCGIFINDEX": 0x8933, "SIOCGIFFLAGS": 0x8913, "SIOCGIFADDR": 0x8915,
    "SIOCGIFDSTADDR": 0x8917, "SIOCGIFBRDADDR": 0x8919, "SIOCGIFNETMASK": 0x891b,
    "SIOCGIFMETRIC": 0x891d, "SIOCGIFMTU": 0x8921, "SIOCGIFHWADDR": 0x8927, "SIOCGIFTXQLEN": 0x8942,
    "SIOCGIFCONF": 0x8912,
}
FILE_IOCTLS = {
    "TCSBRK": 0x5409, "TCSBRKP": 0x5425, "TIOCSBRK": 0x5427, "TIOCCBRK": 0x5428, "TCXONC": 0x540a,
    "TCFLSH": 0x540b, "TIOCEXCL": 0x540c, "TIOCNXCL": 0x540d, "TCGETS": 0x5401, "TCSETS": 0x5402,
    "TCSETSW": 0x5403, "TCSETSF": 0x5404, "TCGETS2": 0x802c542a, "TCSETS2": 0x402c542b,
    "TCSETSW2": 0x402c542c, "TCSETSF2": 0x402c542d, "TIOCGWINSZ": 0x5413, "TIOCSWINSZ": 0x5414,
    "TIOCSPGRP": 0x5410, "FIONREAD": 0x541b, "TIOCOUTQ": 0x5411, "TIOCGPGRP": 0x540f,
    "TIOCGSID": 0x5429, "TIOCGETD": 0x5424, "TIOCGPTN": 0x80045430, "TIOCGEXCL": 0x80045440,
}
LEVELS = [
    (socket.SOL_SOCKET, UDP, SOCKET_OPTIONS), (socket.SOL_IP, UDP, IP_OPTIONS),
    (socket.IPPROTO_IPV6, UDP6, IPV6_OPTIONS), (socket.SOL_TCP, TCP, TCP_OPTIONS),
    (270, (socket.AF_NETLINK, socket.SOCK_RAW, 0), NETLINK_OPTIONS),
    (284, (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_MPTCP), MPTCP_OPTIONS),
    (socket.SOL_UDP, UDP, UDP_OPTIONS), (socket.IPPROTO_RAW, RAW, RAW_OPTIONS),
    (socket.IPPROTO_ICMPV6, RAW6, ICMPV6_OPTIONS),
]


def outcome(probe: Callable[[], object]) -> object:
    """A string if it fails."""
    try:
        return probe()
    except (OSError, AssertionError) as error:
        return repr(error)


def ready(end: Any, events: int = select.POLLIN) -> None:
    poll = select.poll()
    poll.register(end, events)
    assert poll.poll(60_000), "nothing has arrived"


def ioctl(end: Any, number: int, argument: bytes = bytes(4)) -> bytes:
    return fcntl.ioctl(end, number, argument)


class Prober:
    """Create it at home, so that its terminals and its pipe stay there."""

    def __init__(self) -> None:
        self.is_away = False
        self.master, self.terminal = os.openpty()
        self.unused = os.openpty()
        self.pipe = os.pipe()
        os.write(self.pipe[1], b"unread")
        # A pipe that only this process has would move with it, and so would a plain pair.
        self.carrier = socket.socketpair()
        self.carrier[1].setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        socket.send_fds(self.carrier[0], [b"."], self.pipe)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        set_controlling = 0x540e
        fcntl.ioctl(self.terminal, set_controlling, 0)

    def check_place(self, fd: int) -> None:
        with open(f"/proc/self/fdinfo/{fd}", "rb") as info:
            assert (b"holon-holder" in info.read()) == self.is_away, "it is on the wrong node"

    def new(self, kind: Kind) -> socket.socket:
        end = socket.socket(*kind)
        self.check_place(end.fileno())
        return end

    def pair(self, kind: Kind) -> tuple[socket.socket, socket.socket]:
        client, server = self.new(kind), self.new(kind)
        server.bind(ADDRESSES[kind[0]])
        if kind[1] != socket.SOCK_DGRAM:
            server.listen()
        client.connect(server.getsockname())
        return client, server if kind[1] == socket.SOCK_DGRAM else server.accept()[0]

    def protocol(self, names: str) -> object:
        numbers = vars(socket) | {"NETLINK_SOCK_DIAG": NETLINK_SOCK_DIAG}
        family, style, protocol, *_ = [numbers[it] for it in names.split()] + [0]
        kind, stable = (family, style, protocol), slice(-4, None)
        if family == socket.AF_NETLINK:
            # The acknowledgement of NLMSG_NOOP, up to the port ID.
            receiver, stable = self.new(kind), slice(12)
            receiver.send(struct.pack("IHHII", 16, 1, 5, 77, 0))
        elif style == socket.SOCK_RAW or "ICMP" in names:
            raw, echo = (RAW, 8) if family == socket.AF_INET else (RAW6, 128)
            receiver = self.new(kind if protocol else raw)
            receiver.sendto(ints(echo, 0) + b"data", ADDRESSES[family])
        else:
            sender, receiver = self.pair(kind)
            assert not select.select([receiver], [], [], 0)[0], "an idle socket is readable"
            sender.send(b"data")
        ready(receiver)
        return receiver.recv(99)[stable], receiver.getsockopt(socket.SOL_SOCKET, socket.SO_PROTOCOL)

    def option(self, level: int, kind: Kind, option: Option) -> object:
        kind = option.on or kind
        end, *_peer = self.pair(kind) if option.value is None else [self.new(kind)]

        def read() -> object:
            value = end.getsockopt(level, option.number, option.room)
            return len(value), value[option.stable]

        if option.value is None:
            return [outcome(read)] if option.may_fail else read()
        before = outcome(read)
        if option.after:
            end.setsockopt(level, option.after, option.value)
        write = partial(end.setsockopt, level, option.number, option.value)
        write()
        # Memberships cannot be read, but fail when repeated. The forced sizes show in SO_MEMINFO.
        sizes = end.getsockopt(socket.SOL_SOCKET, SOCKET_OPTIONS["SO_MEMINFO"].number, 16)
        return before, outcome(read), outcome(write), sizes

    def queue(self, number: int) -> object:
        end, peer = self.pair(TCP)
        end.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1)
        before = ioctl(end, number)
        peer.send(b"!", socket.MSG_OOB)
        ready(end, select.POLLPRI)
        end.setblocking(False)
        while isinstance(outcome(lambda: end.send(bytes(1 << 16))), int):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
        assert ioctl(end, number) != before, "it has not changed"
        return before

    def interface(self, name: str) -> object:
        end, number = self.new(UDP), INTERFACE_IOCTLS[name]
        if name == "SIOCGIFCONF":
            found = ctypes.create_string_buffer(400)
            size = ioctl(end, number, struct.pack("iP", 400, ctypes.addressof(found)))[:4]
            return size, found.raw
        request = ("", 1) if name == "SIOCGIFNAME" else ("eth1", -1)
        return ioctl(end, number, struct.pack("16si20x", request[0].encode(), request[1]))

    def settings(self, name: str) -> object:
        """Changes the erase character and the input speed while a line is unread."""
        get = partial(ioctl, self.terminal, FILE_IOCTLS["TCGETS2"], bytes(44))
        old = get()
        os.write(self.master, b"\n")
        ready(self.terminal)
        ioctl(self.terminal, FILE_IOCTLS[name], old[:10] + b"\x0d" + old[11:19] + b"#" + old[20:])
        new, unread = get(), select.select([self.terminal], [], [], 0)[0]
        ioctl(self.terminal, FILE_IOCTLS["TCSETSF2"], old)
        return new, unread

    def file(self, name: str) -> object:
        number, end = FILE_IOCTLS[name], self.pipe[0] if name == "FIONREAD" else self.terminal
        self.check_place(end)
        if name.startswith("TCSETS"):
            return self.settings(name)
        match name:
            case "TCSBRK" | "TCSBRKP" | "TIOCSBRK" | "TIOCCBRK" | "TIOCEXCL" | "TIOCNXCL":
                return fcntl.ioctl(end, number, 1), ioctl(end, FILE_IOCTLS["TIOCGEXCL"])
            case "TCXONC":
                return [(fcntl.ioctl(end, number, it), select.select([], [end], [], it))
                        for it in (0, 1)]
            case "TCFLSH":
                os.write(self.master, b"\n")
                ready(end)
                return fcntl.ioctl(end, number, 0), select.select([end], [], [], 0)
            case "TIOCSWINSZ":
                return [(ioctl(end, number, it), ioctl(end, FILE_IOCTLS["TIOCGWINSZ"], bytes(8)))
                        for it in (b"12345678", bytes(8))]
            case "TIOCSPGRP":
                return ioctl(end, number, ints(os.getpid())), outcome(lambda: os.tcsetpgrp(end, -1))
            case _:
                read = partial(ioctl, number=number, argument=b"?" * 64)
                others = [] if name == "FIONREAD" else [end, *self.unused]
                return (read(end if name == "FIONREAD" else self.master),
                        [outcome(partial(read, it)) for it in others])

    def run(self, is_away: bool) -> dict[str, object]:
        self.is_away = is_away
        probes = {it: partial(self.protocol, it) for it in PROTOCOLS}
        for level, kind, options in LEVELS:
            probes |= {f"{name} at level {level}": partial(self.option, level, kind, it)
                       for name, it in options.items()}
        probes |= {name: partial(self.queue, it) for name, it in QUEUE_IOCTLS.items()}
        probes |= {it: partial(self.interface, it) for it in INTERFACE_IOCTLS}
        probes |= {it: partial(self.file, it) for it in FILE_IOCTLS}
        return {name: outcome(probe) for name, probe in probes.items()}
