"""Solves dense and sparse equations, and convolves the solutions with a threaded FFT."""
# mypy: disable-error-code="import-not-found, import-untyped"

import sys
import zlib

import numpy as np
from scipy import fft, linalg, sparse
from scipy.sparse.linalg import spsolve

SIZE = 120

random = np.random.default_rng(2)
band = sparse.diags_array([1.0, 4.0, 1.0], offsets=[-1, 0, 1], shape=(SIZE, SIZE), format="csc")
state = np.arange(SIZE)
for _ in sys.stdin:
    matrix = random.integers(10, size=(SIZE, SIZE)) + 2000 * np.eye(SIZE)
    solutions = [linalg.solve(matrix, matrix @ state), spsolve(band, band @ (state + 1))]
    spectra = fft.rfft(np.rint(solutions * 32), workers=2)
    state = np.rint(fft.irfft(spectra[0] * spectra[1])).astype(int)
    state = (state + random.integers(100, size=SIZE)) % 1009
    print(zlib.crc32(state), flush=True)
