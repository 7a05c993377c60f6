"""Runs tasks in joblib's default pool of processes, which get a large array as a mapped file."""
# mypy: disable-error-code="import-not-found, import-untyped"

import sys

import numpy as np
from joblib import Parallel, delayed


def task(numbers, state, part):
    assert isinstance(numbers, np.memmap)
    return int((numbers[part::4] * state % 1009).sum())


# joblib maps arrays above 1 MB.
numbers, state = np.arange(140_000), 1
with Parallel(n_jobs=2) as pool:
    for line in sys.stdin:
        sums = pool(delayed(task)(numbers, state, part) for part in range(4))
        state = (state + sums[0] * sums[3] + int(line)) % 1_000_003
        print(state, sums, flush=True)
