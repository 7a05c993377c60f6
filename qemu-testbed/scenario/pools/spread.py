"""spread.py KIND: runs a pool with more workers than the node has CPUs, which have to spread."""
import importlib
import multiprocessing
import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import tasks

WORKERS = len(os.sched_getaffinity(0)) + 1
NUMBERS = range(tasks.TASKS)
SQUARES = [number**2 for number in NUMBERS]


def standard_library(kind: str, method: str) -> None:
    context = multiprocessing.get_context(method)
    counter = context.Value("i", 0)
    if kind == "pool":
        with context.Pool(WORKERS, tasks.share, (counter,)) as pool:
            assert pool.map(tasks.square, NUMBERS, 1) == SQUARES
    else:
        with ProcessPoolExecutor(WORKERS, context, tasks.share, (counter,)) as executor:
            assert list(executor.map(tasks.square, NUMBERS)) == SQUARES
    with counter.get_lock():
        assert counter.value == tasks.TASKS, counter.value


def main(kind: str) -> None:
    if kind == "joblib":
        joblib = importlib.import_module("joblib")
        assert joblib.Parallel(WORKERS)(map(joblib.delayed(tasks.square), NUMBERS)) == SQUARES
    elif kind == "pytest":
        suite = Path(__file__).with_name("test_tasks.py")
        words = f"-m pytest -q -p no:cacheprovider -n {WORKERS} {suite}".split()
        subprocess.run([sys.executable, *words], check=True)
    else:
        standard_library(*kind.split("-"))
    assert tasks.SPREAD.exists(), "no worker has stayed on another node from one task to the next"


if __name__ == "__main__":
    main(sys.argv[1])
