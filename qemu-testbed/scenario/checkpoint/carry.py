"""Portable jobs that carry local directories.

Runs as root on node1. The arguments name the cases.
"""

import contextlib
import json
import shlex
import subprocess
import sys
import time
from pathlib import Path

TOP = "/home/user/carried"
# The program does its first half, and then waits for SIGUSR1.
LEDGER = "python3 -S ledger.py 12 0 7"
DIGESTS = "find . -type f ! -name '*.ckpt' -exec cksum {} + | sort"


def sh(line, directory="/", status=0):
    """Runs a command as the ordinary user, and returns all of its output."""
    user = "setpriv --reuid user --regid user --init-groups --reset-env sh -ec"
    command = [*user.split(), f"exec 2>&1; cd {directory}; {line}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == status, f"{line}: status {done.returncode}: {done.stdout}"
    return done.stdout.strip()


def on(node, line):
    return sh(f"clusterctl run --on {node} -- sh -ec {shlex.quote(line)} </dev/null")


def has(text, part):
    assert part in text, f"expected {part!r} in {text!r}"


def same(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def eventually(what, condition):
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.5)


def show(job):
    return json.loads(sh(f"clusterctl job show {job} -o json"))


def copies(job):
    return [row["copy_on"] for row in show(job)["carried"]]


def fresh(name):
    path = Path(TOP, name)
    sh(f"rm -rf {path}; mkdir -p {path}; cp {Path(__file__).parent}/ledger.py {path}")
    return path


def start(directory, options="--portable"):
    # A move is refused while the balancer is moving the process.
    job = sh(f"clusterctl run -d --no-balance {options} -- {LEDGER} 2>/dev/null", directory)
    eventually("the first half", lambda: "step 6" in sh(f"clusterctl job logs {job}"))
    return job


@contextlib.contextmanager
def killing(job):
    try:
        yield job
    finally:
        sh(f"clusterctl job kill {job} -s KILL || true")


def move(job, node):
    print(sh(f"clusterctl job move {job} --to {node}"), file=sys.stderr)


def finish(job):
    said = sh(f"clusterctl job kill {job} -s USR1 >/dev/null; clusterctl job wait {job}")
    same(sh(f"clusterctl job logs {job}"), OUTPUT)
    return said


def write_back():
    """The new home has other files at the same path, which the job neither sees nor changes."""
    work = fresh("written")
    on("node2", f"mkdir -p {work}; echo other >{work}/journal")
    with killing(start(work)) as job:
        has(sh("clusterctl run -d --portable -- true", work, 125), f"job {job} already carries")
        move(job, "node2")
        move(job, "node3")
        has(sh(f"clusterctl job show {job}"), f"carries {work} of node1")
        # The second half reaches the copy through holonfs.
        sh(f"clusterctl migrate {job} --to node2")
        same(finish(job), "")
    same(sh(DIGESTS, work), FILES)
    same(on("node2", f"cat {work}/*; rm -r {work}"), "other")


def round_trip():
    """The second directory is in /tmp, where the job also has files of its own."""
    work, extra = fresh("returned"), fresh("/tmp/carried/extra")
    with killing(start(work, f"--carry {extra}")) as job:
        inside = f"clusterctl job exec {job} -- sh -ec"
        sh(f"{inside} 'echo own >/tmp/own'")
        move(job, "node2")
        sh(f"{inside} 'seq 400000 >{extra}/numbers; rm {extra}/ledger.py'")
        move(job, "node1")
        same(copies(job), [None, None])
        same(sh("ls; seq 400000 | cmp - numbers", extra), "numbers")
        same(sh(f"{inside} 'cat /tmp/own'"), "own")
        finish(job)
    same(sh(DIGESTS, work), FILES)
    sh("rm -r /tmp/carried")


def conflict():
    work = fresh("changed")
    with killing(start(work)) as job:
        move(job, "node2")
        before = sh(f"echo mine >latest; {DIGESTS}", work)
        move(job, "node1")
        same(copies(job), ["node1"])
        has(finish(job), f"{work}/latest has changed")
    same(sh(DIGESTS, work), before)
    has(sh(f"clusterctl job show {job}"), f"clusterctl job fetch {job}")
    has(sh(f"clusterctl job fetch {job} {work} || true"), "is not empty")
    has(sh(f"clusterctl job fetch {job} /fetched || true"), "Permission denied")
    fetch = f"cd; clusterctl job fetch {job} >/dev/null 2>&1; cd job-{job}; {DIGESTS}; rm -r $PWD"
    same(on("node3", fetch), FILES)
    stored = Path("/var/lib/holon/carried")
    eventually("the removal of the copy", lambda: not any(stored.glob(f"{job}-*")))


def gone():
    work = fresh("gone")
    with killing(start(work)) as job:
        move(job, "node2")
        sh(f"rm -r {work}")
        has(finish(job), "job fetch")
    assert not work.exists()
    sh(f"clusterctl job fetch {job} --discard")
    has(sh(f"clusterctl job fetch {job} {work} || true"), "discarded")


def exported():
    """The results of a job that is restored on another node go to the original too."""
    work = fresh("exported")
    with killing(start(work)) as job:
        on("node2", f"cd; clusterctl checkpoint {job} --to carried.ckpt --stop")
    restore = "cd; clusterctl restore carried.ckpt 2>/dev/null; rm carried.ckpt"
    with killing(on("node2", restore)) as job:
        same(copies(job), ["node2"])
        same(finish(job), "")
    same(sh(DIGESTS, work), FILES)


def refusals():
    has(sh("clusterctl run -d --portable -- true", "/home/user", 125), "--carry /home/user")
    for path, why in [("/etc", "system directory"), ("/root", "denied"), ("/none", "No such")]:
        has(sh(f"clusterctl run -d --carry {path} -- true", "/", 125), why)


def leave():
    """Starts two jobs for a power cut of node1. Only the first has left it by then."""
    move(start(fresh("left"), "--portable --name left"), "node2")
    job = start(fresh("crashed"), "--checkpoint-every 1h --name crashed")
    sh(f"clusterctl checkpoint {job}; echo later >{TOP}/crashed/notes; sync")


def after_the_boot():
    for name in ["left", "crashed"]:
        eventually(f"the results of {name}", lambda name=name: copies(name) == [None])
        same(sh(DIGESTS, f"{TOP}/{name}"), FILES)
        same(sh(f"clusterctl job logs {name}"), OUTPUT)
    same(sh(f"cat /var/lib/holon-replaced/{show('crashed')['job']}-*/notes"), "later")
    sh(f"rm -r {TOP}")


OUTPUT = sh("python3 -S ledger.py 12", fresh("plain"))
FILES = sh(DIGESTS, f"{TOP}/plain")
for case in sys.argv[1:]:
    globals()[case]()
