"""portable.py CASE...: the home of a job moves with its terminal or its address.

This runs on node3, which has the clients and the NFS server. The jobs' homes are node1 and node2.
"""
import json
import os
import re
import sys
import termios
import threading
from pathlib import Path

from servers import SERVERS, redis
from shell import BASH, CTRL_D, CTRL_Z, Shell, await_state, move
from stage import AS_USER, PATIENCE_S, eventually, sh

SHARED = Path("/shared")
WAITING = Path("/var/tmp/servers-waiting")
DETACH = "\x1d"


class Job:
    def __init__(self, options: str, command: str) -> None:
        run = f"clusterctl run -d --portable --on node1 --cwd {SHARED} {options}"
        environment = "TERM=vt100 PS1=ready: HOME=/tmp LANG=C.UTF-8"
        self.number = sh(f"{environment} {AS_USER} {run} -- {command}").strip()

    def field(self, name: str):
        return json.loads(sh(f"clusterctl job show {self.number} -o json")).get(name, 0)

    def log(self) -> str:
        return sh(f"clusterctl job logs {self.number}")

    def other_node(self) -> str:
        return {"node1": "node2", "node2": "node1"}[self.field("home")]

    def try_move(self) -> str:
        """Moves the home to the other node, and returns all messages."""
        node = self.other_node()
        return sh(f"{AS_USER} clusterctl job move {self.number} --to {node} 2>&1; :")

    def move(self) -> None:
        moves, said = self.field("moves"), self.try_move()
        print(said.splitlines()[-1], flush=True)
        eventually(f"the move: {said}", lambda: self.field("moves") == moves + 1, 10)


class Session(Shell):
    """An interactive shell in a portable job, and the client that is attached to it."""

    def __init__(self, options: str = "--no-balance") -> None:
        self.job = Job(f"-t {options}", BASH)
        eventually("the prompt", lambda: "ready:" in self.job.log())
        self.attach()

    def attach(self) -> None:
        self.connect(f"job attach {self.job.number}", Path("/"))
        self.expect("to detach")
        eventually("raw mode", lambda: not termios.tcgetattr(self.fd)[3] & termios.ICANON)
        # The shell redraws its prompt if the size has changed.
        self.type("echo attached $((6 * 7))\n")
        self.expect("attached 42")
        self.expect("ready:")

    def detach(self) -> None:
        self.type(DETACH)
        assert os.waitpid(self.client, 0)[1] == 0
        os.close(self.fd)


def job_control() -> None:
    """The shell keeps its jobs, the terminal's name and settings, and the input typed ahead."""
    shell = Session()
    shell.run("stty werase ^X iutf8; chmod g-w $(tty); exec 7</dev/tty")
    describe = "echo state $(tty) $(stty size) $(stty -g <&7) $(stat -c %a:%U $(tty))"
    state = re.escape(shell.run(describe, r"state /dev/pts/0 31 97 \S+ 600:user"))
    shell.run("sleep 9201 &")
    shell.start("echo | sleep 9202", "sleep 9202")
    shell.run(CTRL_Z, "Stopped")
    # The foreground process is not the leader of its group.
    shell.start("echo | sleep 9203", "sleep 9203")
    shell.job.move()
    shell.interrupt()
    shell.run("jobs", r"Running +sleep 9201 &\s+.*Stopped +echo \| sleep 9202")
    await_state("sleep 9202", "stopped")
    shell.run("rev & wait $!; echo status $?; kill -9 $!", "status 149")

    shell.start("sleep 9204; rev; rev", "sleep 9204")
    shell.type(f"stressed\n{CTRL_D}dia")
    shell.expect("dia")
    shell.job.move()
    sh(f"clusterctl job exec --cwd / {shell.job.number} pkill -fx 'sleep 9204' </dev/null")
    assert "stressed" not in shell.expect("desserts"), "the input was echoed again"
    shell.type("x\x7fper\n")
    shell.expect("repaid")
    shell.run(CTRL_D)
    shell.run(describe, state)

    shell.detach()
    shell.job.move()
    shell.attach()
    shell.run("kill -9 %1 %2; wait -f %2; wait")
    shell.end()


def streams() -> None:
    """No byte is lost or repeated in either direction."""
    shell, stop, count = Session(), threading.Event(), 0
    shell.start("stty -echo; sed -u s/in/out/", "sed -u s/in/out/")

    def type_lines() -> None:
        nonlocal count
        while not stop.wait(0.05):
            count += 1
            shell.type(f"in{count}\n")
        shell.type(CTRL_D)

    typist = threading.Thread(target=type_lines, daemon=True)
    typist.start()
    shell.job.move()
    shell.job.move()
    stop.set()
    typist.join()
    expected = [str(number) for number in range(1, count + 1)]
    assert re.findall(r"out(\d+)", shell.expect("ready:")) == expected
    assert re.findall(r"out(\d+)", shell.job.log()) == expected
    shell.end()


def output() -> None:
    """The client gets all that the job prints by itself, also just after the commit."""
    shell = Session("--no-balance --restart exec")
    # bash reports a timeout if the line arrives as the time runs out, but it stores the line.
    shell.type('i=0; until read -t 0.02 || [ "$REPLY" ]; do echo out$((i += 1)); done\n')
    shell.expect("out1\r")
    shell.job.move()
    shell.job.move()
    shell.type("x\n")
    numbers = [int(it) for it in re.findall(r"out(\d+)", shell.expect("ready:"))]
    assert numbers == list(range(2, numbers[-1] + 1)), numbers
    shell.end()


