"""A computation that appends to, overwrites, renames and deletes files in its working directory.

Usage: ledger.py STEPS [PAUSE_SECONDS [GATE_STEP,... [hurry]]]

Each step depends on the program's memory and on all its files, so the output changes if either is
rolled back without the other. Before a GATE_STEP it waits for SIGUSR1; an earlier one counts.
With `hurry`, an earlier signal also ends the pauses. If LEDGER_MODULE names a module, each step
imports that anew, and fails unless it is in the active virtual environment.
"""

import importlib
import os
import signal
import sys
import time
import zlib


def checksum(value: int) -> int:
    """Adds the names and the content of all the program's files to a checksum."""
    parts = [f"parts/{name}" for name in sorted(os.listdir("parts"))]
    for path in ["journal", "table", "latest", *parts]:
        with open(path, "rb") as file:
            value = zlib.crc32(path.encode() + file.read(), value)
    return value


def create(path: str, content: bytes) -> None:
    with open(path, "xb") as file:
        file.write(content)


def import_anew(name: str) -> None:
    sys.modules.pop(name, None)
    path = importlib.import_module(name).__file__ or ""
    if not path.startswith(os.environ["VIRTUAL_ENV"]):
        sys.exit(f"{name} comes from {path}")


def main(steps: str, pause: str = "0", gate: str = "0", hurry: str = "") -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    os.mkdir("parts")
    journal = os.open("journal", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    table = os.open("table", os.O_RDWR | os.O_CREAT, 0o644)
    value = 0
    for step in range(1, int(steps) + 1):
        if str(step) in gate.split(","):
            signal.sigwait([signal.SIGUSR1])
        if module := os.environ.get("LEDGER_MODULE"):
            import_anew(module)
        entry = f"{step} {value:08x}\n".encode()
        os.write(journal, entry)
        os.pwrite(table, entry, value % 20_000)
        create("latest.new", entry)
        os.rename("latest.new", "latest")
        create(f"parts/{step}.open", entry * 500)
        if step > 1:
            os.rename(f"parts/{step - 1}.open", f"parts/{step - 1}")
        if step > 4:
            os.unlink(f"parts/{step - 4}")
        value = checksum(value)
        print(f"step {step}: {value:08x}", flush=True)
        if not (hurry and signal.SIGUSR1 in signal.sigpending()):
            time.sleep(float(pause))


if __name__ == "__main__":
    main(*sys.argv[1:])
