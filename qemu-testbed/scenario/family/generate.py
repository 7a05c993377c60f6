"""Chooses a family's calls from a seed, while it makes them outside a job.

The results tell which descriptors each member has, so there is no model of the kernel. A family
uses only a few kinds of descriptor, because one with many could hardly ever move.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from members import DIED, HOME, HUNG, VOID

FILES = ["file", "unlinked", "shm", "shm-unlinked", "memfd"]
KINDS = [*FILES, "directory", "path", "pipe", "fifo", "pair", "unix", "listener", "tcp", "eventfd",
         "epoll", "timerfd", "pidfd", "pty", "inotify", "signalfd"]
STREAMS = ["pipe", "fifo", "pair", "unix", "tcp"]
CALLS, MEMBERS_MAX = 65, 5
RW = "PROT_READ|PROT_WRITE"


@dataclass
class Holdings:
    parent: str
    fds: list[str] = field(default_factory=list)
    maps: list[str] = field(default_factory=list)


class Family:
    def __init__(self, seed: int, call: Callable[[str], str]) -> None:
        self.dice, self.call, self.count, self.names = random.Random(seed), call, 0, 0
        self.calls: list[tuple[str, str]] = []
        self.members = {"p0": Holdings("")}
        self.kinds = [KINDS[seed % len(KINDS)], self.pick(*KINDS), self.pick(*FILES)]
        # The kind of each descriptor, and its path, its address or a descriptor that wakes it.
        self.kind: dict[str, str] = {}
        self.place: dict[str, str] = {}
        self.channels: list[tuple[str, str]] = []

    def pick(self, *choices):
        return self.dice.choice(choices)

    def chance(self, percent: int) -> bool:
        return self.dice.randrange(100) < percent

    def name(self, letter: str) -> str:
        self.names += 1
        return f"{letter}{self.names}"

    def do(self, who: str, words: str) -> str:
        result = self.call(f"{who} {words}")
        assert HUNG not in result and (result != DIED or words.startswith("exit")), self.calls
        if result != VOID:
            self.calls.append((f"{who} {words}", result))
        return result

    def anyone(self, *but: str) -> str:
        return self.pick(*[it for it in self.members if it not in ("p0", *but)] or ["p1"])

    def move(self, who: str, percent: int, *nodes: str) -> None:
        if self.chance(percent):
            node = self.pick(*nodes or ("node2", "node2", "node2", "node3", "node3", HOME))
            self.do(who, f"{'race' if not nodes and self.chance(20) else 'move'} {node}")

    def new(self, who: str, kind: str, words: str, place: str = "") -> list[str]:
        """Makes a call in which each {} is a new descriptor."""
        fds = [self.name("f") for _ in range(words.count("{}"))]
        self.kind |= dict.fromkeys(fds, kind)
        self.place |= dict.fromkeys(fds, place)
        if self.do(who, words.format(*fds)).startswith("0"):
            self.members[who].fds += fds
        return fds

    def create_file(self, who: str, kind: str) -> list[str]:
        place = "shm" if kind.startswith("shm") else "disk"
        path, flags = f"{place}/{self.pick('a', 'b')}", self.pick("", "", "", "|O_CLOEXEC")
        if kind == "memfd":
            fds = self.new(who, kind, f"memfd {{}} {self.pick('0', 'MFD_ALLOW_SEALING')}")
        elif kind.endswith("unlinked") and self.chance(25):
            fds = self.new(who, kind, f"open {{}} {place}/ O_RDWR|O_TMPFILE{flags}")
        else:
            flags += self.pick("", "", "", "|O_APPEND")
            fds = self.new(who, kind, f"open {{}} {path} O_RDWR|O_CREAT{flags}", path)
            if kind.endswith("unlinked"):
                self.do(who, f"unlink {path}")
        self.do(who, f"truncate {fds[0]} {self.pick(12288, 12288, 12288, 5000)}")
        return fds

    def listen(self, who: str, kind: str, style: str) -> tuple[str, str]:
        """Returns the socket, and the words with which others connect to it."""
        name = self.name("s")
        address = self.pick(f"disk/{name}", f"disk/{name}", f"shm/{name}", f"@{name}")
        words = f"port{name[1:]} SOCK_STREAM" if kind == "tcp" else f"{address} {style}"
        made = "unix" if style == "SOCK_DGRAM" else "listener"
        return self.new(who, made, f"listen {{}} {words}", words)[0], words

    def connect(self, client: str, server: str, kind: str) -> list[str]:
        styles = ["SOCK_STREAM"] * 3 + ["SOCK_SEQPACKET", "SOCK_DGRAM"] * (kind != "tcp")
        far, words = self.listen(server, kind, style := self.pick(*styles))
        near = self.new(client, kind, f"connect {{}} {words}")
        if style == "SOCK_DGRAM":
            return [*near, far]
        accepted = self.new(server, kind, f"accept {far} {{}}")
        if self.chance(60):
            self.close(server, far)
        return near + accepted

    def create(self, who: str, kind: str) -> list[str]:
        place, waits = self.pick("disk", "disk", "shm"), self.pick("0", "0", "O_NONBLOCK")
        if kind in FILES:
            return self.create_file(who, kind)
        if kind in ("unix", "tcp"):
            return self.connect(who, self.anyone(), kind)[:1]
        if kind == "listener":
            return [self.listen(who, self.pick("unix", "tcp"), "SOCK_STREAM")[0]]
        path = f"{place}/{self.name('n')}"
        if kind in ("directory", "path", "inotify", "fifo"):
            self.do(who, f"{'mkfifo' if kind == 'fifo' else 'mkdir'} {path}")
        if kind == "path" and self.chance(40):
            path = f"{path}/a"
            self.close(who, self.new(who, "file", f"open {{}} {path} O_CREAT")[0])
        words = {
            "directory": f"open {{}} {path} O_DIRECTORY", "path": f"open {{}} {path} O_PATH",
            "fifo": f"open {{}} {path} O_RDWR", "pipe": f"pipe {{}} {{}} {waits}",
            "pair": f"pair {{}} {{}} {self.pick('SOCK_STREAM', 'SOCK_DGRAM', 'SOCK_SEQPACKET')}",
            "eventfd": f"eventfd {{}} {waits}", "timerfd": f"timerfd {{}} {waits}",
            "pidfd": f"pidfd {{}} {self.anyone()}", "pty": "pty {} {}",
        }.get(kind, f"{kind} {{}}")
        fds = self.new(who, kind, words, path)
        if kind == "inotify":
            self.do(who, f"watch {fds[0]} {path}")
        if kind == "epoll":
            watched = self.create(who, self.pick("pipe", "pair", "eventfd"))
            self.do(who, f"epoll_ctl {fds[0]} {watched[0]} EPOLL_CTL_ADD")
            self.place[fds[0]] = watched[-1]
        return fds

    def close(self, who: str, fd: str) -> None:
        if self.do(who, f"close {fd}") != VOID and fd in self.members[who].fds:
            self.members[who].fds.remove(fd)

    def map(self, who: str, fd: str | None) -> None:
        name = self.name("m")
        how = self.pick(*[f"{RW} MAP_SHARED"] * 5, "PROT_READ MAP_SHARED", f"{RW} MAP_PRIVATE",
                        f"{RW} MAP_SHARED|MAP_POPULATE")
        if self.do(who, f"mmap {fd} {name} {how}" if fd else f"anonymous {name} {how}") == "0":
            self.members[who].maps.append(name)
            self.touch(who, name)

    def touch(self, who: str, name: str) -> None:
        at, byte = self.pick(0, 0, 4092, 8192), self.dice.randrange(1, 256)
        span = f"{name} {at} {self.pick(8, 300, 4096)}"
        if self.chance(15):
            reader, writer = self.new(who, "pipe", "pipe {} {} 0")
            self.do(who, self.pick(f"write {writer} 300 {byte}", f"write_from {writer} {span}"))
            self.do(who, self.pick(f"read {reader} 4096", f"read_into {reader} {span}"))
            self.close(who, reader)
            self.close(who, writer)
            return
        self.do(who, self.pick(
            *[f"store {name} {at} {byte}", f"load {name} {at}", f"increment {name} {at}",
              f"copy_in {span} {byte}", f"copy_out {span}"] * 3,
            f"wake {name} {at}", f"msync {name}", f"madvise {name} MADV_DONTNEED",
            f"mprotect {name} {self.pick('PROT_READ', RW)}", f"munmap {name}"))

    def lock(self, fd: str) -> str:
        command = self.pick("F_SETLK", "F_SETLK", "F_GETLK", "F_OFD_SETLK", "F_OFD_GETLK")
        kind = self.pick("F_WRLCK", "F_WRLCK", "F_RDLCK", "F_UNLCK" if "SET" in command else "0")
        span = f"{self.pick(*['SEEK_SET'] * 5, 'SEEK_CUR')} {self.pick(0, 10)} {self.pick(0, 20)}"
        flock = f"flock {fd} {self.pick('LOCK_EX', 'LOCK_EX', 'LOCK_SH', 'LOCK_UN')}"
        return self.pick(flock, *[f"lock {fd} {command} {kind} {span}"] * 2)

    def file_calls(self, fd: str) -> list[str]:
        size, at = self.pick(1, 300, 5000, 70000), self.pick(0, 4092, 8192)
        byte, path = self.dice.randrange(1, 256), self.place[fd]
        calls = [
            f"read {fd} {size}", f"write {fd} {size} {byte}", f"pread {fd} {size} {at}",
            f"pwrite {fd} {size} {at} {byte}", f"seek {fd} 0 SEEK_CUR", self.lock(fd),
            self.lock(fd), self.lock(fd),
            self.pick(f"seek {fd} {at} {self.pick('SEEK_SET', 'SEEK_END')}", f"fsync {fd}"),
            self.pick(f"truncate {fd} {self.pick(0, 5000, 20000)}", f"chmod {fd} {0o640}",
                      f"allocate {fd} {self.pick('0', 'PUNCH_HOLE')} {at} 4096"),
            f"reopen {fd} {{}} {self.pick('O_RDWR', 'O_RDONLY')}",
        ]
        if self.kind[fd] == "memfd":
            seal = self.pick("F_SEAL_SEAL", "F_SEAL_SHRINK", "F_SEAL_GROW", "F_SEAL_WRITE")
            calls += [f"fcntl {fd} F_ADD_SEALS {seal}", f"fcntl {fd} F_GET_SEALS"]
        if path:
            calls += [f"open {{}} {path} {self.pick('O_RDWR', 'O_RDONLY')}",
                      self.pick(f"unlink {path}", f"rename {path} {path[:-1]}c")]
        return calls

    def calls_on(self, who: str, fd: str) -> list[str]:
        kind, place, byte = self.kind[fd], self.place[fd], self.dice.randrange(1, 256)
        other = self.pick(*self.members[who].fds, fd)
        if kind in FILES:
            return self.file_calls(fd)
        if kind in STREAMS:
            calls = [f"read {fd} {self.pick(1, 4096)}", f"write {fd} {self.pick(1, 300)} {byte}"]
            for file in [it for it in self.members[who].fds if self.kind[it] in FILES][-1:]:
                calls.append(self.pick(f"sendfile {fd} {file} 300", f"splice {fd} {file} 300"))
            is_pipe = kind in ("pipe", "fifo")
            of_pipes = (f"reopen {fd} {{}} O_RDWR", f"tee {fd} {other} 300", f"vmsplice {fd}")
            rare = [self.pick(*of_pipes) if is_pipe else f"shutdown {fd} SHUT_WR",
                    self.pick(f"poll {fd}", f"flock {fd} LOCK_EX", f"chmod {fd} {0o640}")]
            return calls * 3 + rare
        if kind in ("directory", "path"):
            return [f"openat {fd} {{}} a O_RDWR|O_CREAT", f"list {fd}", f"fchdir {fd}",
                    f"flock {fd} LOCK_EX", f"rmdir {place}", f"unlink {place}",
                    f"rename {place} {place}x", f"reopen {fd} {{}} O_RDONLY"]
        # Input reaches a terminal in the background, so more than a byte could arrive in parts.
        return {
            "listener": [f"connect {{}} {place}", f"accept {fd} {{}}", f"poll {fd}"],
            "eventfd": [f"add {fd} {byte}", f"read {fd} 8", f"poll {fd}"],
            "epoll": [*[f"add {place} {byte}", f"epoll_wait {fd}"] * 2,
                      f"epoll_ctl {fd} {other} {self.pick('EPOLL_CTL_ADD', 'EPOLL_CTL_DEL')}"],
            "timerfd": [f"arm {fd} 1", f"arm {fd} {1 << 31}", f"is_armed {fd}", f"read {fd} 8"],
            "pidfd": [f"poll {fd}", f"pidfd_kill {fd} 0"],
            "pty": [*[f"write {fd} 1 {byte}", f"read {fd} 1"] * 2, f"poll {fd}", f"control {fd}"],
            "inotify": [f"mkdir {place}/{self.name('n')}", f"read {fd} 32", f"watch {fd} {place}"],
            "signalfd": [f"poll {fd}", f"read {fd} 128"],
        }[kind]

    def use(self, who: str, fd: str) -> None:
        kind = self.kind[fd]
        if kind in FILES and self.chance(30):
            return self.map(who, fd)
        if self.chance(5):
            return self.close(who, fd)
        general = [f"stat {fd}", f"stat {fd}", f"fcntl {fd} F_GETFL",
                   f"fcntl {fd} F_SETFL {self.pick('0', 'O_NONBLOCK')}",
                   f"dup {fd} {{}} {self.pick('F_DUPFD', 'F_DUPFD_CLOEXEC')}"]
        words = self.pick(*general if self.chance(20) else self.calls_on(who, fd))
        verb = words.split()[0]
        if verb == "openat":
            self.new(who, "file", words)
        elif verb in ("connect", "accept"):
            self.new(who, "tcp" if self.place[fd].startswith("port") else "unix", words)
        else:
            self.new(who, kind, words, self.place[fd])

    def work(self, who: str) -> None:
        mine = self.members[who]
        fds = [it for it in mine.fds if not any(it in ends for ends in self.channels)]
        if mine.maps and self.chance(50):
            self.touch(who, self.pick(*mine.maps))
        elif fds:
            self.use(who, self.pick(*fds))

    def channel(self, sender: str, receiver: str) -> tuple[str, str]:
        for near, far in self.channels + [it[::-1] for it in self.channels]:
            if near in self.members[sender].fds and far in self.members[receiver].fds:
                return near, far
        near, far = self.connect(sender, receiver, "unix")
        self.channels.append((near, far))
        return near, far

    def receive(self, who: str, socket: str) -> str | None:
        fd = self.name("f")
        sent = self.do(who, f"receive {socket} {fd} {self.pick('0', '0', 'MSG_CMSG_CLOEXEC')}")
        if (sent := sent.split()[-1]) not in self.kind:
            return None
        self.kind[fd], self.place[fd] = self.kind[sent], self.place[sent]
        self.members[who].fds.append(fd)
        return fd

    def hand_over(self, kind: str, is_first: bool = False) -> None:
        """The first time, at least one of the two is sent away."""
        sender = self.anyone()
        receiver = self.anyone(sender)
        early, late = self.chance(65), self.chance(35)
        self.move(sender, 100 * early, "node2", "node3")
        if kind in FILES and self.chance(15):
            self.do(sender, "thread shm/")
        near, far = self.channel(sender, receiver)
        fd = self.pick(*(ends := self.create(sender, kind)))
        if kind in FILES and self.chance(60):
            self.map(sender, fd)
        for _ in range(self.dice.randrange(3)):
            self.use(sender, fd)
        if self.chance(100 * early if is_first else 30):
            self.do(sender, f"leave {self.pick('node2', 'node3')}")
        send = f"send {near} {fd}"
        self.bear(sender, send) if self.chance(20) else self.do(sender, send)
        if self.chance(40):
            self.close(sender, fd)
        self.move(receiver, 100 * (late or is_first and not early), "node2", "node3")
        if not is_first and self.chance(10) or not (got := self.receive(receiver, far)):
            return
        if self.kind[got] in FILES and self.chance(80):
            self.map(receiver, got)
        for _ in range(self.dice.randrange(3, 8)):
            self.move(self.pick(sender, receiver), 6)
            who, its = self.pick((receiver, got), (receiver, got), (sender, self.pick(*ends)))
            self.use(who, its) if self.chance(65) else self.work(who)

    def contend(self) -> None:
        """Two members lock one file, which both have opened or one has inherited."""
        first, kind = self.anyone(), self.pick("file", "shm", self.kinds[-1])
        fd = self.create_file(first, kind)[0]
        self.do(first, self.lock(fd))
        if kind in ("file", "shm") and self.chance(70) or len(self.members) > MEMBERS_MAX:
            second = self.anyone(first)
            other = self.new(second, kind, f"open {{}} {self.place[fd] or 'disk/a'} O_RDWR")[0]
        else:
            second, other = self.bear(first), fd
        for _ in range(self.dice.randrange(4, 9)):
            who, its = self.pick((first, fd), (second, other))
            self.move(who, 20)
            self.do(who, self.lock(its)) if self.chance(80) else self.use(who, its)

    def before_exec(self, who: str) -> str:
        fds = self.members[who].fds
        fd, name = self.pick(*fds, "f0"), self.name("f")
        sends = [f"send {near} {fd}" for near, _ in self.channels if near in fds]
        return self.pick("setsid", "setpgid 0 0", f"close {fd}", f"flock {fd} LOCK_EX", *sends,
                         f"open {name} shm/a O_RDWR|O_CREAT", f"memfd {name} 0", f"fchdir {fd}",
                         f"listen {name} disk/{self.name('s')} SOCK_STREAM",
                         "prctl PR_SET_PDEATHSIG SIGORPHANED", f"priority {self.anyone()}",
                         f"pty {name} {self.name('f')}", "semget")

    def bear(self, who: str, before_exec: str = "") -> str:
        mine, ends = self.members[who], []
        if who != "p0" and not before_exec and self.chance(50):
            ends = self.create(who, "pair")
            self.channels.append((ends[0], ends[1]))
        if who != "p0" and self.chance(25):
            self.map(who, None)
        self.count += 1
        child = f"p{self.count}"
        flags = self.pick("0", "0", "POSIX_SPAWN_SETPGROUP", "POSIX_SPAWN_SETSID")
        words = self.pick(*[f"fork {child}"] * 4, f"spawn {child} {flags}",
                          f"vfork {child} {self.before_exec(who)}")
        words = f"vfork {child} {before_exec}" if before_exec else words
        self.do(who, f"fork {child}" if who == "p0" else words)
        self.members[child] = Holdings(who, [*mine.fds], [*mine.maps] * words.startswith("fork"))
        if ends and self.chance(70):
            self.close(who, ends[0])
            self.close(child, ends[1])
        return child

    def end(self, who: str) -> None:
        killer, parent = self.anyone(who), self.members[who].parent
        if self.chance(60):
            self.do(who, f"exit {self.dice.randrange(3)}")
        else:
            self.do(killer, f"kill {who} {self.pick('SIGKILL', 'SIGTERM')}")
        del self.members[who]
        # The results also call the init p0, which has waited by itself.
        if self.chance(75) and (parent != "p0" or who == "p1"):
            self.do(parent, f"wait {who}")
        for name, it in self.members.items():
            if it.parent == who:
                it.parent = self.do(name, "ids").split()[0].removeprefix("parent=")
                self.do(name, "signals")

    def signal(self, who: str, words: str = "") -> None:
        other = self.anyone()
        words = words or self.pick(f"kill {other}", f"sigqueue {other}", "killpg 0")
        self.do(who, f"{words} SIGCOUNTED")
        for name in self.members if words.startswith("killpg") else [other]:
            if name != "p0":
                self.do(name, "signals")

    def relate(self, who: str) -> None:
        other = self.anyone(who)
        self.do(who, self.pick(
            "setsid", "setpgid 0 0", f"setpgid 0 {other}", f"setpgid {other} {other}", "exec",
            "exec", "thread", "prctl PR_SET_PDEATHSIG SIGORPHANED", f"priority {other}",
            "prctl PR_SET_CHILD_SUBREAPER 1", f"suspend {other}"))
        self.do(*self.pick((who, "ids"), (other, "ids"), (other, f"ids_of {who}")))

    def equip(self, who: str) -> None:
        """Sends a member away, where it acquires a few objects."""
        self.do(who, f"leave {self.pick('node2', 'node3')}")
        for _ in range(self.pick(1, 2)):
            fd = self.pick(*self.create(who, self.pick(*self.kinds, "pipe", "pair")))
            for _ in range(self.pick(1, 2)):
                self.use(who, fd)

    def come_home(self, who: str) -> None:
        self.equip(who)
        if self.chance(50):
            self.relate(who) if self.chance(50) else self.bear(who)
        self.do(who, "semget")
        for _ in range(3):
            self.work(who)

    def orphan(self, who: str) -> None:
        """Leaves a daemon or another orphan behind, which has its ancestor's objects."""
        if self.chance(25):
            self.do(self.pick(who, self.anyone()), "prctl PR_SET_CHILD_SUBREAPER 1")
        self.equip(who)
        parent = self.bear(who) if self.chance(70) else who
        child = self.bear(parent)
        if self.chance(70):
            self.do(self.pick(parent, child), self.pick("setsid", "setpgid 0 0"))
        self.end(parent)
        for _ in range(self.dice.randrange(3, 7)):
            one = self.pick(child, who if who in self.members else child)
            if self.chance(30):
                self.do(one, "semget") if self.chance(50) else self.move(one, 100)
            self.work(one)
        if self.chance(40) and len(self.members) > 3:
            self.end(child)

    def group(self, who: str) -> None:
        """Makes a process group as a shell does, and signals it."""
        self.move(who, 30)
        leader = self.bear(who)
        self.move(leader, 40)
        self.do(self.pick(who, leader), f"setpgid {leader} {leader}")
        second = self.bear(self.pick(who, leader))
        self.move(self.pick(who, leader, second), 70)
        self.do(self.pick(who, second), f"setpgid {second} {leader}")
        self.signal(self.anyone(), f"killpg {leader}")
        self.do(second, "ids")

    def step(self) -> None:
        who, count = self.anyone(), len(self.members) - 1
        actions: list[tuple[int, Callable[[], object]]] = [
            (10, lambda: self.hand_over(self.pick(*self.kinds))),
            (8, lambda: self.move("p0" if self.chance(10) else who, 100)),
            (6 * (count < MEMBERS_MAX), lambda: self.bear(who)),
            (6 * (count > 2), lambda: self.end(who)),
            (4, lambda: self.signal(who)),
            (10, lambda: self.relate(who)),
            (4 * bool(self.channels), lambda: self.receive(who, self.pick(*self.channels)[1])),
            (6, self.contend),
            (8, lambda: self.come_home(who)),
            (12 * (count < MEMBERS_MAX), lambda: self.orphan(who)),
            (6 * (count < MEMBERS_MAX), lambda: self.group(who)),
            (20, lambda: self.work(who)),
        ]
        self.dice.choices([it for _, it in actions], [weight for weight, _ in actions])[0]()


def generate(seed: int, call: Callable[[str], str]) -> Family:
    family = Family(seed, call)
    family.bear("p0")
    family.move("p1", 20, "node2")
    for _ in range(family.pick(1, 2)):
        family.bear(family.anyone())
    family.hand_over(family.kinds[0], is_first=True)
    while len(family.calls) < CALLS:
        family.step()
    family.do("p0", "end")
    return family
