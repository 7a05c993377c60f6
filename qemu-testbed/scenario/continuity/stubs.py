"""stubs.py [CASE...]: a job never takes a file that it has left behind for missing or empty."""
import sys
from pathlib import Path

from jobs import CTL, Job, drained, play, run
from stage import AS_USER, eventually, sh

HOME = Path("/home/user")
WORK = HOME / "left-work"
FILE = HOME / "stubs.ckpt"
FILES = """mkdir -p left-dir left-work .local/bin .local/lib
for name in read append unlink rename replace dir/file; do echo $name >left-$name; done
ln -s left-read left-link; printf "#!/bin/sh\\nexit \\$1\\n" >left-program; chmod +x left-program
touch -h -d 2001-01-01 left-*"""


def start(directory: Path) -> Job:
    sh(f"cd {HOME} && rm -rf left-* && {AS_USER} sh -ec '{FILES}'")
    return run(directory, "stub_user.py")


def outcome(job: Job) -> str:
    describe = "find left-* -printf '%p %y %u\\n' | sort; grep -r . left-* | sort"
    return job.wait() + sh(f"cd {HOME}; {describe}")


def undisturbed(directory: Path) -> str:
    job = start(directory)
    job.step("started")
    return outcome(job)


def wait_and_return(directory: Path) -> None:
    expected, job = undisturbed(directory), start(directory)

    def is_waiting() -> bool:
        rows = sh("clusterctl ps").splitlines()
        return sum(f"{job.number}." in row and "waiting" in row for row in rows) == 2

    with drained():
        job.step("started")
        eventually("both processes wait", is_waiting)
        job.move_on()
        eventually("they wait on the next home", is_waiting)
        print(sh("clusterctl ps"))
    found = outcome(job)
    assert found == expected, f"{found}\ninstead of\n{expected}"


def beside() -> None:
    """The stubs are in an ancestor of the carried directory."""
    wait_and_return(WORK)


def inside() -> None:
    """They are in the carried directory itself."""
    wait_and_return(HOME)


def restored() -> None:
    """A restored job has no node to wait for."""
    expected, job = undisturbed(WORK), start(WORK)
    # The first checkpoint lists the stubs, and the second passes them on.
    for _ in range(2):
        sh(f"{CTL} checkpoint {job.number} --to {FILE} --stop")
        job = Job(HOME, f"restore {FILE}")
    job.step("started")
    log = job.wait()
    assert log.count("trapped") == expected.count("trapped"), log
    for line in log.splitlines():
        assert line.endswith("EREMOTE") if line.startswith("trapped") else line in expected, log
    events = sh("clusterctl events").splitlines()
    assert any("file-unavailable" in it and f"{HOME}/left-read" in it for it in events), events


play([globals()[it] for it in sys.argv[1:]] or [beside, inside, restored], f"{HOME}/left-* {FILE}")
