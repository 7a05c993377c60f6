"""A job that waits until it runs at a lender, and then tests one of its limits.

Usage: lent.py look|allocate|write|fault|map|memory|late

Except with `look`, it exits with status 7 at SIGUSR1, once it is back in its own cluster.
"""

import contextlib
import mmap
import os
import pwd
import signal
import socket
import sys


def check_keys() -> None:
    with open("/proc/keys") as keys, open("/proc/self/status") as status:
        assert not keys.read()
        assert "Seccomp:\t2\nSeccomp_filters:\t1\n" in status.read()


def check_log() -> None:
    with contextlib.suppress(PermissionError):
        os.fchmod(1, 0o4755)
    assert os.fstat(1).st_mode & 0o7777 == 0o600


def look() -> None:
    assert pwd.getpwuid(os.getuid()).pw_name == "user"
    for path in ["/home/user/private", "/etc/holon", "/run/systemd", "/opt", "/sys/class"]:
        assert not os.path.exists(path), path
    assert [name for _, name in socket.if_nameindex()] == ["lo"]
    with socket.create_server(("127.0.0.1", 0)) as server:
        socket.create_connection(server.getsockname()).close()
    assert os.fstat(1).st_dev == os.stat(".").st_dev
    assert os.statvfs("/tmp").f_blocks >= os.sysconf("SC_PHYS_PAGES")
    check_keys()
    print("isolated")


def fill_disk(task: str) -> None:
    """Frees the space at once. Only with `allocate` does a system call fail."""
    # More than the job's checkpoint, whose space may be freed meanwhile.
    size = 32 << 20
    filler, file = (os.open(".", os.O_RDWR | os.O_TMPFILE) for _ in range(2))
    disk = os.statvfs(".")
    os.posix_fallocate(filler, 0, disk.f_bavail * disk.f_frsize - (1 << 20))
    if task == "allocate":
        with contextlib.suppress(OSError):
            os.posix_fallocate(file, 0, size)
    elif task == "write":
        os.write(file, bytes(size))
    elif os.fork() == 0:
        os.ftruncate(file, size)
        mmap.mmap(file, size).write(bytes(size))
        os._exit(0)
    else:
        os.wait()
    os.close(filler)
    os.close(file)


def main(task: str) -> None:
    home = os.getuid()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    check_keys()
    check_log()
    print("started", flush=True)
    while task == "late" or os.getuid() == home:
        if signal.sigtimedwait([signal.SIGUSR1], 0.5):
            if os.getuid() == home:
                check_keys()
                check_log()
                sys.exit(7)
            print("too late")
            return
    if task == "look":
        look()
    elif task == "map":
        with contextlib.suppress(OSError):
            mmap.mmap(-1, 1 << 40, mmap.MAP_PRIVATE)
    elif task == "memory":
        print(len(b"x" * (128 << 20)))
    else:
        fill_disk(task)
    with open("result", "w") as file:
        file.write("made at the lender")


if __name__ == "__main__":
    main(sys.argv[1])
