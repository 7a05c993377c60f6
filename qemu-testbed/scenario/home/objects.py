"""objects.py WAY[,WAY...] [CASE...]: a job keeps its process trees, terminals, Unix sockets and
inotify instances when its home moves, and when it is restored from a checkpoint.

This runs on node1, and compares the output of objects_job.py with that of an undisturbed run.
"""
import difflib
import json
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from stage import AS_USER, PATIENCE_S, eventually

PROGRAM = Path(__file__).with_name("objects_job.py").read_text()
# The child of `connections` inherits what earlier cases have opened, and `sessions` needs the last
# close of its master.
CASES = " ".join(sys.argv[2:]) or (
    "trees dead_ends terminals datagrams connections sessions listeners in_flight inotify "
    "directory")
CLEANUP = ExitStack()


def user(line: str) -> str:
    done = subprocess.run(f"{AS_USER} {line}", shell=True, capture_output=True, text=True, cwd="/")
    assert done.returncode == 0, f"{line[:80]}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def directory() -> str:
    path = user("mktemp -d /home/user/objects.XXXXXX")
    CLEANUP.callback(user, f"rm -rf {path}")
    return path


def launch(words: str) -> str:
    job = user(f"clusterctl {words}").split(".")[0]
    CLEANUP.callback(user, f"clusterctl job kill -s KILL {job}; :")
    return job


def log_until(job: str, word: str) -> list[str]:
    follow, lines = ["timeout", str(PATIENCE_S), "clusterctl", "job", "logs", "-f", job], []
    with subprocess.Popen(follow, stdout=subprocess.PIPE, text=True) as log:
        assert log.stdout
        for line in log.stdout:
            lines.append(line.strip())
            if lines[-1] == word or "Error" in line:
                break
        log.terminate()
    assert word in lines, "\n".join([f"job {job} has not said {word}:", *lines])
    return lines


def start(options: str, kind: str, program: str = PROGRAM) -> str:
    job = launch(f"run -d {options} -- python3 -Suc {shlex.quote(program)} {kind} {CASES}")
    log_until(job, "ready")
    return job


def finish(job: str) -> list[str]:
    user(f"clusterctl job kill -s USR1 {job}")
    return log_until(job, "done")


def round_trip(job: str) -> str:
    for node in "node2", "node1":
        print(user(f"clusterctl job move {job} --to {node}"), flush=True)
    return job


def saved_and_restored(job: str) -> str:
    """The first checkpoint must leave the running job's objects as they were."""
    store = directory()
    user(f"clusterctl checkpoint {job} --to {store}/first")
    user(f"clusterctl checkpoint {job} --to {store}/second --stop")
    return launch(f"restore {store}/second")


def drained(job: str) -> str:
    try:
        subprocess.run(["clusterctl", "drain", "node1", "--carry"], check=True)
    finally:
        subprocess.run(["clusterctl", "uncordon", "node1"], check=True)
    show = f"clusterctl job show {job} -o json"
    eventually("the return", lambda: json.loads(user(show)).get("moves") == 2)
    return job


def refusals() -> None:
    cases = {
        "s.connect('/run/systemd/journal/stdout')": "outside the job",
        "s.bind('s'); s.listen(); c = socket(AF_UNIX); c.connect('s')": "not been accepted",
        "a, b = socketpair(); send_fds(a, [b'.'], [f := os.open('f', os.O_CREAT)]); os.close(f)":
            "no longer has open",
        "a, b, c = (socket(AF_UNIX, SOCK_DGRAM) for _ in 'abc'); b.bind('b'); c.bind('c');"
        "a.connect('b'); b.connect('c')": "is a socket",
        "import fcntl, termios; fcntl.ioctl(os.openpty()[1], termios.TIOCSETD, b'\\x1b\\0\\0\\0')":
            "line discipline",
        "libc.inotify_add_watch(libc.inotify_init(), b'/proc', 4)": "watches",
        "[os.mknod(f'{n:200}') for n in range(400)]; d = os.scandir(); next(d)": "being read",
    }
    for setup, words in cases.items():
        program = ("import ctypes, os, time; from socket import *; libc = ctypes.CDLL(None);"
                   f"s = socket(AF_UNIX); {setup}; print('ready'); time.sleep(900)")
        job = start(IN_TMP, "", program)
        said = user(f"clusterctl job move {job} --to node2 2>&1; :")
        assert words in " ".join(said.split()), f"{setup}: {said}"


def unread_directory() -> None:
    """If a checkpoint made the first read, at the end, ext4 would list nothing after the rewind."""
    program = ("import os; from signal import *; pthread_sigmask(SIG_BLOCK, [SIGUSR1]);"
               "os.makedirs('d/e'); fd = os.open('d', os.O_RDONLY); os.lseek(fd, 0, os.SEEK_END);"
               "print('ready'); sigwait([SIGUSR1]);"
               "os.lseek(fd, 0, os.SEEK_SET); print(os.listdir(fd)); print('done')")
    job = start(f"--cwd {directory()}", "", program)
    user(f"clusterctl checkpoint {job} --to {directory()}/saved")
    lines = finish(job)
    assert "['e']" in lines, lines


IN_TMP = "--portable --cwd /tmp"
WAYS = {
    "move": lambda: round_trip(start(IN_TMP, "login")),
    "carry": lambda: round_trip(start(f"--portable --cwd {directory()}", "command")),
    "checkpoint": lambda: saved_and_restored(start(IN_TMP, "command")),
    "ordinary": lambda: saved_and_restored(start(f"--cwd {directory()}", "login")),
    "drain": lambda: drained(start(f"--cwd {directory()}", "login")),
}
with CLEANUP:
    expected, failed = finish(start(IN_TMP, "command")), []
    for way in sys.argv[1].split(","):
        try:
            if way == "refusals":
                refusals()
            else:
                difference = list(difflib.unified_diff(expected, finish(WAYS[way]()), n=0))
                assert not difference, "\n".join(difference)
            if way == "ordinary":
                unread_directory()
            print(f"{way}: ok", flush=True)
        except AssertionError as error:
            print(f"{way}: {error}", flush=True)
            failed.append(way)
sys.exit(f"failed: {failed}" if failed else 0)