def refused() -> None:
    """A move that fails in the freeze leaves the terminal as it was."""
    shell = Session()
    shell.start("sleep 9205; wc", "sleep 9205")
    shell.type(("x" * 99 + "\n") * 25 + "end")
    shell.expect("end")
    said = shell.job.try_move()
    assert "unread input" in " ".join(said.split()) and shell.job.field("home") == "node1", said
    sh(f"clusterctl job exec --cwd / {shell.job.number} pkill -fx 'sleep 9205' </dev/null")
    shell.type("\n")
    shell.run(CTRL_D, "26 +26 +2504")

    set_signal = "python3 -Sc 'import fcntl; fcntl.fcntl(0, fcntl.F_SETSIG, {})'"
    shell.run(set_signal.format(10))
    said = shell.job.try_move()
    assert "F_SETSIG" in said and shell.job.field("home") == "node1", said
    shell.run(set_signal.format(0))
    # The owner that O_ASYNC leaves behind is no obstacle.
    toggle = "import fcntl as f, os; [f.fcntl(0, f.F_SETFL, it) for it in (os.O_ASYNC, 0)]"
    shell.start(f"(python3 -Sc '{toggle}'; exec sleep 9207)", "sleep 9207")
    for _ in range(2):
        shell.job.move()
    shell.interrupt()

    # The group in the foreground loses its only member, and the shell still waits for the command.
    abandon = ("import os, subprocess as s; p = s.Popen('cat', stdin=s.PIPE, process_group=0); "
               "os.tcsetpgrp(0, p.pid); p.communicate(); os.execlp('sleep', 'sleep', '9206')")
    shell.start(f'python3 -Sc "{abandon}"', "sleep 9206")
    said = shell.job.try_move()
    assert "foreground" in said and shell.job.field("home") == "node1", said
    shell.type("echo back $((6 * 7))\n")
    sh(f"clusterctl job exec --cwd / {shell.job.number} pkill -fx 'sleep 9206' </dev/null")
    shell.expect("back 42")
    shell.expect("ready:")

    shell.run("chmod 0 $(tty)")
    said = shell.job.try_move()
    assert "Descriptor 0" in said and shell.job.field("home") == "node1", said
    shell.end()


def pager() -> None:
    """In a balanced job, less uses the terminal in raw mode from other nodes and from new homes."""
    shell = Session("--balance")
    shell.run("seq 100000 >/tmp/text")
    shell.start("less /tmp/text")
    for line in (5000, 6000):
        shell.job.move()
        shell.type(f"{line}g")
        shell.expect(f"{line + 20}")
        move("less /tmp/text", shell.job.other_node())
        shell.type(f"{line + 500}g")
        shell.expect(f"{line + 520}")
    termios.tcsetwinsize(shell.fd, (40, 120))
    shell.expect("6535")
    shell.run("q")
    shell.run("stty size", "40 120")
    shell.end()


class Server:
    """redis-server with its own address, and a client with lasting and new connections."""

    PLACE = ("10.77.0.71", SERVERS["redis"][1])

    def __init__(self, pause_s: float) -> None:
        self.job = Job(f"--addr {self.PLACE[0]}/24", SERVERS["redis"][0])
        eventually("redis to listen", lambda: "Ready to accept" in self.job.log())
        self.rounds, self.stop = 0, threading.Event()
        self.client = threading.Thread(target=self.use, args=(pause_s,), daemon=True)
        self.client.start()
        self.answers()

    def use(self, pause_s: float) -> None:
        lasting = redis(self.PLACE)
        while not self.stop.wait(pause_s):
            lasting()
            redis(self.PLACE)()
            self.rounds += 1

    def answers(self) -> None:
        wanted = self.rounds + 2
        eventually("replies", lambda: self.rounds >= wanted or not self.client.is_alive())
        assert self.client.is_alive(), "the client has seen an error"

    def end(self) -> None:
        self.answers()
        self.stop.set()
        self.client.join()
        sh(f"clusterctl job kill {self.job.number} && clusterctl job wait {self.job.number}")


def address() -> None:
    server = Server(0.05)
    for _ in range(2):
        server.job.move()
        server.answers()
    # The home's move has to bring the address back first.
    sh(f"clusterctl migrate {server.job.number} --to node2")
    server.answers()
    server.job.move()
    server.end()


def upgrade() -> None:
    """The scenario drains and reboots a node each time that this waits."""
    server, shell = Server(1), Session()
    shell.run("secret=4242; sleep 9206 &")
    for home in ("node2", "node1"):
        shell.start("rev")
        WAITING.touch()
        eventually("the upgrade", lambda: not WAITING.exists(), 10 * PATIENCE_S)
        assert server.job.field("home") == shell.job.field("home") == home
        server.answers()
        shell.type("stressed\n")
        shell.expect("desserts")
        shell.run(CTRL_D)
        shell.run("echo is $secret; jobs", r"(?s)is 4242.*Running +sleep 9206")
    shell.run("kill %1; wait")
    shell.end()
    server.end()


CASES = {it.__name__: it
         for it in (job_control, streams, output, refused, pager, address, upgrade)}
for word in sys.argv[1:]:
    print(word, file=sys.stderr, flush=True)
    CASES[word]()
