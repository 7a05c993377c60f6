"""pool.py light|busy: gives batches of tasks to a process pool, until the file `stop` exists.

A light task mostly sleeps. After each batch, this prints its number, a checksum of what the workers
have returned and written, and how many tasks they have counted, and appends that line to the file
`results`. It exits with status 245 if it has lost a worker.
"""
import itertools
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
# A busy pool computes only in the first batches of each cycle. Its workers would otherwise take all
# of the host's cores from the nodes that boot or take a job over.
BUSY_BATCHES = 3
CYCLE = 9
WORKERS = 4
TASKS = range(WORKERS)
FORK = multiprocessing.get_context("fork")
counter = FORK.Value("i", 0)


def task(number: int, is_busy: bool) -> int:
    with counter.get_lock():
        counter.value += 1
    # A second instance of the task would find the file.
    with open(f"task{number}", "x") as file:
        value = number
        for step in range(20_000):
            value = (value * 31 + step) % 1_000_003
        file.write(f"{value}\n")
    if is_busy:
        end = time.process_time() + TASK_S
        while time.process_time() < end:
            sum(range(50_000))
    else:
        time.sleep(TASK_S)
    return value


def batch(executor: ProcessPoolExecutor, is_busy: bool) -> str:
    values = executor.map(task, TASKS, itertools.repeat(is_busy))
    checksum = zlib.crc32(repr(list(values)).encode())
    for number in TASKS:
        checksum = zlib.crc32(Path(f"task{number}").read_bytes(), checksum)
        os.unlink(f"task{number}")
    with counter.get_lock():
        count, counter.value = counter.value, 0
    return f"{checksum:08x} of {count} tasks"


def main() -> None:
    with ProcessPoolExecutor(WORKERS, FORK) as executor:
        for done in itertools.count():
            line = f"result {done + 1} {batch(executor, IS_BUSY and done % CYCLE < BUSY_BATCHES)}"
            with open("results", "a") as file:
                print(line, file=file)
            print(line, flush=True)
            if os.path.exists("stop"):
                return


try:
    main()
except FileExistsError as error:
    print("result of a task that has run twice:", error, flush=True)
    raise
except BrokenProcessPool:
    sys.exit(245)
