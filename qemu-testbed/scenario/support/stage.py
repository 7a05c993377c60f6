"""Controls three instances of actor.py: one outside Holon, and two in jobs that can move."""
import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ACTOR = f"-IS {os.path.dirname(os.path.abspath(__file__))}/actor.py"
AS_USER = "setpriv --reuid user --regid user --init-groups"
# In a balanced job the system call guard may take an actor home at any time. Every result must
# then be the home's, including those in which other jobs are documented to differ.
BALANCED = "BALANCED" in os.environ
RUN = "clusterctl run --balance --" if BALANCED else "clusterctl run --no-balance --"
# For scripts that test the packaged defaults, and know which calls take an actor home.
DEFAULT_RUN = "clusterctl run --"
REFUSED = 5
PLACE_TRIES = 8
TIMESCALE = int(Path("/etc/holon/nodes.toml").read_text().split("timescale = ")[1].split()[0])
PATIENCE_S = 30 * TIMESCALE
IS_DEBUG = os.uname().release.endswith(("-holon-debug", "-holon-lockdep"))
SOAK = "SOAK" in os.environ
# The moves of a real program. One round has each kind of move once: from the home, between other
# nodes, back home, and to a known node.
ROUNDS = 3 if SOAK else 1
ROUTE = ["node2", "node3", "node1"] * ROUNDS + ["node2"]


def sh(line: str) -> str:
    return subprocess.run(line, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def eventually(what: str, is_so: Callable[[], object], limit_s: int = PATIENCE_S) -> None:
    end = time.monotonic() + limit_s
    while not is_so():
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.1)


def process(mark: str) -> dict:
    rows = json.loads(sh("clusterctl ps -o json"))["items"]
    return next(row for row in rows if row["command"].endswith(mark))


class Actor:
    def __init__(self, program: str, node: str = "") -> None:
        self.mark, self.node, self.code = os.urandom(8).hex(), node, ""
        self.child = subprocess.Popen(
            f"{AS_USER} {program} {ACTOR} {self.mark}".split(), cwd="/home/user",
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def begin(self, code: str) -> None:
        self.code = code
        print(ascii(code), file=self.child.stdin)

    def result(self) -> Any:
        line = self.child.stdout.readline()
        assert line, f"the actor died of {self.code}"
        return eval(line)

    def gave(self, wanted: object = None) -> None:
        got = self.result()
        assert got == wanted, f"{self.code} gave {got!r:.300}, not {wanted!r:.300}"

    def ask(self, code: str) -> Any:
        self.begin(code)
        return self.result()

    def __call__(self, code: str, wanted: object = None) -> None:
        self.begin(code)
        self.gave(wanted)

    def move(self, node: str, may_stay: bool = False) -> bool:
        """Returns whether it was there already, which only an actor of a balanced job may be."""
        row = process(self.mark)
        if BALANCED and row["node"] == node:
            return True
        status = subprocess.call(["clusterctl", "migrate", row["id"], "--to", node],
                                 stdout=subprocess.DEVNULL)
        assert status == 0 or (may_stay and status == REFUSED), f"the move ended with {status}"
        return False

    def move_relative(self, pid: object, node: str) -> subprocess.CompletedProcess[str]:
        """Tries to move a process of its job."""
        job = process(self.mark)["id"].split(".")[0]
        return subprocess.run(["clusterctl", "migrate", f"{job}.{pid}", "--to", node],
                              capture_output=True, text=True, check=False)

    def end(self) -> None:
        self.child.stdin.close()
        assert self.child.wait() == 0


def assert_refused(actor: Actor, pid: int, words: str) -> None:
    result = actor.move_relative(pid, "node3")
    said = " ".join(result.stderr.split())
    assert result.returncode == REFUSED and words in said, said


def job(node: str, start: str = RUN) -> Actor:
    return Actor(f"{start} python3", node)


def placed() -> Actor:
    """Starts an actor under a compiler's name, so that its exec is placed on another node."""
    sh("cp --remove-destination /usr/bin/python3 /var/tmp/cc1")
    # Compilers stay while the home has a free CPU, so those keep running until one is placed.
    at_home: list[Actor] = []
    for _ in range(PLACE_TRIES):
        actor = Actor(f"{RUN} env /var/tmp/cc1")
        actor("None")
        if process(actor.mark)["node"] != "node1":
            for other in at_home:
                other.end()
            return actor
        at_home.append(actor)
    state = sh("clusterctl status; clusterctl ps; clusterctl events | tail -40; dmesg | tail -20")
    raise AssertionError(f"it is never placed:\n{state}")


class Stage:
    def __init__(self, start: str = RUN) -> None:
        self.home, self.far, self.third = Actor("python3"), job("node2", start), job("node3", start)
        self.is_spread = False
        self.dir = ""

    def all(self) -> list[Actor]:
        return [self.home, self.far, self.third]

    def spread(self) -> None:
        for actor in (self.far, self.third):
            actor("os.chdir('/')")
            actor.move(actor.node)
        self.is_spread = True

    @property
    def differs(self) -> bool:
        """Whether the documented differences from the home apply."""
        return self.is_spread and not BALANCED

    def spread_again(self, may_stay: bool = False) -> list[bool]:
        """Undoes the guard's moves. Returns for each moved actor whether it had stayed away."""
        return [it.move(it.node, may_stay) for it in (self.far, self.third) if it.node]

    def tour(self, *nodes: str) -> None:
        """Moves the far actor to each node in turn, except in the control run at home."""
        for node in nodes if self.is_spread else ():
            self.far.move(node)

    def comes_back(self, *actors: Actor) -> None:
        """Moves actors that have returned home by themselves back to their nodes."""
        for actor in actors if self.is_spread else ():
            if self.differs:
                eventually("it to be at home", lambda: process(actor.mark)["node"] == "node1")
            actor.move(actor.node)

    def enter(self, base: str) -> None:
        """Gives all actors the same new, empty working directory."""
        self.dir = f"{base}/stage-{os.urandom(4).hex()}"
        self.home(f"os.mkdir({self.dir!r})")
        for actor in self.all():
            actor(f"os.chdir({self.dir!r})")
