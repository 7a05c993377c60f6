"""Lets joblib, Snakemake and Dask count the CPUs of the cluster when they start processes.

They limit their count to the CPU mask, and have no variable that could raise it. So the function
that each of them asks is wrapped when its module is imported. Every Python program in a job loads
this file, which therefore imports nothing that the interpreter has not loaded already.
"""
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any


def cluster_count() -> int:
    """The count for tools, or 0 if the job has none or the user has restricted this process."""
    count = os.environ.get("HOLON_NPROC", "")
    is_chosen = os.environ.get("PYTHON_CPU_COUNT", count) != count or "cpu_count" in sys._xoptions
    return int(count) if count.isdecimal() and not is_chosen and not is_bound() else 0


def is_bound() -> bool:
    own = len(os.sched_getaffinity(0))
    # Asking about the job's init takes a guest home, so the usual case must not need that.
    return own < os.sysconf("SC_NPROCESSORS_ONLN") and own < len(os.sched_getaffinity(1))


def resolving(effective_n_jobs: "Callable[..., int]") -> "Callable[..., int]":
    """Wraps the method with which a backend of joblib turns n_jobs into a number of workers."""

    def wrapper(self: object, n_jobs: "int | None") -> int:
        if n_jobs is not None and n_jobs < 0 and "LOKY_MAX_CPU_COUNT" not in os.environ:
            count = cluster_count()
            n_jobs = max(count + 1 + n_jobs, 1) if count else n_jobs
        return effective_n_jobs(self, n_jobs)

    return wrapper


def adjust_joblib(module: "ModuleType") -> None:
    # Threads cannot spread, so their backend and joblib.cpu_count() keep the node's count.
    for name in ("LokyBackend", "MultiprocessingBackend"):
        backend = getattr(module, name, None)
        if backend is not None:
            backend.effective_n_jobs = resolving(backend.effective_n_jobs)


def adjust_snakemake(module: "ModuleType") -> None:
    node_count = getattr(module, "available_cpu_count", None)
    if node_count is not None:
        vars(module)["available_cpu_count"] = lambda: cluster_count() or node_count()


def sizing(start: "Callable[..., Any]", node_count: int) -> "Callable[..., Any]":
    """Wraps what starts a Dask cluster, and completes its numbers of workers and their threads."""
    import functools
    import inspect

    signature = inspect.signature(start)

    @functools.wraps(start)
    def wrapper(*arguments: object, **options: object) -> object:
        call, count = signature.bind(*arguments, **options), cluster_count()
        given = call.arguments
        workers, threads = given.get("n_workers"), given.get("threads_per_worker")
        if count and given.get("processes") in (None, True) and not given.get("worker_class"):
            if workers is None and threads:
                given["n_workers"] = max(count // threads, 1)
            elif workers and threads is None:
                given["threads_per_worker"] = min(-(-count // workers), node_count)
        return start(*call.args, **call.kwargs)

    return wrapper


def adjust_dask(module: "ModuleType") -> None:
    # dask.system.CPU_COUNT also sizes the thread pools of single processes, so it stays as it is.
    names = vars(module)
    if "CPU_COUNT" not in names or not cluster_count():
        return
    if module.__name__ == "dask.multiprocessing":
        names["CPU_COUNT"] = cluster_count()
    elif module.__name__ == "distributed.deploy.utils" and "nprocesses_nthreads" in names:
        module.nprocesses_nthreads.__defaults__ = (cluster_count(),)
    elif "LocalCluster" in names:
        module.LocalCluster.__init__ = sizing(module.LocalCluster.__init__, module.CPU_COUNT)
    elif "SubprocessCluster" in names:
        names["SubprocessCluster"] = sizing(module.SubprocessCluster, module.CPU_COUNT)


ADJUSTMENTS = {
    "joblib._parallel_backends": adjust_joblib,
    "snakemake.utils": adjust_snakemake,
    "dask.multiprocessing": adjust_dask,
    "distributed.deploy.utils": adjust_dask,
    "distributed.deploy.local": adjust_dask,
    "distributed.deploy.subprocess": adjust_dask,
}


class Finder:
    """Has the other finders locate these modules, and adjusts each after it has been executed."""

    def find_spec(
        self, name: str, path: "Sequence[str] | None", target: "ModuleType | None" = None
    ) -> "ModuleSpec | None":
        if name not in ADJUSTMENTS:
            return None
        later = [it for it in sys.meta_path[sys.meta_path.index(self) + 1:]
                 if hasattr(it, "find_spec")]
        spec = next(filter(None, (it.find_spec(name, path, target) for it in later)), None)
        if spec is None or spec.loader is None or not hasattr(spec.loader, "exec_module"):
            return spec
        execute = spec.loader.exec_module

        def execute_and_adjust(module: "ModuleType") -> None:
            execute(module)
            # The loader of an archive serves all modules in it.
            if module.__name__ == name:
                ADJUSTMENTS[name](module)

        spec.loader.exec_module = execute_and_adjust  # type: ignore[method-assign]
        return spec


def install() -> None:
    sys.meta_path.insert(0, Finder())
