"""Drains node1 of ordinary jobs, which take their files along.

Runs as root on node1. The arguments name the cases, each followed by any jobs, as in `case,3,4`.
"""

import contextlib
import json
import shlex
import subprocess
import sys
from collections import Counter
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
    said = sh(f"clusterctl drain node1 {options} 2>&1; true", 4 * LIMIT)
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


def are_all_up() -> bool:
    return sh("clusterctl status -o json | jq '.nodes_up == .nodes_total'") == "true"


def homes(jobs: list[int]) -> set[str]:
    return {show(job)["home"] for job in jobs}


def bring_back(jobs: list[int]) -> None:
    sh("clusterctl uncordon node1")
    eventually("the returns", lambda: homes(jobs) == {"node1"})
    for job in jobs:
        works(job)


def check_table(directory: Path, jobs: list[int]) -> None:
    written = (directory / "carry-table.out").read_text().splitlines()
    same(sorted(written), sorted(line for job in jobs for line in log(job)))


def refused(reason: str, options: str = "") -> None:
    said = " ".join(sh(f"clusterctl drain node1 {options} 2>&1; true").split())
    print(said, file=sys.stderr)
    assert "safe to power off: no" in said and reason in said


def shared() -> None:
    """Jobs that work in one project, or append to one file at home, get no separate copies."""
    with files():
        jobs = [start(name, WORK) for name in ("carry-one", "carry-two")]
        drain(jobs, "--dry-run")
        jobs.append(int(as_user("clusterctl run -d --restart exec -- sleep 1000", WORK)))
        why = f"it shares {WORK} with jobs {jobs[1]}, {jobs[2]}, and they cannot leave together"
        refused(f"{why} (job {jobs[2]}: it is restartable)", "--dry-run")
        drain(jobs, "--dry-run --independent")
        said = sh("clusterctl drain node1 --dry-run --allow-wait 2>&1")
        assert said.count("without its files: it shares") == 3 and "power off: yes" in said, said
        sh(f"clusterctl job kill {jobs[2]}; clusterctl job wait {jobs.pop()}; true")
        for job in jobs:
            finish(job)

        sleeper = "clusterctl run -d --portable -- sleep 1000"
        jobs = [int(as_user(sleeper, WORK)) for _ in range(2)]
        said = " ".join(sh(f"clusterctl job move {jobs[0]} --to node2 --dry-run 2>&1").split())
        assert f"warning: it shares {WORK} with job {jobs[1]}" in said, said
        for job in jobs:
            sh(f"clusterctl job kill {job}; clusterctl job wait {job}; true")

        # Each has the file open only for a moment, and a restart must not lose what is known.
        jobs = [start("carry-table", HOME) for _ in range(3)]
        sh("systemctl restart holond")
        eventually("the other nodes", are_all_up)
        drain(jobs)
        (host,) = homes(jobs)
        third = "node3" if host == "node2" else "node2"
        said = " ".join(sh(f"clusterctl job move {jobs[0]} --to {third} 2>&1; true").split())
        assert "moves only with them, to node1" in said, said
        # The stubs of the copy apply to each job, even when the one that has made them is gone.
        finish(jobs[2])
        for job in jobs[:2]:
            needs_the_disk(job)
        bring_back(jobs[:2])
        for job in jobs[:2]:
            finish(job)
        check_table(HOME, jobs)


def divided() -> None:
    """A job is refused after another of its group has left, which therefore comes back."""
    with files():
        # The module counts the writers of a deleted file only when a job is frozen.
        script = f"exec 3>gone; rm gone; trap : USR1; {APPEND} carry-table; :"
        jobs = [int(as_user(f"clusterctl run -d -- sh -c '{script}'", WORK))]
        jobs.append(start("carry-table", WORK))
        works(jobs[0])
        shell = sh("pgrep -f '^sh -c exec 3>gone'")
        with Path(f"/proc/{shell}/fd/3").open("w"):
            refused(f"cannot leave together: job {jobs[0]}: ")
        same((homes(jobs), [show(job).get("moves", 0) for job in jobs]), ({"node1"}, [0, 2]))
        for job in jobs:
            works(job)
        for job in jobs:
            finish(job)
        check_table(WORK, jobs)


