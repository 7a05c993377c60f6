"""Blocking calls that the kernel does not restart by itself, in a process that keeps moving."""
import ctypes
import errno
import itertools
import os
import select
import signal
import socket
import struct
import threading
import time
from collections.abc import Callable

# Longer than a move, so a timeout that starts again at each move never ends.
TIMEOUT_S = 15
MOVES_MAX = 200
DATA = os.urandom(400_000)
SPAN, EVENT = struct.pack("qq", TIMEOUT_S, 0), ctypes.create_string_buffer(12)
USR1 = struct.pack("Q120x", 1 << signal.SIGUSR1 - 1)
# Python's own functions would hide an EINTR.
libc = ctypes.CDLL(None, use_errno=True)
results: dict[str, object] = {}
nodes = itertools.cycle(["node2", "node3", "node1"])


def move() -> bool:
    print("move", os.getpid(), next(nodes))
    return bool(input())


def start(name: str, call: Callable[[], object], least_s: int = 0) -> threading.Thread:
    def run() -> None:
        began = time.monotonic()
        result = call()
        results[name] = errno.errorcode[ctypes.get_errno()] if result == -1 else result
        if time.monotonic() < began + least_s:
            results[name] = f"{results[name]}, too early"
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def with_timeout(end: socket.socket) -> int:
    end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, SPAN)
    return end.detach()


def read_all(fd: int) -> bool:
    with open(fd, "rb") as file:
        return file.read(len(DATA)) == DATA


def then_close(fd: int, count: int) -> int:
    os.close(fd)
    return count


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
signal.signal(signal.SIGUSR2, lambda *_: None)
idle, woken, wake = select.epoll(), select.epoll(), os.eventfd(0)
woken.register(wake, select.EPOLLIN)
quiet, sent, received = (socket.socketpair() for _ in range(3))
pair, udp = with_timeout(quiet[0]), with_timeout(socket.socket(type=socket.SOCK_DGRAM))
listener = with_timeout(socket.create_server(("127.0.0.1", 0)))
plain, vectored = os.pipe(), os.pipe()
received[1].send(b"first ")
TIMED = {
    "epoll_wait": lambda: libc.epoll_wait(idle.fileno(), EVENT, 1, TIMEOUT_S * 1000),
    "epoll_pwait": lambda: libc.epoll_pwait(idle.fileno(), EVENT, 1, TIMEOUT_S * 1000, USR1),
    "epoll_pwait2": lambda: libc.epoll_pwait2(idle.fileno(), EVENT, 1, SPAN, None),
    "sigtimedwait": lambda: libc.sigtimedwait(USR1, None, SPAN),
    "read of a socket pair": lambda: libc.read(pair, EVENT, 1),
    "accept": lambda: libc.accept(listener, None, None),
}
OTHERS = {
    "signalled": lambda: libc.epoll_wait(idle.fileno(), EVENT, 1, 10**7),
    "woken": lambda: libc.epoll_wait(woken.fileno(), EVENT, 1, 10**7),
    "write": lambda: then_close(plain[1], os.write(plain[1], DATA)),
    "writev": lambda: then_close(vectored[1], os.writev(vectored[1], [DATA[:9], DATA[9:]])),
    "send": lambda: (sent[1].send(DATA), libc.shutdown(sent[1].fileno(), socket.SHUT_WR)),
    "MSG_WAITALL": lambda: received[0].recv(12, socket.MSG_WAITALL),
}
timed = [start(name, call, TIMEOUT_S) for name, call in TIMED.items()]
others = [start(name, call) for name, call in OTHERS.items()]
move()
timed.append(start("recv of a proxy", lambda: libc.recv(udp, EVENT, 1, 0), TIMEOUT_S))
for count in itertools.count():
    if not move() or not any(it.is_alive() for it in timed):
        break
    assert count < MOVES_MAX, f"only these have ended: {results}"
for thread in timed:
    thread.join()
print("ended by themselves:", sorted(results))
signal.pthread_kill(others[0].ident or 0, signal.SIGUSR2)
os.eventfd_write(wake, 1)
received[1].send(b"second")
print("data:", [read_all(fd) for fd in (plain[0], vectored[0], sent[0].detach())])
for thread in others:
    thread.join()
for name in sorted(results):
    print(f"{name}: {results[name]}")
