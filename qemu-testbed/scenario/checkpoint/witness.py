"""Holds memory and kernel objects of many kinds, waits for SIGUSR1, and reports on each."""

import ctypes
import mmap
import os
import random
import select
import signal
import socket
import sys
import threading
import time
import zlib

PAGE = 4096
libc = ctypes.CDLL(None)


def protect(memory: mmap.mmap, protection: int) -> None:
    start = ctypes.byref(ctypes.c_char.from_buffer(memory))
    assert libc.mprotect(start, len(memory), protection) == 0


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
heap = random.Random(1).randbytes(8 << 20)
hidden = mmap.mmap(-1, 40 * PAGE, mmap.MAP_PRIVATE)
hidden[:] = heap[: len(hidden)]
protect(hidden, 0)
with open(sys.executable, "rb") as program:
    patched = mmap.mmap(program.fileno(), 3 * PAGE, mmap.MAP_PRIVATE)
patched[: 2 * PAGE] = bytes(PAGE) + heap[:PAGE]
shared = mmap.mmap(-1, PAGE)
reader, writer = os.pipe()
child = os.fork()
if child == 0:
    shared[:5] = os.read(reader, 5)
    os._exit(3)
near, far = socket.socketpair()
near.send(b"queued")
poller = select.epoll()
poller.register(far, select.EPOLLIN)
event = threading.Event()
thread = threading.Thread(target=lambda: print("woken", event.wait(3600)))
thread.start()
signal.alarm(3600)
identity = os.getpid(), os.getsid(0), os.getresuid(), socket.gethostname()
began = time.monotonic()
print("ready", flush=True)
signal.sigwait([signal.SIGUSR1])

assert identity == (os.getpid(), os.getsid(0), os.getresuid(), socket.gethostname())
assert abs(3600 - signal.alarm(0) - (time.monotonic() - began)) < 5
event.set()
thread.join()
os.write(writer, b"child")
protect(hidden, mmap.PROT_READ)
print(os.waitpid(child, 0)[1], shared[:5], len(poller.poll(0)), far.recv(9))
print([zlib.crc32(memory) for memory in (heap, hidden, patched)])
sys.exit(7)
