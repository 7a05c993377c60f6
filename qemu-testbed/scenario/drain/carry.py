"""Drains node1 of ordinary jobs, which take their files along.

Runs as root on node1. The arguments name the cases.
"""

import contextlib
import json
import shlex
import subprocess
import sys
from pathlib import Path

from login import LIMIT, SSH, account, allow_logins, eventually, login_jobs, same, sh

HOME = Path("/home/user")
WORK = HOME / "carry-work"
APPEND = f"perl {HOME}/carry-append.pl"
# Shows whether a login has had no job, has lost its job, or has lost its program.
LOGIN_STATE = (
    f"exec 2>&1; set -x; tail -n 3 {WORK}/nohup.out; ps -u user -o pid,stat,cgroup:80,args;"
    " clusterctl job list --all | tail -n 4; clusterctl events | tail -n 12; clusterctl node list;"
    " for part in '-u holond -n 15' '-k -n 5' '-n 30'; do journalctl -q $part; done; true"
)


def as_user(line, directory=HOME):
    quoted = shlex.quote(f"cd {directory} && {line}")
    return sh(f"setpriv --reuid user --regid user --init-groups --reset-env sh -c {quoted}")


def show(job):
    return json.loads(sh(f"clusterctl job show {job} -o json"))


def rows(job):
    return [row for row in json.loads(sh("clusterctl ps -o json"))["items"] if row["job"] == job]


def log(job):
    return sh(f"clusterctl job logs {job}").splitlines()


def status():
    return " ".join(sh("clusterctl status 2>&1; true").split())


def works(job):
    before = len(log(job))
    eventually(f"job {job} to write", lambda: len(log(job)) > before + 1)


def start(name, directory):
    job = int(as_user(f"clusterctl run -d -- {APPEND} {name}", directory))
    eventually(f"job {job} to start", lambda: log(job))
    return job


def nohup(command):
    """Starts a command in an interactive login, logs out, and returns the job."""
    typed = f"cd {WORK}\nnohup {command} &\nuntil [ -s nohup.out ]; do sleep 1; done\n"
    typed += "echo init: $(cat /proc/1/comm); exit\n"
    ssh, keys = [SSH[0], "-tt", *SSH[1:]], typed.encode()
    done = subprocess.run(ssh, input=keys, capture_output=True, timeout=LIMIT, check=False)
    jobs = [row["job"] for row in login_jobs()]
    assert (done.returncode, len(jobs)) == (0, 1), f"{done}\n{sh(LOGIN_STATE)}"
    (job,) = jobs
    eventually("the logout", lambda: len(rows(job)) == 1)
    return job


def drain(jobs, options=""):
    said = sh(f"clusterctl drain node1 {options} 2>&1; true")
    print(said, file=sys.stderr)
    assert "safe to power off: yes" in said
    for job in jobs:
        lines = [line for line in said.splitlines() if line.startswith(f"  job {job} ")]
        assert any("waits for node1 if" in line for line in lines), f"job {job} is not named"


def needs_the_disk(job):
    sh(f"clusterctl job kill {job} -s USR2")
    eventually(f"job {job} to wait", lambda: any(row.get("waits_for") for row in rows(job)))


def finish(job):
    sh(f"clusterctl job kill {job} -s USR1 && clusterctl job wait {job}")


def check_files(output, *paths):
    same(output, [str(number + 1) for number in range(len(output))])
    for path in paths:
        same(Path(path).read_text().splitlines(), output)


@contextlib.contextmanager
def files():
    as_user(f"mkdir {WORK} && echo unused >carry-unused")
    as_user(f"cp {Path(__file__).parent}/append.pl carry-append.pl")
    try:
        yield
    finally:
        sh(f"clusterctl uncordon node1; rm -rf {HOME}/carry-* /tmp/carry-*")


@contextlib.contextmanager
def upgraded(path):
    sh(f"ln {path} {path}.old && cp {path} {path}.new && echo >>{path}.new && mv {path}.new {path}")
    try:
        yield
    finally:
        sh(f"mv {path}.old {path}")


def round_trip():
    """Two jobs in the home directory and a nohup program leave, keep writing, and return."""
    with account(), files():
        left = nohup(f"{APPEND} carry-left")
        first, second = start("carry-first", HOME), start("carry-second", HOME)
        jobs = [left, first, second]
        assert "--carry" in sh("clusterctl drain node1 --no-carry --dry-run")
        drain(jobs, "--dry-run")
        drain(jobs)
        original = (HOME / "carry-first.out").read_text()
        works(first)
        works(second)
        same((HOME / "carry-first.out").read_text(), original)
        needs_the_disk(second)
        as_user("echo new >carry-meanwhile")
        with upgraded("/usr/bin/perl"):
            sh("clusterctl uncordon node1")
            eventually("the returns", lambda: all(show(job)["home"] == "node1" for job in jobs))
        works(second)
        assert not any(show(job).get("portable") for job in jobs)
        for pid in sh("pgrep -f '^perl .*carry-append'").split():
            assert "NoNewPrivs:\t0" in Path(f"/proc/{pid}/status").read_text()
        finish(left)
        output = (WORK / "nohup.out").read_text().splitlines()
        check_files(output, WORK / "carry-left.out", "/tmp/carry-left.out")
        finish(second)
        check_files(log(second), HOME / "carry-second.out", "/tmp/carry-second.out")

        # A job can leave again, and its results arrive even if it ends while it is away.
        sh(f"clusterctl migrate {first} --to node2")
        drain([first], "--allow-wait")
        works(first)
        finish(first)
        sh("clusterctl uncordon node1")
        output, paths = log(first), [HOME / "carry-first.out", Path("/tmp/carry-first.out")]
        eventually("its results", lambda: all(it.read_text().split() == output for it in paths))
        check_files(output)
        same(as_user("cat carry-meanwhile carry-unused"), "new\nunused")


