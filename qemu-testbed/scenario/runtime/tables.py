"""Aggregates a table that passes through a Parquet file, in Arrow's threads and allocator."""
# mypy: disable-error-code="import-not-found, import-untyped"

import sys
import zlib

import numpy as np
import pandas as pd

random = np.random.default_rng(4)
totals = pd.DataFrame({"key": ["0"], "value": [0]})
for _ in sys.stdin:
    keys, values = random.integers(50, size=(2, 1000))
    rows = pd.DataFrame({"key": keys.astype(str), "value": values})
    pd.concat([totals, rows]).to_parquet("rows.parquet", engine="pyarrow")
    totals = pd.read_parquet("rows.parquet", engine="pyarrow").groupby("key", as_index=False).sum()
    print(zlib.crc32(totals.to_csv().encode()), flush=True)
