"""Makes a family's calls, in a job or outside one.

A call is a line such as `p2 mmap f3 m1 PROT_READ MAP_SHARED`: the member that makes it, its name in
`programs/family.c`, and its arguments. Names with p, f and m are processes, descriptors and
mappings. Those with `disk/`, `shm/`, `@` and `port` are paths and addresses of the run's own.
`p2 move node3` moves a member as the balancer would, `race` does so during the next calls, and
`leave` only if it is at home. A call that names something which does not exist is void, so any
line can be left out.
"""

import contextlib
import fcntl
import functools
import json
import mmap
import os
import re
import select
import shutil
import signal
import socket
import struct
import subprocess
import time

HOME = "node1"
VOID, DIED, HUNG = "void", "died", "no answer"
BIRTHS = ("fork", "spawn", "vfork")
MOVES = ("move", "race", "leave")
# This exceeds the time for which a call waits for its return home, at the testbed's timescale.
HANG_S = 50.0
CONSTANTS = {
    "SIGCOUNTED": signal.SIGRTMIN, "SIGORPHANED": signal.SIGRTMIN + 1,
    "EPOLL_CTL_ADD": 1, "EPOLL_CTL_DEL": 2, "PR_SET_PDEATHSIG": 1, "PR_SET_CHILD_SUBREAPER": 36,
    "POSIX_SPAWN_SETPGROUP": 2, "POSIX_SPAWN_SETSID": 0x80, "PUNCH_HOLE": 3,
}


@functools.cache
def constant(word: str) -> str:
    total = 0
    for name in word.split("|"):
        found = (getattr(it, name) for it in (os, fcntl, mmap, socket, signal) if hasattr(it, name))
        total |= CONSTANTS[name] if name in CONSTANTS else next(found)
    return str(int(total))


class Request:
    """A request to the daemon. Starting `clusterctl` would take longer than a move does."""

    def __init__(self, **fields: object) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect("/run/holon/holond.sock")
        text = json.dumps(fields).encode()
        self.socket.sendall(struct.pack("<II", len(text), 0) + text)

    def reply(self) -> dict:
        with self.socket, self.socket.makefile("rb") as stream:
            length, _ = struct.unpack("<II", stream.read(8))
            reply: dict = json.loads(stream.read(length))
            return reply


class Member:
    """The driver's end of a member's orders, which shows an error once the member has died."""

    def __init__(self, path: str) -> None:
        os.mkfifo(path)
        os.chmod(path, 0o644)
        self.path, self.pid, self.slot = path, 0, 0
        self.stand_in = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        self.orders = os.open(path, os.O_WRONLY)

    def greet(self, pid: int) -> None:
        self.pid = pid
        os.close(self.stand_in)

    def close(self) -> None:
        os.close(self.orders)
        if not self.pid:
            os.close(self.stand_in)


class Founder:
    """The member p0, which lives on from run to run, because starting a job is slow."""

    def __init__(self, program: str, user: str, is_job: bool) -> None:
        self.user, self.job, self.serial, self.runs = user, 0, 0, 0
        self.name = f"family-{os.urandom(4).hex()}"
        self.disk, self.shm = f"/var/tmp/{self.name}", f"/dev/shm/{self.name}"
        for path in (self.disk, self.shm):
            self.make_directory(path)
        replies = f"{self.disk}/replies"
        os.mkfifo(replies)
        shutil.chown(replies, user)
        self.replies, self.unread = os.open(replies, os.O_RDWR), b""
        self.member = Member(f"{self.disk}/p0")
        words = ["setpriv", "--reuid", user, "--regid", user, "--init-groups", "--reset-env"]
        words += "clusterctl run -d --balance --".split() if is_job else []
        words += [program, self.member.path, replies, "job" if is_job else "plain"]
        self.child = subprocess.Popen(words, cwd=self.disk, stdin=subprocess.DEVNULL,
                                      stdout=subprocess.PIPE, start_new_session=True, umask=0o22)
        if is_job:
            self.job = int(self.child.communicate()[0])
        self.member.greet(int(self.listen(self.member, 2 * HANG_S)[1].removeprefix("hello ")))

    def make_directory(self, path: str) -> None:
        os.mkdir(path)
        shutil.chown(path, self.user)

    def listen(self, member: Member, limit_s: float) -> tuple[int, str]:
        """Returns the next reply to the last order, after the slot of the node that it is from."""
        poll = select.poll()
        poll.register(self.replies, select.POLLIN)
        poll.register(member.orders, 0)
        while True:
            while b"\n" not in self.unread:
                ready = dict(poll.poll(limit_s * 1000))
                if self.replies not in ready:
                    return member.slot, DIED if ready else HUNG
                self.unread += os.read(self.replies, 4096)
            line, self.unread = self.unread.split(b"\n", 1)
            serial, slot, result = line.decode().split(" ", 2)
            if int(serial) == self.serial:
                return int(slot), result

    def order(self, member: Member, ready: int, words: list[str]) -> None:
        self.serial += 1
        with contextlib.suppress(BrokenPipeError):
            os.write(member.orders, f"{self.serial} {ready} {' '.join(words)}\n".encode())

    def close(self) -> None:
        if self.job:
            Request(request="job-kill", job=self.job, signal=signal.SIGKILL).reply()
        else:
            self.child.kill()
            self.child.communicate()
        self.member.close()
        os.close(self.replies)
        for path in (self.disk, self.shm):
            shutil.rmtree(path, ignore_errors=True)


