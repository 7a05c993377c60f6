"""dask_counts.py CLUSTER NODE: Dask uses the CPUs of the cluster, and per process of one node."""
# mypy: disable-error-code="import-not-found"

import asyncio
import os
import sys

import dask.multiprocessing
import dask.threaded
from distributed import Client, LocalCluster


async def shape(**options: object) -> "list[int]":
    """The threads of each worker. An asynchronous cluster starts only when it is awaited."""
    specs = LocalCluster(asynchronous=True, dashboard_address=None, **options).worker_spec
    return [it["options"]["nthreads"] for it in specs.values()]


async def check_shapes(cluster: int, node: int) -> None:
    assert await shape(threads_per_worker=1) == [1] * cluster
    assert await shape(n_workers=cluster // node) == [node] * (cluster // node)
    assert await shape(n_workers=1) == [node]
    assert await shape(processes=False) == [node]
    assert await shape(n_workers=2, threads_per_worker=5) == [5, 5]


def main(cluster: int, node: int) -> None:
    assert (dask.multiprocessing.CPU_COUNT, dask.threaded.CPU_COUNT) == (cluster, node)
    with Client(dashboard_address=None, timeout=240) as client:
        threads = client.nthreads().values()
        assert sum(threads) == cluster and max(threads) <= node, threads
        assert client.gather(client.map(abs, range(-20, 0))) == list(range(20, 0, -1))
    asyncio.run(check_shapes(cluster, node))
    print("ok", flush=True)
    # The clusters that were never started would warn when they are collected.
    os._exit(0)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
