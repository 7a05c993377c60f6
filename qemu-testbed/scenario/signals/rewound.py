"""A signal handler ends a blocking call that a move has rewound, even before it is repeated.

The code of each call loses its permission to execute while the thread sleeps. After a move, the
thread therefore gets SIGSEGV exactly before it repeats the call. Without a move, that signal is
sent to the sleeping thread, and the results must be the same.
"""
import ctypes
import errno
import mmap
import os
import select
import signal
import struct
import threading
import time
from collections.abc import Callable
from pathlib import Path

READ, EPOLL_WAIT, PPOLL = 0, 232, 271
# Takes four arguments, the call's number, and the address of this code, which stays in r9.
CALL = bytes.fromhex(
    "4c89c0"  # mov rax, r8
    "4989ca"  # mov r10, rcx
    "4531c0"  # xor r8d, r8d
    "0f05 c3"  # syscall; ret
)
libc = ctypes.CDLL(None)
handled, report = os.pipe()
HANDLER = bytes.fromhex(
    "4c89cf be00100000 ba05000000 b80a000000 0f05"  # mprotect(r9, 4096, PROT_READ | PROT_EXEC)
    f"4889fe bf{struct.pack('I', report).hex()} ba01000000 b801000000 0f05"  # write(report, r9, 1)
    "c3"
)
pages: list[mmap.mmap] = []


def load(code: bytes) -> int:
    page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE,
                     mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
    page.write(code)
    pages.append(page)
    return ctypes.addressof(ctypes.c_char.from_buffer(page))


def move(node: str) -> bool:
    print("move", os.getpid(), node)
    return bool(input())


def start_sleeper(run: Callable[[], None], number: int) -> threading.Thread:
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    state = Path(f"/proc/self/task/{thread.native_id}/syscall")
    while not state.read_text().startswith(f"{number} "):
        time.sleep(0.01)
    return thread


def start(results: dict[int, object], number: int, *args: int) -> threading.Thread:
    """Returns once the thread sleeps in the call, and cannot execute it again."""
    code = load(CALL)
    call = ctypes.CFUNCTYPE(ctypes.c_long, *[ctypes.c_long] * 6)(code)

    def run() -> None:
        result = call(*args, number, code)
        results[number] = errno.errorcode.get(-result, result)

    thread = start_sleeper(run, number)
    assert libc.mprotect(ctypes.c_void_p(code), mmap.PAGESIZE, mmap.PROT_READ) == 0
    return thread


def interrupt_calls() -> dict[int, object]:
    results: dict[int, object] = {}
    (quiet, feed), epoll = os.pipe(), select.epoll()
    epoll.register(quiet, select.EPOLLIN)
    polled = ctypes.create_string_buffer(struct.pack("ihh", quiet, select.POLLIN, 0))
    spare = ctypes.create_string_buffer(12)
    threads = [
        start(results, READ, quiet, ctypes.addressof(spare), 1, 0),
        start(results, PPOLL, ctypes.addressof(polled), 1, 0, 0),
        start(results, EPOLL_WAIT, epoll.fileno(), ctypes.addressof(spare), 1, -1),
    ]
    if not move("node2"):
        for thread in threads:
            signal.pthread_kill(thread.ident or 0, signal.SIGSEGV)
    for _ in threads:
        os.read(handled, 1)
    # This ends every call that the handler has not.
    os.write(feed, b"ab")
    for thread in threads:
        thread.join()
    move("node1")
    return results


def poll_with_blocked_signal() -> list[int]:
    """A signal that only the call's own mask blocks must not end it."""
    results: list[int] = []
    quiet, feed = os.pipe()
    polled = ctypes.create_string_buffer(struct.pack("ihh", quiet, select.POLLIN, 0))
    mask = struct.pack("Q120x", 1 << signal.SIGUSR1 - 1)
    signal.signal(signal.SIGUSR1, lambda *_: None)
    thread = start_sleeper(lambda: results.append(libc.ppoll(polled, 1, None, mask)), PPOLL)
    signal.pthread_kill(thread.ident or 0, signal.SIGUSR1)
    move("node2")
    os.write(feed, b"a")
    thread.join()
    return results


libc.signal(signal.SIGSEGV, ctypes.c_void_p(load(HANDLER)))
for interrupts in (True, False):
    signal.siginterrupt(signal.SIGSEGV, interrupts)
    found = interrupt_calls()
    print("without" if interrupts else "with", "SA_RESTART:", sorted(found.items()))
    assert found == {READ: "EINTR" if interrupts else 1, EPOLL_WAIT: "EINTR", PPOLL: "EINTR"}
assert poll_with_blocked_signal() == [1]
