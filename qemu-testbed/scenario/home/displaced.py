"""An ordinary job that uses its home's disk in many ways, and checks every result.

One thread prints numbered lines, and appends them to the NFS file that is named by the argument. It
needs no local file, so it has to keep running while the job is displaced. At SIGUSR1 the job reads
all files back, prints "ok", and exits with status 7.
"""
import glob
import mmap
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

MAPPED = b"the first version\n" * 1000


def is_counted(path: str, count: int) -> bool:
    return Path(path).read_text().split() == [str(number) for number in range(1, count + 1)]


def tick(shared: int, mapping: mmap.mmap, stop: list[int], ticks: list[float]) -> None:
    while not stop:
        ticks.append(time.monotonic())
        for descriptor in (shared, 1):
            os.write(descriptor, b"%d\n" % len(ticks))
        assert mapping[:] == MAPPED
        time.sleep(0.5)


def main(shared: str) -> None:
    stop: list[int] = []
    ticks: list[float] = []
    signal.signal(signal.SIGUSR1, lambda number, _: stop.append(number))
    os.mkdir("/tmp/displaced")
    closed = [Path("closed"), Path("/tmp/displaced/closed"), Path("/dev/shm/displaced")]
    names = [shared, "out", "rotated", "/tmp/displaced/open"]
    nfs, *local = (os.open(it, os.O_WRONLY | os.O_CREAT | os.O_EXCL) for it in names)
    Path("mapped").write_bytes(MAPPED)
    with open("mapped", "rb") as file:
        mapping = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)
    script = "trap '' USR1; while read -r n; do /bin/echo $n >>child; echo; done"
    child = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                             bufsize=0)
    assert child.stdin and child.stdout
    ticker = threading.Thread(target=tick, args=(nfs, mapping, stop, ticks), daemon=True)
    ticker.start()
    count = 0
    while not stop:
        count += 1
        for descriptor in (*local, child.stdin.fileno()):
            os.write(descriptor, b"%d\n" % count)
        child.stdout.readline()
        for path in closed:
            path.write_text(str(count))
        time.sleep(1)
        assert all(path.read_text() == str(count) for path in closed)
    ticker.join()
    child.communicate()
    assert is_counted(shared, len(ticks)) and ticks == sorted(ticks)
    for name in ("out", "child", max(glob.glob("rotated*")), "/tmp/displaced/open"):
        assert is_counted(name, count), name
    subprocess.run(["rm", "-r", "/tmp/displaced", "/dev/shm/displaced"], check=True)
    print("ok")
    sys.exit(7)


main(sys.argv[1])
