"""databases.py [CASE...]: open files keep their inode numbers, so SQLite keeps writing."""
import contextlib
import sqlite3
import sys
from pathlib import Path

from jobs import CTL, Job, drained, play, run
from stage import AS_USER, eventually, sh

WORK = Path("/home/user/databases")
FILE = WORK.with_suffix(".ckpt")
STEPS = 3


def start(options: str) -> Job:
    sh(f"rm -rf {WORK}; {AS_USER} mkdir {WORK}")
    return run(WORK, f"database_user.py {STEPS}", options)


def finish(job: Job) -> None:
    job.step("closed")
    job.wait()
    for mode, first in ("delete", 0), ("wal", 0), ("truncate", 1):
        with contextlib.closing(sqlite3.connect(WORK / f"{mode}.db")) as database:
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            rows = database.execute("select number from steps").fetchall()
        assert rows == [(it,) for step in range(first, STEPS) for it in (step, -step)], rows


def moved() -> None:
    job = start("--portable")
    for step in 1, 2:
        job.move_on()
        job.step(f"ready {step}")
    finish(job)


def returned() -> None:
    job = start("")
    with drained():
        job.step("ready 1")
    eventually("the return", lambda: job.show()["home"] == "node1")
    job.step("ready 2")
    finish(job)


def restored() -> None:
    job = start("--portable")
    job.move_on()
    for step in 1, 2:
        sh(f"{CTL} checkpoint {job.number} --to {FILE} --stop")
        sh(f"{CTL} job wait {job.number}; :")
        job = Job(WORK, f"restore {FILE}")
        job.step(f"ready {step}")
    finish(job)


def away() -> None:
    """A process that has left the new home sees the same numbers."""
    sh(f"{AS_USER} mkdir {WORK}")
    script = "exec 3>log; trap \"stat -c id=%d:%i log\" WINCH; kill -WINCH $$; echo ready $$"
    options = "--on node1 --portable --no-balance"
    job = Job(WORK, f"run -d {options} -- sh -c '{script}; while :; do sleep 600 & wait; done'")
    first, _, pid = job.log().split()
    job.move_on()
    sh(f"{CTL} migrate {job.number}.{pid} --to node3")
    job.step(f"{pid}\nid=")
    assert job.log().split()[-1] == first, job.log()


play([globals()[it] for it in sys.argv[1:]] or [moved, returned, restored, away], f"{WORK} {FILE}")
