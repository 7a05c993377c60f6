"""Multiplies matrices in OpenBLAS's threads, and keeps the product in a mapped file.

The programs here compute integers, or round to them, so their output is the same on every CPU.
"""
# mypy: disable-error-code="import-not-found, import-untyped"

import sys
import zlib

import numpy as np

SIZE = 128

random = np.random.default_rng(1)
product = np.memmap("product", float, "w+", shape=(SIZE, SIZE))
for _ in sys.stdin:
    factor = random.integers(100, size=(SIZE, SIZE)).astype(float)
    product[:] = ((product + factor) @ factor).astype(int) % 1009
    print(zlib.crc32(product), flush=True)
