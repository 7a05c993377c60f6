"""Clusters points in OpenMP's threads, and grows a forest on the result."""
# mypy: disable-error-code="import-not-found, import-untyped"

import sys
import zlib

import numpy as np
from sklearn.cluster import KMeans
from sklearn.ensemble import RandomForestClassifier

CENTERS = 1000 * np.eye(3)

random = np.random.default_rng(3)
# With n_jobs, its threads race for the warning filters, so its output would depend on timing.
forest = RandomForestClassifier(2, max_depth=4, random_state=3)
digest = 0
for _ in sys.stdin:
    points = CENTERS[random.integers(3, size=600)] + random.integers(100, size=(600, 3))
    labels = KMeans(3, init=CENTERS).fit_predict(points)
    forest.fit(points, (labels + (points[:, 0] % 100 > 40)) % 3)
    digest = zlib.crc32(forest.predict(points), digest)
    print(digest, flush=True)
