"""pool.py light|busy: gives batches of tasks to a process pool, until the file `stop` exists.

A light task mostly sleeps. After each batch, this prints a checksum of what the workers have
returned and written, and how many tasks they have counted. It exits with status 245 if it has lost
a worker.
"""
import multiprocessing
import os
import sys
import time
import zlib
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path

IS_BUSY = sys.argv[1] == "busy"
TASK_S = 2
WORKERS = 4
TASKS = range(WORKERS)
FORK = multiprocessing.get_context("fork")
counter = FORK.Value("i", 0)


def task(number: int) -> int:
    with counter.get_lock():
        counter.value += 1
    # A second instance of the task would find the file.
    with open(f"task{number}", "x") as file:
        value = number
        for step in range(20_000):
            value = (value * 31 + step) % 1_000_003
        file.write(f"{value}\n")
    if IS_BUSY:
        end = time.process_time() + TASK_S
        while time.process_time() < end:
            sum(range(50_000))
    else:
        time.sleep(TASK_S)
    return value


def batch(executor: ProcessPoolExecutor) -> str:
    checksum = zlib.crc32(repr(list(executor.map(task, TASKS))).encode())
    for number in TASKS:
        checksum = zlib.crc32(Path(f"task{number}").read_bytes(), checksum)
        os.unlink(f"task{number}")
    with counter.get_lock():
        count, counter.value = counter.value, 0
    return f"{checksum:08x} of {count} tasks"


def main() -> None:
    with ProcessPoolExecutor(WORKERS, FORK) as executor:
        while True:
            print("result", batch(executor), flush=True)
            if os.path.exists("stop"):
                return


try:
    main()
except FileExistsError as error:
    print("result of a task that has run twice:", error, flush=True)
    raise
except BrokenProcessPool:
    sys.exit(245)