def interrupted() -> None:
    """The runner kills a daemon or a job while these are stopped. The rest goes on together."""
    with files():
        jobs = [start("carry-table", WORK) for _ in range(3)]
        Path("/run/carry-victim").write_text(str(jobs[0]))
        print(sh("clusterctl drain node1 2>&1; true", 4 * LIMIT), file=sys.stderr)
        eventually("the daemons", are_all_up)
        print(sh("clusterctl drain node1 --watch 2>&1; true", 4 * LIMIT), file=sys.stderr)
        running = [job for job in jobs if show(job)["state"] == "running"]
        assert set(running) >= set(jobs[1:]), [show(job) for job in jobs]
        for job in running:
            works(job)
        same(len(homes(running)), 1)
        bring_back(running)
        for job in running:
            finish(job)
        if running != jobs:
            # It may have been killed between a row and the line of its log.
            extra = Counter((WORK / "carry-table.out").read_text().splitlines())
            extra.subtract(line for job in jobs for line in log(job))
            assert min(extra.values()) == 0 and extra.total() <= 1, extra
        else:
            check_table(WORK, jobs)


def end_run(job: int, name: str, by: int) -> None:
    """Ends a run of the sweep by a file that the job `by` creates."""
    sh(f"clusterctl job exec --cwd {WORK} {by} -- touch {name}.over && clusterctl job wait {job}")


def leave_sweep() -> None:
    """Starts a sweep, drains the node, and prints the numbers of the jobs."""
    here = Path(__file__).parent
    as_user(f"mkdir {WORK} && cp {here}/run.sh {here}/run.py {WORK} && echo 1 >{WORK}/counter")
    create = "pragma journal_mode = wal; create table runs (number)"
    as_user(
        f"python3 -S -c \"import sqlite3; sqlite3.connect('table.db').executescript('{create}')\"",
        WORK,
    )
    commands = ["bash run.sh a", "bash run.sh b", "python3 -S run.py c", "python3 -S run.py d"]
    jobs = [int(as_user(f"clusterctl run -d -- {command}", WORK)) for command in commands]
    for job in jobs:
        works(job)
    drain(jobs)
    same(len(homes(jobs)), 1)
    original = (WORK / "table.txt").read_text()
    works(jobs[0])
    same((WORK / "table.txt").read_text(), original)
    print(",".join(map(str, jobs)))


def sweep_away(*jobs: int) -> None:
    """Runs on node2 while node1 is off."""
    for job in jobs:
        works(job)
    end_run(jobs[0], "a", by=jobs[1])


def sweep_back(*jobs: int) -> None:
    """The rest of the sweep returns, leaves again, and ends away."""
    first, second, third, fourth = jobs
    try:
        bring_back([second, third, fourth])
        assert set(log(first)) <= set((WORK / "table.txt").read_text().splitlines())
        drain([second, third, fourth])
        original = (WORK / "table.txt").read_text()
        works(second)
        end_run(fourth, "d", by=second)
        end_run(second, "b", by=third)
        same((WORK / "table.txt").read_text(), original)
        end_run(third, "c", by=third)
        table = sorted((WORK / "table.txt").read_text().splitlines())
        count = int((WORK / "counter").read_text()) - 1
        same(table, sorted(sh(f"seq {count} | factor").splitlines()))
        same(table, sorted(log(first) + log(second)))
        query = "sqlite3.connect('table.db').execute('select number from runs').fetchall()"
        numbers = as_user(f'python3 -S -c "import sqlite3; print(*[n for n, in {query}])"', WORK)
        same(numbers.split(), sorted(log(third) + log(fourth), key=int))
        check_files(numbers.split())
        eventually("the removal", lambda: not list(Path("/var/lib/holon/carried").glob("shared-*")))
    finally:
        sh(f"clusterctl uncordon node1; rm -rf {WORK}")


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
        name, *numbers = case.split(",")
        globals()[name](*map(int, numbers))
