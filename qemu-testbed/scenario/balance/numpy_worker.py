"""numpy_worker.py COUNT: starts COUNT workers that multiply matrices and check the products.

They are forked after numpy has been imported, so each has the memory policy of OpenBLAS before it
can be moved. Once the file `spread` exists, each reports where it has computed the next round. It
ends when all have done that, because an earlier end would make room for the others at home.
"""
import importlib
import multiprocessing
import os
import sys
from pathlib import Path

# OpenBLAS divides a product of this size among its threads.
SIZE, PRODUCTS = 96, 2
SLOT = Path("/proc/sys/holon/slot")

count = int(sys.argv[1])
numpy = importlib.import_module("numpy")
# Small integers make the products exact, and numpy multiplies integers without OpenBLAS.
left, right = (numpy.arange(2 * SIZE * SIZE) ** 2 % 199 - 99).reshape(2, SIZE, SIZE)
expected, left, right = left @ right, left.astype(float), right.astype(float)


def compute() -> str:
    for scale in range(PRODUCTS):
        assert ((scale * left) @ right == scale * expected).all(), "a product is wrong"
    return "at home" if SLOT.read_text().strip() == os.environ["HOME_SLOT"] else "away"


def check_policy() -> None:
    assert " local " in Path("/proc/self/numa_maps").read_text(), "OpenBLAS has no memory policy"


def work(number: int) -> None:
    while not os.path.exists("spread"):
        compute()
    place = compute()
    check_policy()
    Path(f"measured.{number}").touch()
    while not all(os.path.exists(f"measured.{other}") for other in range(count)):
        compute()
    print(place)


compute()
check_policy()
context = multiprocessing.get_context("fork")
workers = [context.Process(target=work, args=(number,)) for number in range(count)]
for worker in workers:
    worker.start()
print("computing", file=sys.stderr, flush=True)
for worker in workers:
    worker.join()
sys.exit(any(worker.exitcode for worker in workers))
