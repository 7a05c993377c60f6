"""Makes one kind of system call at home and again after a move, and compares the results.

For each case it prints "readyN: NAME NODE", with the node where it should be after the call. It
then waits for the file goN, which the scenario creates once it has moved this process to node2.
The argument is the cluster's timescale.
"""

import errno
import fcntl
import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

BOOT_ID = "/proc/sys/kernel/random/boot_id"
PARENT = os.getppid()
STARTUP_END = time.monotonic() + 2 * float(sys.argv[1]) + 1
FOLDER = Path.cwd()
EVERYDAY = """
ls /usr | sort | sed 1q; grep -c . /etc/passwd; echo >/dev/null; cat <(echo a) | tee /dev/null
xz </etc/passwd | cksum; cp /etc/passwd copy; perl -e 'print 1'; awk 'BEGIN { print 2 }'
"""


def commands() -> object:
    return subprocess.run(["bash", "-ec", EVERYDAY], capture_output=True, check=True).stdout


def group() -> object:
    return os.getpgrp(), os.getsid(0)


def localhost() -> object:
    with socket.create_connection(("127.0.0.1", 7411)) as connection:
        return connection.recv(100)


def poll_parent() -> object:
    """Only a starting process is answered without a move, so polling must lead home."""
    answers = set()
    while time.monotonic() < STARTUP_END:
        answers.add(os.getppid())
        time.sleep(0.2)
    return answers | {os.getppid()}


def signal_parent() -> object:
    os.kill(PARENT, 0)
    return Path(BOOT_ID).read_text()


def through_link() -> object:
    return Path("link").read_text()


def relative_path() -> object:
    return Path(os.path.relpath(BOOT_ID, FOLDER)).read_text()


def device() -> object:
    return sorted(os.listdir("/dev"))


def from_a_child() -> object:
    return subprocess.check_output(["cat", BOOT_ID])


def lock() -> None:
    with open("out") as file:
        fcntl.flock(file, fcntl.LOCK_SH)


def epoll() -> object:
    with select.epoll() as instance:
        return instance.poll(0)


def before_exec() -> object:
    """The child of a vfork cannot move, so its call must fail rather than read the wrong file."""
    opening = [(os.POSIX_SPAWN_OPEN, 0, BOOT_ID, os.O_RDONLY, 0)]
    try:
        return os.waitpid(os.posix_spawn("/bin/true", ["true"], {}, file_actions=opening), 0)[1]
    except OSError as error:
        return error.errno


CASES: list[tuple[Callable[[], object], str]] = [
    (commands, "node2"),
    (group, "node2"),
    (before_exec, "node2"),
    (localhost, "node1"),
    (poll_parent, "node1"),
    (signal_parent, "node1"),
    (through_link, "node1"),
    (relative_path, "node1"),
    (device, "node1"),
    (from_a_child, "node1"),
    (lock, "node1"),
    (epoll, "node1"),
]


def main() -> None:
    os.symlink(BOOT_ID, "link")
    known: dict[Callable[[], object], object] = {before_exec: errno.EREMOTE, poll_parent: {PARENT}}
    expected = [known[case] if case in known else case() for case, _ in CASES]
    for number, (case, node) in enumerate(CASES):
        print(f"ready{number}: {case.__name__} {node}", flush=True)
        while not os.path.exists(f"go{number}"):
            time.sleep(0.2)
        if (result := case()) != expected[number]:
            print(f"failed: {case.__name__} gave {result}, and at home {expected[number]}")
            return
    print(f"ready{len(CASES)}: end", flush=True)
    while not os.path.exists("go"):
        time.sleep(0.2)
    print("ok")


main()
