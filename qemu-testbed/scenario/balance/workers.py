"""Forks busy workers, each of which prints its kind and PID and runs until the file `go` exists.

Two do nothing but use a socket or a lock. Three compute, and check at the end that their socket,
epoll instance or lock is intact. The one with the socket turns to it once `chat` exists.
"""

import fcntl
import os
import select
import socket
from collections.abc import Callable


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


def socket_bound() -> None:
    own = looped_socket()
    until("go", lambda: chat(own))


def lock_bound() -> None:
    with open("busy.lock", "wb") as file:
        until("go", lambda: (fcntl.lockf(file, fcntl.LOCK_EX), fcntl.lockf(file, fcntl.LOCK_UN)))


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
    workers = [socket_bound, lock_bound, idle_socket, idle_epoll, idle_lock]
    for worker in workers:
        pid = os.fork()
        if pid == 0:
            worker()
            return
        print(worker.__name__, pid, flush=True)
    print("ready", flush=True)
    print("failed" if any(os.wait()[1] for _ in workers) else "ok")


main()
