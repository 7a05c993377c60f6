"""work.py NAME: a computation that prints each step, and also writes it to NAME.out.

It answers each line from its terminal with the reversed line, and ends at SIGUSR1.
"""
import hashlib
import os
import select
import signal
import sys
from collections.abc import Iterator


def steps() -> Iterator[str]:
    digest, number = b"", 0
    while True:
        digest, number = hashlib.sha256(digest).digest(), number + 1
        yield f"step {number} {digest.hex()[:16]}"


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    with open(f"{sys.argv[1]}.out", "w", buffering=1) as out:
        for step in steps():
            print(step)
            print(step, file=out)
            if signal.sigtimedwait([signal.SIGUSR1], 1):
                break
            if select.select([0], [], [], 0)[0] and (line := os.read(0, 99).strip()):
                print(line[::-1].decode())
        print("done", file=out)


if __name__ == "__main__":
    main()
