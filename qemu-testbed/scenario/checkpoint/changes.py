"""changes.py: a checkpoint in tandem has what the job has created since the previous one.

The daemon skips steps while their results cannot have changed. A change that it notices can hide
one that it misses, so the changes that rely on the same check are first made in separate jobs.
"""

import json
import subprocess
import traceback

from exported import JOBS, TOP, Job, python, start, user

# Each function makes a change, and returns a function that checks it.
PROGRAM = """
import ctypes, os, signal, socket, sys
from ctypes import c_int, c_long, c_void_p, memmove, string_at
libc = ctypes.CDLL(None)
libc.shmat.restype = libc.mmap.restype = c_void_p
libc.mmap.argtypes = [c_void_p, c_long, c_int, c_int, c_int, c_long]
libc.shmdt.argtypes = [c_void_p]
SIZE, READ_WRITE, SHARED, ANONYMOUS = 8192, 3, 1, 0x20
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])

def step(word):
    print(word)
    signal.sigwait([signal.SIGUSR1])

def fill(address):
    assert address != c_void_p(-1).value
    content = os.urandom(SIZE)
    memmove(address, content, SIZE)
    return content

def segment():
    number = libc.shmget(0, SIZE, 0o600)
    address = libc.shmat(number, None, 0)
    content = fill(address)
    assert libc.shmdt(address) == 0
    def check():
        address = libc.shmat(number, None, 0)
        assert address != c_void_p(-1).value and libc.shmctl(number, 0, None) == 0
        return string_at(address, SIZE) == content
    return check

def deleted():
    fd = os.open("mapped", os.O_RDWR | os.O_CREAT, 0o600)
    os.ftruncate(fd, SIZE)
    address = libc.mmap(None, SIZE, READ_WRITE, SHARED, fd, 0)
    os.close(fd)
    step("mapped")
    os.unlink("mapped")
    content = fill(address)
    return lambda: string_at(address, SIZE) == content and not os.path.exists("mapped")

def anonymous():
    address = libc.mmap(None, SIZE, READ_WRITE, SHARED | ANONYMOUS, -1, 0)
    content = fill(address)
    return lambda: string_at(address, SIZE) == content

def library():
    assert not libc.dlopen(b"liblzma.so.5", os.RTLD_NOW | os.RTLD_NOLOAD)
    crc32 = ctypes.CDLL("liblzma.so.5").lzma_crc32
    crc32.restype = ctypes.c_uint32
    return lambda: crc32(b"123456789", c_long(9), 0) == 0xCBF43926

def child():
    near, far = socket.socketpair()
    if not (pid := os.fork()):
        secret = os.urandom(16)
        while far.recv(1) == b"?":
            far.send(secret)
        os._exit(7)
    def ask():
        near.send(b"?")
        return near.recv(16)
    first = ask()
    def check():
        now = ask()
        near.send(b".")
        return now == first and os.waitpid(pid, 0) == (pid, 7 << 8)
    return check

step("first")
step("second")
step("third")
checks = {name: globals()[name]() for name in sys.argv[1:]}
step("changed")
step(f"checked, wrong: {[name for name, check in checks.items() if not check()]}")
"""
CASES = ("segment library", "deleted", "anonymous", "segment deleted anonymous library child")


def proceed(job: Job, word: str) -> None:
    """The output is held, so a checkpoint has been committed when the word appears."""
    user(f"clusterctl job kill --signal USR1 {job.number}")
    job.says(word)


def survives(changes: str) -> None:
    name = "changes-" + changes.replace(" ", "-")
    job = start(name, "--no-balance --tandem", f"{python(PROGRAM)} {changes}").says("first")
    for word in ("second", "third", *(["mapped"] if "deleted" in changes else []), "changed"):
        proceed(job, word)
    user(f"clusterctl restore {job.number}")
    proceed(job, "checked")
    row = json.loads(user(f"clusterctl job show {job.number} -o json"))
    assert row["restarts"] == 1, row
    log = job.finish()
    assert "checked, wrong: []" in log, log


user(f"mkdir -p {TOP}")
failed = []
for case in CASES:
    try:
        survives(case)
        print(case, "ok", flush=True)
    except Exception:
        traceback.print_exc()
        failed.append(case)
    while JOBS:
        number = JOBS.pop()
        subprocess.getoutput(f"clusterctl job kill -s KILL {number}; clusterctl job wait {number}")
assert not failed, failed