def on_request():
    """A job that its user has moved stays away until it needs a file that it has left behind."""
    with files():
        job = start("carry-moved", WORK)
        as_user(f"clusterctl job move {job} --to node2")
        works(job)
        works(job)
        row = show(job)
        same((row["home"], row["stays_away"], row.get("moving_to")), ("node2", True, None))
        sh(f"clusterctl job kill {job} -s USR2")
        eventually("the return", lambda: show(job)["home"] == "node1")
        works(job)
        finish(job)
        check_files(log(job), WORK / "carry-moved.out", "/tmp/carry-moved.out")


def locks():
    """A job's lock stays taken while it is away, and does not keep it from returning."""

    def is_locked():
        return as_user("flock -n lock true || echo taken", WORK) == "taken"

    with files():
        job = int(as_user(f"clusterctl run -d -- flock -F lock {APPEND} carry-locked", WORK))
        works(job)
        drain([job])
        eventually("the lock of the original", is_locked)
        sh("clusterctl uncordon node1")
        eventually("the return", lambda: show(job)["home"] == "node1")
        assert is_locked()
        drain([job])
        eventually("the lock of the original", is_locked)
        finish(job)
        eventually("the release", lambda: not is_locked())


def shared():
    """Jobs that work in one project, or append to one file at home, get no separate copies."""

    def stay(jobs, directory, options=""):
        said = " ".join(sh(f"clusterctl drain node1 {options} 2>&1; true").split())
        assert "safe to power off: no" in said and "--independent" in said, said
        for job, other in zip(jobs, reversed(jobs), strict=True):
            assert f"it shares {directory} with job {other}" in said, said
            same(show(job)["home"], "node1")

    with files():
        jobs = [start(name, WORK) for name in ("carry-one", "carry-two")]
        stay(jobs, WORK, "--dry-run")
        drain(jobs, "--dry-run --independent")
        said = sh("clusterctl drain node1 --dry-run --allow-wait 2>&1")
        assert said.count("without its files: it shares") == 2 and "power off: yes" in said, said
        for job in jobs:
            finish(job)

        sleeper = "clusterctl run -d --portable -- sleep 1000"
        jobs = [int(as_user(sleeper, WORK)) for _ in range(2)]
        said = " ".join(sh(f"clusterctl job move {jobs[0]} --to node2 --dry-run 2>&1").split())
        assert f"warning: it shares {WORK} with job {jobs[1]}" in said, said
        for job in jobs:
            sh(f"clusterctl job kill {job}; clusterctl job wait {job}; true")

        # Each has the file open only for a moment, and a restart must not lose what is known.
        jobs = [start("carry-table", HOME) for _ in range(2)]
        sh("systemctl restart holond")
        nodes_up = "clusterctl status -o json | jq '.nodes_up == .nodes_total'"
        eventually("the other nodes", lambda: sh(nodes_up) == "true")
        stay(jobs, HOME)
        for job in jobs:
            finish(job)
        rows_written = len((HOME / "carry-table.out").read_text().splitlines())
        same(rows_written, sum(len(log(job)) for job in jobs))


def conflict():
    """A job cannot return, because its output has changed. Its waiting call fails."""
    with files():
        job = start("carry-stuck", WORK)
        drain([job])
        works(job)
        needs_the_disk(job)
        as_user("echo edited >carry-stuck.out", WORK)
        sh("clusterctl uncordon node1")
        eventually("the warning", lambda: f"job {job} cannot return" in status())
        subprocess.run(["clusterctl", "job", "wait", str(job)], timeout=130 + LIMIT, check=False)
        *output, last = log(job)
        same(last, "carry-unused: Object is remote")
        events = sh(f"clusterctl events | grep -w {job}")
        assert "return-refused" in events and "file-unavailable" in events, events
        same((WORK / "carry-stuck.out").read_text(), "edited\n")
        eventually("the warning", lambda: f"results of job {job} were not written" in status())
        # The results have to leave the node on which the job has ended.
        holder = show(job)["home"]
        said = sh(f"clusterctl drain {holder} 2>&1; clusterctl uncordon {holder}")
        assert f"results of job {job} ->" in said and "power off: yes" in said, said
        as_user(f"clusterctl job fetch {job} carry-fetched")
        check_files(output, f"{HOME}/carry-fetched{WORK}/carry-stuck.out")


def leave_ledger():
    """Leaves `ledger.py` behind under nohup, drains the node, and prints the job's number."""
    as_user(f"mkdir {WORK} && cp /var/tmp/checkpoint/ledger.py {WORK}")
    # The node's disk is discarded afterwards, so nothing is undone.
    allow_logins()
    job = nohup("python3 ledger.py 40 0.2 20")
    drain([job])
    print(job)


if __name__ == "__main__":
    for case in sys.argv[1:]:
        globals()[case]()
