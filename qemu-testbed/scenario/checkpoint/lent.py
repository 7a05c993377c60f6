"""A job that waits until it runs at a lender, and then tests one of its limits.

Usage: lent.py look|disk|memory|late

Except with `look`, it exits with status 7 at SIGUSR1, once it is back in its own cluster.
"""

import errno
import os
import pwd
import signal
import socket
import sys


def look() -> None:
    assert pwd.getpwuid(os.getuid()).pw_name == "user"
    for path in ["/home/user/private", "/etc/holon", "/run/systemd", "/opt", "/sys/class"]:
        assert not os.path.exists(path), path
    assert [name for _, name in socket.if_nameindex()] == ["lo"]
    with socket.create_server(("127.0.0.1", 0)) as server:
        socket.create_connection(server.getsockname()).close()
    assert os.fstat(1).st_dev == os.stat(".").st_dev
    with open("/proc/keys") as keys:
        assert "invocation_id" not in keys.read(), "it has the daemon's keyring"
    with open("result", "w") as file:
        file.write("made at the lender")
    print("isolated")


def fill_disk() -> None:
    try:
        os.posix_fallocate(os.open("filler", os.O_WRONLY | os.O_CREAT), 0, 256 << 20)
    except OSError as error:
        assert error.errno == errno.ENOSPC


def main(task: str) -> None:
    home = os.getuid()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    print("started", flush=True)
    while task == "late" or os.getuid() == home:
        if signal.sigtimedwait([signal.SIGUSR1], 0.5):
            if os.getuid() == home:
                sys.exit(7)
            print("too late")
            return
    if task == "look":
        look()
    elif task == "disk":
        fill_disk()
    else:
        print(len(b"x" * (128 << 20)))


if __name__ == "__main__":
    main(sys.argv[1])