class Run:
    """One family, with its own files and addresses."""

    def __init__(self, founder: Founder, limit_s: float = HANG_S) -> None:
        founder.runs += 1
        self.founder, self.limit_s = founder, limit_s
        self.disk, self.shm = (f"{it}/{founder.runs}" for it in (founder.disk, founder.shm))
        for path in (self.disk, self.shm):
            founder.make_directory(path)
        self.living = {"p0": founder.member}
        self.pids = {"p0": founder.member.pid}
        # Members that have died, and for which no member has waited.
        self.unreaped: set[str] = set()
        self.ports: dict[str, socket.socket] = {}
        self.racing: tuple[str, Request] | None = None
        self.moves: list[str] = []
        self.has_ended = False

    def encode(self, word: str) -> str:
        first, rest = word[0], word[1:]
        if first.isupper():
            return constant(word)
        if rest.isdigit() and first in "fmp":
            return str(self.pids[word]) if first == "p" else rest
        if word.startswith(("disk/", "shm/")):
            place, name = word.split("/", 1)
            return f"{self.disk if place == 'disk' else self.shm}/{name}"
        if word.startswith("port"):
            return str(self.port(word))
        return f"{word}{self.disk}" if first == "@" else word

    def port(self, name: str) -> int:
        """Holds a port throughout the run, so that only the family can listen on it."""
        if name not in self.ports:
            self.ports[name] = holder = socket.socket()
            holder.bind(("127.0.0.1", 0))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return int(self.ports[name].getsockname()[1])

    def decode(self, result: str) -> str:
        if "#" not in result:
            return result
        names = {"#-1": "error"} | {f"#{pid}": name for name, pid in self.pids.items()}
        # Whether the founder leads its group and session depends on how it was started.
        return re.sub(r"#-?\d+", lambda it: names.get(it[0], "p0"), result)

    def call(self, line: str, ready: int = -1) -> str:
        who, name, *words = line.split()
        named = [it for it in words[name in BIRTHS:] if it[0] == "p" and it[1:].isdigit()]
        # The PID of a dead member may be another process's by now.
        known = self.unreaped if name == "wait" else self.living
        if who not in self.living or any(it not in known for it in named):
            return VOID
        if name == "leave" and self.living[who].slot:
            return "is away"
        if name in MOVES:
            return self.move(who, words[0], name == "race")
        if name in BIRTHS:
            return self.bear(who, name, words)
        if name == "end":
            self.dismiss()
        member = self.living[who]
        self.founder.order(member, ready, [name, *map(self.encode, words)])
        member.slot, result = self.founder.listen(member, self.limit_s)
        if result == DIED:
            self.bury(who)
        elif name == "kill" and words[1] in ("SIGKILL", "SIGTERM") and result == "0":
            if self.founder.listen(self.living[words[0]], self.limit_s)[1] != DIED:
                return f"{HUNG}: {words[0]} lives on"
            self.bury(words[0])
        elif name == "wait" and result.startswith("status"):
            self.unreaped.remove(words[0])
        self.has_ended = name == "end" and result == "0"
        return self.decode(result)

    def bear(self, who: str, name: str, words: list[str]) -> str:
        parent, child = self.living[who], Member(f"{self.disk}/{words[0]}")
        self.founder.order(parent, -1, [name, child.path, *map(self.encode, words[1:])])
        result = ""
        while not result or ("child=" in result and not child.pid):
            slot, reply = self.founder.listen(parent, self.limit_s)
            if reply.startswith("hello "):
                child.greet(int(reply.split()[1]))
                child.slot = slot
            else:
                parent.slot, result = slot, reply
        if child.pid:
            self.living[words[0]], self.pids[words[0]] = child, child.pid
        else:
            child.close()
        return self.decode(result)

    def bury(self, who: str) -> None:
        """Outside a job, waits until the exit is complete, and does what a job's init would."""
        if who != "p0":
            self.living.pop(who).close()
        self.unreaped.add(who)
        if self.founder.job:
            return
        pidfd = os.pidfd_open(self.pids[who])
        select.select([pidfd], [], [])
        os.close(pidfd)
        for name in self.unreaped:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self.pids[name], os.WNOHANG)

    def move(self, who: str, node: str, is_race: bool) -> str:
        if not self.founder.job:
            return "skipped"
        self.settle()
        process = f"{self.founder.job}.{self.pids[who]}"
        self.racing = who, Request(request="balance-move", process=process, to=node)
        return "begun" if is_race else self.settle()

    def settle(self) -> str:
        """Waits for the move that is under way."""
        if not self.racing:
            return ""
        (who, request), self.racing = self.racing, None
        reply = request.reply()
        if reply["reply"] == "moved":
            self.moves.append("moved")
            if who in self.living:
                self.living[who].slot = int(reply["to"].removeprefix("node")) - 1
            return f"moved from {reply['from']}"
        assert reply["code"] in ("refused", "failure", "not-found", "timed-out"), reply
        self.moves.append(reply["why"])
        return f"stays: {reply['why']}"

    def dismiss(self) -> None:
        self.settle()
        for who in [it for it in self.living if it != "p0"]:
            self.living.pop(who).close()

    def close(self) -> bool:
        """Ends the family, and returns whether the founder can begin another."""
        self.dismiss()
        founder = self.founder
        if founder.job and self.has_ended and founder.member.slot:
            self.move("p0", HOME, False)
        for name, pid in self.pids.items():
            if name != "p0" and not founder.job and self.has_ended:
                reap(pid)
        for holder in self.ports.values():
            holder.close()
        for path in (self.disk, self.shm):
            shutil.rmtree(path, ignore_errors=True)
        return self.has_ended and not founder.member.slot


def reap(pid: int) -> None:
    """Members are in the order of their births, so an orphan's parent has been waited for."""
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, 0)


def pause(attempt: int) -> None:
    time.sleep(min(0.005 * 2**attempt, 0.25))
