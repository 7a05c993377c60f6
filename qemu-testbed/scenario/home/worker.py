"""A portable job that checks, while it works, that nothing around it changes.

It appends numbered lines to the file that is named by its argument, to its log and to temporary
files. At SIGUSR1 it reads them all back, prints "ok", and exits with status 7.
"""
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import time


def identity() -> tuple[object, ...]:
    """What no move may change."""
    numbers = [os.stat(path).st_ino for path in ("/tmp/state", "/tmp/db", "/var/tmp/work")]
    with open("/etc/hostname") as file:
        return os.getpid(), os.getppid(), socket.gethostname(), file.read(), numbers


def is_counted(path: str, count: int) -> bool:
    with open(path) as file:
        return file.read().split() == [str(number) for number in range(1, count + 1)]


def main(path: str) -> None:
    stop: list[int] = []
    signal.signal(signal.SIGUSR1, lambda number, _: stop.append(number))
    os.mkdir("/var/tmp/work")
    os.chdir("/var/tmp/work")
    out, state = (os.open(it, os.O_WRONLY | os.O_CREAT | os.O_EXCL) for it in (path, "/tmp/state"))
    child = subprocess.Popen(["sh", "-c", "trap '' USR1; exec cat >copy"], stdin=subprocess.PIPE,
                             bufsize=0)
    assert child.stdin
    os.mkfifo("/tmp/fifo")
    reader = os.open("/tmp/fifo", os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open("/tmp/fifo", os.O_WRONLY)
    database = sqlite3.connect("/tmp/db")
    database.execute("create table lines (number)")
    first, clock, count = identity(), time.monotonic(), 0
    while not stop:
        count += 1
        line = b"%d\n" % count
        for descriptor in (out, state, writer, child.stdin.fileno(), 1):
            os.write(descriptor, line)
        with database:
            database.execute("insert into lines values (?)", (count,))
        # A node that has cached the absence of one of these names would report it as missing.
        assert not os.path.exists(f"{path}.{count % 7}") or count > 7
        with open("/dev/shm/new", "w") as new, open(f"{path}.{count % 7}", "w") as shared:
            new.write(str(count))
            shared.write(str(count))
        os.rename("/dev/shm/new", "/dev/shm/last")
        time.sleep(0.2)
        for name in ("/dev/shm/last", f"{path}.{count % 7}"):
            assert os.stat(name).st_size == len(str(count)), name
        with open("/tmp/fifo", "ab") as again:
            again.write(b".")
        assert os.read(reader, 99) == line + b"." and not os.get_blocking(reader)
        assert identity() == first, (identity(), first)
        before, clock = clock, time.monotonic()
        assert 0 < clock - before < 300, (before, clock)
    child.communicate()
    os.close(out)
    assert all(is_counted(it, count) for it in (path, "/tmp/state", "copy"))
    assert database.execute("select count(*), max(number) from lines").fetchone() == (count, count)
    print("ok")
    sys.exit(7)


main(sys.argv[1])
