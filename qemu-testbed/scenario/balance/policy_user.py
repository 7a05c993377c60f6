"""Prints its NUMA memory policies at SIGUSR1, and changes them first at SIGUSR2."""
import ctypes
import mmap
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count

MBIND, SET_MEMPOLICY, GET_MEMPOLICY = 237, 238, 239
DEFAULT, PREFERRED, BIND, INTERLEAVE, LOCAL, PREFERRED_MANY = range(6)
STATIC_NODES, OF_ADDRESS = 1 << 15, 2
ALL, MAX_NODE = 2**64 - 1, 65
PART = 2 << 20
# The policies of consecutive parts of one mapping. The first is that of OpenBLAS.
PARTS = [(PREFERRED, 0), (DEFAULT, 0), (LOCAL, 0), (INTERLEAVE, ALL), (BIND, ALL), (PREFERRED, 1),
         (PREFERRED_MANY, 1)]

SIGNALS = [signal.SIGUSR1, signal.SIGUSR2]
# Each report ends with how often this real-time signal has arrived since the previous one.
COUNTED = 40
signal.pthread_sigmask(signal.SIG_BLOCK, [*SIGNALS, COUNTED])
libc = ctypes.CDLL(None, use_errno=True)


def call(*args: int) -> None:
    assert libc.syscall(*map(ctypes.c_ulong, args)) == 0, (args, ctypes.get_errno())


def set_policy(mode: int, nodes: int = 0, start: int = 0, length: int = 0) -> None:
    mask = ctypes.c_ulong(nodes)
    policy = (mode, ctypes.addressof(mask), MAX_NODE)
    call(*((MBIND, start, length, *policy, 0) if start else (SET_MEMPOLICY, *policy)))


def policy(at: int = 0) -> str:
    mode, mask = ctypes.c_int(), (ctypes.c_ulong * 16)()
    results = (ctypes.addressof(mode), ctypes.addressof(mask), 1025)
    call(GET_MEMPOLICY, *results, at, OF_ADDRESS if at else 0)
    return f"{mode.value}/{mask[0]}"


def address(memory: mmap.mmap) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


private, shared = mmap.mmap(-1, PART * len(PARTS), mmap.MAP_PRIVATE), mmap.mmap(-1, 4096)
with open(sys.executable, "rb") as file:
    mapped = mmap.mmap(file.fileno(), 4096, mmap.MAP_PRIVATE)
private.write(b"x" * len(private))
parts = [address(private) + PART * index for index in range(len(PARTS))]
others = [address(shared), address(mapped)]
threads = [ThreadPoolExecutor(1) for _ in range(2)]


def report() -> str:
    assert private[:] == b"x" * len(private)
    of_threads = [policy(), *(it.submit(policy).result() for it in threads)]
    arrived = next(it for it in count() if signal.sigtimedwait([COUNTED], 0) is None)
    return " ".join([*of_threads, "|", *map(policy, parts + others), "|", str(arrived)])


def set_portable_policies() -> None:
    numa = ctypes.CDLL("libnuma.so.1")
    assert numa.numa_available() == 0 and numa.numa_has_preferred_many()
    for start, (mode, nodes) in zip(parts, PARTS, strict=True):
        set_policy(mode, nodes, start, PART)
    for start in others:
        set_policy(LOCAL, 0, start, 4096)
    threads[0].submit(numa.numa_set_localalloc).result()
    numa.numa_set_interleave_mask(ctypes.c_void_p.in_dll(numa, "numa_all_nodes_ptr"))


changes = [set_portable_policies, lambda: set_policy(DEFAULT),
           lambda: set_policy(BIND | STATIC_NODES, 1, parts[0], PART)]
for number in count():
    print(f"report {number}: {report()}", flush=True)
    if signal.sigwait(SIGNALS) == signal.SIGUSR2:
        changes.pop(0)()
