"""state.py CASE...: locks, shared memory, deleted files and System V objects follow a job."""
import difflib
import fcntl
import json
import mmap
import shutil
import sys
import tempfile
from contextlib import ExitStack
from functools import cache
from pathlib import Path

from stage import AS_USER, eventually, sh

HOLDER = "python3 -S holder.py 3"
# The files that a job with several processes shares are examined only in the freeze, and not named.
LOCKER = """
import fcntl, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGWINCH])
common, later = open("common", "w+"), open("later", "w+")
print(file=common, flush=True)
fcntl.flock(common, fcntl.LOCK_SH)
print("ready")
signal.sigwait([signal.SIGWINCH])
fcntl.flock(later, fcntl.LOCK_EX)
print("locked")
signal.pause()
"""
cleanup = ExitStack()


def directory() -> str:
    path = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="state-", dir="/home/user"))
    shutil.copy(Path(__file__).with_name("holder.py"), path)
    sh(f"chown -R user: {path}")
    return path


def ctl(words: str) -> str:
    return sh(f"{AS_USER} clusterctl {words}")


def start(words: str) -> str:
    job = ctl(words).strip()
    cleanup.callback(ctl, f"job kill -s KILL {job} >/dev/null 2>&1; :")
    return job


def run(path: str, command: str, options: str = "--portable") -> str:
    return start(f"run -d {options} --no-balance --cwd {path} -- {command}")


def home(job: str) -> str:
    return json.loads(ctl(f"job show {job} -o json"))["home"]


def await_line(job: str, line: str) -> str:
    def is_there() -> bool:
        state = json.loads(ctl(f"job show {job} -o json"))["state"]
        log = ctl(f"job logs {job}")
        assert line in log or state == "running" and "Traceback" not in log, f"{state}: {log}"
        return line in log

    eventually(line, is_there)
    return ctl(f"job logs {job}")


@cache
def undisturbed() -> str:
    return await_line(run(directory(), f"{HOLDER} --at-once"), "round 2")


def play(job: str, number: int) -> None:
    ctl(f"job kill -s USR1 {job}")
    log = await_line(job, f"round {number}").splitlines()
    expected = undisturbed().splitlines()[:len(log)]
    assert log == expected, "\n".join(difflib.unified_diff(expected, log, n=0))


def is_locked(path: str) -> bool:
    return sh(f"flock -n {path} true; echo $?") == "1\n"


def move() -> None:
    job = run(directory(), HOLDER)
    await_line(job, "round 0")
    for number, node in ((1, "node2"), (2, "node1")):
        print(ctl(f"job move {job} --to {node}"), end="")
        play(job, number)


def checkpoint() -> None:
    """A checkpoint takes nothing from the job, and a restore gives it all back."""
    job, file = run(directory(), HOLDER), f"{directory()}/job.ckpt"
    await_line(job, "round 0")
    ctl(f"checkpoint {job} --to {file}.first")
    play(job, 1)
    print(ctl(f"checkpoint {job} --to {file} --stop"), end="")
    play(start(f"restore {file}"), 2)


def rollback() -> None:
    job = run(directory(), HOLDER)
    await_line(job, "round 0")
    ctl(f"checkpoint {job}")
    play(job, 1)
    ctl(f"restore {job}")
    assert "round 1" not in ctl(f"job logs {job}")
    play(job, 1)
    play(job, 2)


def drain() -> None:
    """An ordinary job leaves with its state, and returns with it to the node's own files."""
    undisturbed()
    cleanup.callback(sh, "cd /tmp; rm -f ofd closed wal.db* linked?")
    cleanup.callback(sh, "rm -f /dev/shm/mapped /dev/shm/sem.named")
    job = run(directory(), HOLDER, options="")
    await_line(job, "round 0")
    try:
        print(sh("clusterctl drain node1 --carry"), end="")
        assert home(job) != "node1"
        eventually("the lock on the original", lambda: is_locked("/tmp/closed"))
        play(job, 1)
    finally:
        sh("clusterctl uncordon node1")
    eventually("the return", lambda: home(job) == "node1")
    play(job, 2)


def contested() -> None:
    """This process stands for one outside the job that uses the same file."""
    path = directory()
    Path(path, "locker.py").write_text(LOCKER)
    job = run(path, "python3 -Su locker.py")
    await_line(job, "ready")

    def assert_refused() -> None:
        said = " ".join(ctl(f"job move {job} --to node2 2>&1; :").split())
        assert "outside the job" in said and f"{path}/common" in said, said

    with open(f"{path}/common") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        assert_refused()
    with open(f"{path}/common", "r+") as file, mmap.mmap(file.fileno(), 1):
        assert_refused()
    ctl(f"job move {job} --to node2")
    eventually("the lock on the original", lambda: is_locked(f"{path}/common"))
    ctl(f"job kill -s WINCH {job}")
    await_line(job, "locked")
    # The job must not believe that it has a lock which somebody has taken in its absence.
    with open(f"{path}/later") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        said = ctl(f"job move {job} --to node1 2>&1; :")
        assert "has locked" in " ".join(said.split()), said
        assert home(job) == "node2", said
    ctl(f"job move {job} --to node1")
    assert is_locked(f"{path}/common") and is_locked(f"{path}/later")
    written_from_another_node()


def written_from_another_node() -> None:
    path = directory()
    command = "sh -c 'exec 5<>common; echo ready; exec sleep 999'"
    writer, job = (run(path, command, options="") for _ in range(2))
    await_line(writer, "ready")
    await_line(job, "ready")
    ctl(f"migrate {writer} --to node2")
    said = " ".join(ctl(f"checkpoint {job} --to {path}/saved 2>&1; :").split())
    assert "open for writing" in said and f"{path}/common" in said, said


CASES = {it.__name__: it for it in (move, checkpoint, rollback, drain, contested)}
for word in sys.argv[1:]:
    print(word, file=sys.stderr, flush=True)
    with cleanup:
        CASES[word]()
