"""Forks busy workers, each of which prints its kind and PID and runs until the file `go` exists.

Two do nothing but use a socket or a lock. Three compute, and check at the end that their socket,
epoll instance or lock is intact. The one with the socket turns to it once `chat` exists.
"""

import fcntl
import os
import select
import socket
from collections.abc import Callable

# The balancer goes by calls per second of CPU time. An emulated guest on a busy host makes enough
# of them only if it does little else, such as looking for `go`.
CALLS_PER_STEP = 100
WARM_UP_STEPS = 10


def until(name: str, step: Callable[[], object]) -> None:
    while not os.path.exists(name):
        step()


def compute() -> None:
    sum(range(2_000_000))


def looped_socket() -> socket.socket:
    own = socket.socket(type=socket.SOCK_DGRAM)
    own.bind(("127.0.0.1", 0))
    own.connect(own.getsockname())
    return own


def chat(own: socket.socket) -> None:
    own.send(b"ping")
    assert own.recv(9) == b"ping"


def keep_calling(step: Callable[[], object], started: int) -> None:
    """Repeats the step, and closes the descriptor `started` once it has warmed up."""
    for _ in range(WARM_UP_STEPS):
        step()
    os.close(started)
    until("go", step)


def socket_bound(started: int) -> None:
    def step() -> None:
        # A peek costs far less CPU time than a datagram's way through the network stack.
        own.send(b"ping")
        for _ in range(CALLS_PER_STEP - 2):
            own.recv(9, peek)
        assert own.recv(9) == b"ping"

    own, peek = looped_socket(), int(socket.MSG_PEEK)
    keep_calling(step, started)


def lock_bound(started: int) -> None:
    def step() -> None:
        for _ in range(CALLS_PER_STEP // 2):
            fcntl.lockf(file.fileno(), fcntl.LOCK_EX)
            fcntl.lockf(file.fileno(), fcntl.LOCK_UN)

    with open("busy.lock", "wb") as file:
        keep_calling(step, started)


def idle_socket() -> None:
    own = looped_socket()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log:
        log.connect("/dev/log")
        until("chat", compute)
        log.send(b"<14>worker: done computing")
    until("go", lambda: chat(own))


def idle_epoll() -> None:
    def step() -> None:
        compute()
        assert poller.poll(0.001) == []
        os.times()
        with open("/proc/meminfo", "rb") as file:
            assert file.read().startswith(b"MemTotal:")

    with select.epoll() as poller:
        until("go", step)


def idle_lock() -> None:
    with open("own.lock", "wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        until("go", compute)
        with open("own.lock", "rb") as again:
            try:
                fcntl.flock(again, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return
    raise AssertionError("the lock was lost")


def main() -> None:
    callers = [socket_bound, lock_bound]
    computers = [idle_socket, idle_epoll, idle_lock]
    # A process that is still starting looks like one that computes, so the node must not be
    # overloaded before these two are in their loops.
    for caller in callers:
        waiting, started = os.pipe()
        pid = os.fork()
        if pid == 0:
            os.close(waiting)
            caller(started)
            return
        os.close(started)
        os.read(waiting, 1)
        os.close(waiting)
        print(caller.__name__, pid, flush=True)
    for computer in computers:
        pid = os.fork()
        if pid == 0:
            computer()
            return
        print(computer.__name__, pid, flush=True)
    print("ready", flush=True)
    print("failed" if any(os.wait()[1] for _ in [*callers, *computers]) else "ok")


main()
