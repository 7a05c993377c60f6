"""A portable job with data that has not reached its NFS server when its home is to move.

It prints "ready", and at SIGUSR1 what has become of the data. The argument names the case.
"""
import errno
import mmap
import os
import signal
import sys

SIZE = 4 << 20


def pause() -> None:
    print("ready", flush=True)
    signal.sigwait([signal.SIGUSR1])


def mapped(descriptor: int) -> str:
    """Stores through a mapping after the last close, which is when NFS writes a file back."""
    os.ftruncate(descriptor, SIZE)
    # The guests have Python 3.13, which added trackfd; mypy checks against 3.11.
    with mmap.mmap(descriptor, SIZE, trackfd=False) as mapping:  # type: ignore[call-arg]
        os.close(descriptor)
        mapping[:6] = b"stored"
    pause()
    with open("mapped", "rb") as file:
        return file.read(6).decode()


def full(descriptor: int) -> str:
    """Writes to a server whose disk is full, which only a later fsync reports."""
    os.write(descriptor, b"x" * SIZE)
    pause()
    try:
        os.fsync(descriptor)
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    return "no error"


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
case = {"mapped": mapped, "full": full}[sys.argv[1]]
print(case(os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)))
