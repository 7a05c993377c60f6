"""Jobs with checkpoints from one directory use all nodes, and leave the results of one machine.

Runs as root on node1.
"""

import json
import subprocess
from collections import Counter
from pathlib import Path

from stage import AS_USER, eventually, sh

WORK = Path("/home/user/spread")
# Each computes until it gets SIGUSR1, and then exits with its argument.
COMPUTE = 'trap "go=" USR1; go=1; echo begun >&3; while [ "$go" ]; do :; done'
SCRIPTS = {
    "own": f'exec 3>"out-$1"; {COMPUTE}; echo "$(cat input) $1" >&3; exit "$1"',
    # Nothing but the script shows that these have a file in common.
    "common": f'exec 3>&1; {COMPUTE}; echo "$1" >>results.csv; exit "$1"',
}


def start(option: str, script: str, number: int) -> int:
    run = f"clusterctl run {option} --checkpoint-every 5m -- ./{script} {number}"
    return int(sh(f"cd {WORK}; {AS_USER} {run} </dev/null"))


def items(command: str) -> list[dict]:
    return json.loads(sh(f"clusterctl {command} -o json"))["items"]


def rows() -> list[dict]:
    return [row for row in items("job list") if row["job"] in jobs]


def are_spread(**wanted: int) -> bool:
    settled = [it for it in rows() if it.get("checkpoint") and not it.get("moving_to")]
    return Counter(row["home"] for row in settled) == wanted


def is_explained(job: int) -> bool:
    reasons = [it.get("object") or "" for it in items("events") if it.get("job") == job]
    return any(f"it shares {WORK}/results.csv with job" in it for it in reasons)


sh(f"rm -rf {WORK}; mkdir {WORK}; echo data >{WORK}/input")
for name, text in SCRIPTS.items():
    (WORK / name).write_text(f"#!/bin/sh\n{text}\n")
sh(f"chmod +x {WORK}/own {WORK}/common; chown -R user: {WORK}")
jobs: dict[int, int] = {}
try:
    # These two are the only ones that the overload could move at first.
    common = [start("-d", "common", number) for number in (0, 1)]
    jobs.update(zip(common, (0, 1), strict=True))
    jobs[start("-d --no-balance", "own", 2)] = 2
    eventually("the reason to stay", lambda: all(map(is_explained, common)))
    jobs.update({start("-d", "own", number): number for number in (3, 4)})
    eventually("two moves", lambda: are_spread(node1=3, node2=1, node3=1))
    jobs.update({start("-q", "own", number): number for number in (5, 6)})
    eventually("their checkpoints", lambda: all(it.get("checkpoint") for it in rows()))
    eventually("the queued jobs", lambda: are_spread(node1=3, node2=2, node3=2))
    moves = {jobs[row["job"]]: row.get("moves", 0) for row in rows()}
    assert moves == {number: int(number > 2) for number in range(7)}, moves
    for job in jobs:
        sh(f"clusterctl job kill {job} -s USR1")
    for job, number in jobs.items():
        status = subprocess.call(["clusterctl", "job", "wait", str(job)])
        assert status == number, f"job {job} has ended with {status}, not {number}"
except BaseException:
    subprocess.call("{ clusterctl job list; clusterctl events | tail -40; } >&2", shell=True)
    for job in jobs:
        subprocess.call(["clusterctl", "job", "kill", str(job), "-s", "KILL"])
    raise
found = {it.name: it.read_text() for it in WORK.iterdir() if it.name not in SCRIPTS}
assert sorted(found.pop("results.csv").split()) == ["0", "1"]
assert found == {"input": "data\n"} | {f"out-{n}": f"begun\ndata {n}\n" for n in range(2, 7)}, found
for kept in items("files list"):
    if kept.get("job") in jobs:
        sh(f"clusterctl files free {kept['id']}")
sh(f"rm -r {WORK}")
