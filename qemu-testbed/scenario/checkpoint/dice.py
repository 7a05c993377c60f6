"""Prints "STEP THROW SUM" until SIGUSR1, so that a repeated step prints another line.

Each throw also goes to a random page. The last line is "end" only if no such write was lost.
"""

import mmap
import os
import signal
import struct
import time

PAGE = 4096
PAGES = 256


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    memory = mmap.mmap(-1, PAGES * PAGE, flags=mmap.MAP_PRIVATE)
    step = total = 0
    while signal.SIGUSR1 not in signal.sigpending():
        page, throw = struct.unpack("=BH", os.urandom(3))
        (before,) = struct.unpack_from("Q", memory, page * PAGE)
        struct.pack_into("Q", memory, page * PAGE, before + throw)
        step, total = step + 1, total + throw
        os.write(1, f"{step} {throw} {total}\n".encode())
        time.sleep(0.1)
    found = sum(struct.unpack_from("Q", memory, page * PAGE)[0] for page in range(PAGES))
    print("end" if found == total else f"its memory has the sum {found}")


if __name__ == "__main__":
    main()
