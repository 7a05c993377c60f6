"""numpy_worker.py NUMBER COUNT: one of COUNT workers that multiply matrices and check the products.

Once the file `spread` exists, it reports where it has computed the next rounds. It ends when all
workers have done that, because an earlier end would make room for the others at home.
"""
import importlib
import os
import sys
from pathlib import Path

SIZE, PRODUCTS, ROUNDS = 96, 10, 20
SLOT = Path("/proc/sys/holon/slot")

number, count = map(int, sys.argv[1:])
numpy = importlib.import_module("numpy")
# Small integers make the products exact, and numpy multiplies integers without OpenBLAS.
left, right = numpy.random.default_rng(number).integers(-99, 99, (2, SIZE, SIZE))
expected, left, right = left @ right, left.astype(float), right.astype(float)


def compute() -> str:
    for scale in range(PRODUCTS):
        assert ((scale * left) @ right == scale * expected).all(), "a product is wrong"
    return "at home" if SLOT.read_text().strip() == os.environ["HOME_SLOT"] else "away"


def meet(stage: str) -> None:
    Path(f"{stage}.{number}").touch()
    while not all(os.path.exists(f"{stage}.{other}") for other in range(count)):
        compute()


meet("imported")
if number == 0:
    print("computing", file=sys.stderr, flush=True)
while not os.path.exists("spread"):
    compute()
places = {compute() for _ in range(ROUNDS)}
assert " local " in Path("/proc/self/numa_maps").read_text(), "OpenBLAS has no memory policy"
meet("measured")
print(" and ".join(sorted(places)))
