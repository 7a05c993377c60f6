"""Keeps a ring with a polling thread idle until its input ends, and uses one with a single issuer
in each round. It writes the round's number through /proc/self/mem, as Julia does its code."""
import ctypes
import mmap
import os
import struct
import sys

libc = ctypes.CDLL(None)
SQPOLL, SINGLE_ISSUER, DEFER_TASKRUN, NO_SQARRAY = 2, 1 << 12, 1 << 13, 1 << 16
GETEVENTS, SQ_WAKEUP = 1, 2


class Ring:
    def __init__(self, flags: int) -> None:
        first = struct.pack("5I", 0, 0, flags | NO_SQARRAY, 0, 10)
        params = ctypes.create_string_buffer(first, 120)
        self.fd = libc.syscall(425, 1, params)
        self.rings, self.entries = (mmap.mmap(self.fd, 4096, offset=at) for at in (0, 1 << 28))
        self.count = 0

    def echo(self, value: int) -> int:
        struct.pack_into("32xQ", self.entries, 0, value)
        struct.pack_into("I", self.rings, 4, self.count + 1)
        assert libc.syscall(426, self.fd, 1, 1, GETEVENTS | SQ_WAKEUP, None, None) == 1
        result: int = struct.unpack_from("Q", self.rings, 64 + self.count % 2 * 16)[0]
        self.count += 1
        struct.pack_into("I", self.rings, 8, self.count)
        return result


polled, single = Ring(SQPOLL), Ring(SINGLE_ISSUER | DEFER_TASKRUN)
memory, word = os.open("/proc/self/mem", os.O_RDWR), ctypes.c_long(polled.echo(7))
for line in sys.stdin:
    before = word.value
    os.pwrite(memory, struct.pack("q", int(line)), ctypes.addressof(word))
    print(single.echo(before + word.value), sum(range(100_000)), flush=True)
print(polled.echo(word.value))
