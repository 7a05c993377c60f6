"""fetched.py PAGES COMMAND...: runs a command that moves a process to this node.

Prints the seconds from the arrival of its first page until PAGES have arrived.
"""

import os
import subprocess
import sys
import time

PATIENCE_S = 120
PREFIX = "/proc/sys/holon/postcopy/pages_fetched_"
COUNTERS = [os.open(PREFIX + way, os.O_RDONLY) for way in ["fault", "hot", "stream"]]


def fetched() -> int:
    return sum(int(os.pread(fd, 32, 0)) for fd in COUNTERS)


def main(pages: str, *command: str) -> None:
    before, began = fetched(), time.monotonic()
    deadline = began + PATIENCE_S
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as move:
        while (count := fetched() - before) < int(pages):
            if move.poll() or time.monotonic() > deadline:
                sys.exit(f"only {count} of {pages} pages have arrived")
            if count == 0:
                began = time.monotonic()
            time.sleep(0.05)
        print(time.monotonic() - began)


main(*sys.argv[1:])
