"""Starts a worker as the ordinary user, inside or outside a job, and controls it from the home."""

import contextlib
import json
import os
import select
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

AS_USER = "setpriv --reuid user --regid user --init-groups --reset-env".split()
WORKER = Path(__file__).with_name("worker.py")
REFUSED, TIMED_OUT = 5, 6
# A move that fails like this has met state that Holon should have either moved or refused.
DEFECTS = ("(restore-failed)", "(capture-failed)", "(bad-image)")
ABORT_WAIT_S = 10


def shell(line: str) -> str:
    return subprocess.run(["timeout", "30", "sh", "-c", line], stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT, errors="replace", check=False).stdout


class Worker:
    """A worker outside a job."""

    def __init__(self, suite: list[str], limit_s: float, launcher: str = "") -> None:
        self.limit_s, self.is_finished = limit_s, False
        self.directory = tempfile.mkdtemp(prefix="compare-", dir="/var/tmp")
        shutil.chown(self.directory, "user", "user")
        self.child = subprocess.Popen(
            [*AS_USER, *launcher.split(), "python3", WORKER, self.directory, *suite],
            cwd="/", stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        assert self.child.stdin and self.child.stdout
        self.requests, self.replies = self.child.stdin, self.child.stdout
        line = self.read(limit_s)
        assert line, f"the worker could not load {suite}: {self.output()}"
        self.tests: list[str] = json.loads(line)

    def read(self, limit_s: float) -> bytes | None:
        """Returns the next reply, an empty one if the worker has ended, or None if it is late."""
        is_ready = select.select([self.replies], [], [], limit_s)[0]
        return self.replies.readline() if is_ready else None

    def state(self) -> str:
        return shell(f"ps -o pid,ppid,stat,wchan:24,args:80 -s {self.child.pid}")

    def output(self) -> str:
        path = Path(self.directory, "output")
        return path.read_text(errors="replace")[-2000:] if path.exists() else ""

    def run(self, test: str) -> list[str]:
        """Returns the outcome and details. After "hang" or "crash", the worker is unusable."""
        with contextlib.suppress(BrokenPipeError):
            os.write(self.requests.fileno(), f"{test}\n".encode())
        if line := self.read(self.limit_s):
            reply: list[str] = json.loads(line)
            return reply
        state = self.state()
        if line is None:
            self.kill(signal.SIGABRT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.child.wait(ABORT_WAIT_S)
        details = f"{self.output()}\n{state}exit status {self.child.returncode}"
        return ["hang" if line is None else "crash", details]

    def is_away(self) -> bool:
        return False

    def kill(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, number)

    def close(self) -> None:
        self.kill(signal.SIGKILL)
        self.child.communicate(timeout=self.limit_s)
        shutil.rmtree(self.directory, ignore_errors=True)


class JobWorker(Worker):
    """A worker that is the command of a job."""

    def __init__(self, suite: list[str], limit_s: float, is_balanced: bool) -> None:
        flag = "--balance" if is_balanced else "--no-balance"
        super().__init__(suite, limit_s, f"clusterctl run {flag} --")
        rows = json.loads(subprocess.check_output(["clusterctl", "ps", "-o", "json"]))["items"]
        self.row = next(row for row in rows if self.directory in row["command"])
        self.pid = int(subprocess.check_output(["pgrep", "-of", f"^python3 .*{self.directory}"]))
        assert self.is_away() == (self.row["node"] != self.row["home"]), self.state()

    def state(self) -> str:
        return shell(f"cat /proc/{self.pid}/stack; clusterctl ps; clusterctl events | tail -n 12")

    def is_away(self) -> bool:
        """Looks for a surrogate, which maps no libraries. `clusterctl ps` would cost more than
        most tests do, and a worker that asked its own kernel could be taken home for that."""
        try:
            maps = Path(f"/proc/{self.pid}/maps").read_bytes()
        except (FileNotFoundError, ProcessLookupError):
            return False
        return bool(maps) and b"/libc.so" not in maps

    def wait_until_away(self) -> None:
        """The task at home becomes a surrogate only after `clusterctl migrate` has returned."""
        deadline = time.monotonic() + self.limit_s
        while not self.is_away():
            assert time.monotonic() < deadline, f"the move has left no surrogate:\n{self.state()}"
            time.sleep(0.1)

    def move(self, node: str) -> str | None:
        """Returns the error message if the move was refused or has timed out."""
        done = subprocess.run([*AS_USER, "clusterctl", "migrate", self.row["id"], "--to", node],
                              capture_output=True, text=True, check=False)
        if done.returncode == 0:
            # A pinned worker that has gone home for a system call later leaves again by itself.
            return None if " moved from " in done.stdout else f"{done.stdout} (same-node)"
        if done.returncode in (REFUSED, TIMED_OUT) and not any(it in done.stderr for it in DEFECTS):
            return done.stderr
        raise MoveError(f"a move to {node} ended with {done.returncode}: {done.stderr}")

    def kill(self, number: signal.Signals) -> None:
        # This fails if the worker has crashed, and the job has ended with it.
        shell(f"clusterctl job kill -s {number.name.removeprefix('SIG')} {self.row['job']}")


class MoveError(Exception):
    """A move has failed in a way that no state of the process justifies."""
