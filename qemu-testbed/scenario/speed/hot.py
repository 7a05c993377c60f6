"""hot.py CASE...: counts the remote faults of a redis-server up to its first reply after a move.

The server moves from node2 to this node, so that its client can read the counters at once.
"""
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

from servers import NETNS, add_client_network, remove_client_network
from stage import PATIENCE_S, eventually, sh

PORT = 7831
ADDRESS = "10.77.0.91"
SERVER = f"redis-server --port {PORT} --save '' --protected-mode no --enable-debug-command yes"
FAULTS_MAX = 5
FILE_FAULTS_MAX = 1


def counter(name: str) -> int:
    return int(Path("/proc/sys/holon/postcopy", name).read_text())


def outside_socket() -> socket.socket:
    """A socket that can reach the address of a job on this node."""
    with open("/proc/self/ns/net") as own, open(f"/run/netns/{NETNS}") as clients:
        os.setns(clients.fileno())  # type: ignore[attr-defined]  # New in Python 3.12.
        made = socket.socket()
        os.setns(own.fileno())  # type: ignore[attr-defined]  # New in Python 3.12.
    return made


class Server:
    def __init__(self, options: str, host: str) -> None:
        self.job = sh(f"clusterctl run -d --on node2 --cwd /tmp {options} -- {SERVER}").strip()
        eventually("redis", lambda: "Ready to accept" in sh(f"clusterctl job logs {self.job}"))
        self.socket = outside_socket()
        self.socket.settimeout(PATIENCE_S)
        self.socket.connect((host, PORT))
        self.replies, self.count = self.socket.makefile("rb"), 0
        self.file_faults = 0
        assert self.ask("DEBUG POPULATE 2000 key 500") == "+OK"
        self.digest = self.ask("DEBUG DIGEST")

    def ask(self, command: str) -> str:
        self.socket.sendall(f"{command}\r\n".encode())
        return self.replies.readline().decode().strip()

    def increment(self) -> float:
        """Returns the seconds that it took. A stale copy of a hot page would repeat a number."""
        began, self.count = time.monotonic(), self.count + 1
        reply = self.ask("INCR count")
        assert reply == f":{self.count}", f"reply {self.count} is {reply!r}"
        return time.monotonic() - began

    def move(self, verb: str, is_busy: bool = True) -> int:
        """Returns the remote faults before the first reply, and records the major faults on files
        up to some replies later."""
        names = ("pages_fetched_fault", "pages_fetched_hot", "hot_wait_us", "requests_again",
                 "pages_fetched_stream", "../tree/calls", "../tree/reads", "../tree/major_faults")
        before, pause = {name: counter(name) for name in names}, self.increment()
        with subprocess.Popen(f"clusterctl {verb} {self.job} --to node1".split()) as mover:
            while mover.poll() is None and counter("hot_wait_us") == before["hot_wait_us"]:
                time.sleep(0.005)
                if is_busy:
                    pause = max(pause, self.increment())
            # The previous reply may still have come from the source.
            pause = max(pause, self.increment())
            seen = {name: counter(name) - before[name] for name in names}
        print(f"longest pause {pause * 1e3:.0f} ms, {seen}", flush=True)
        assert mover.returncode == 0, "the move has failed"
        assert seen["hot_wait_us"] > 0, "the image has listed no hot page"
        for _ in range(20):
            self.increment()
        self.file_faults = counter("../tree/major_faults") - before["../tree/major_faults"]
        assert self.ask("DEL count") == ":1"
        assert self.ask("DEBUG DIGEST") == self.digest, "the data has changed"
        sh(f"clusterctl job kill {self.job} && clusterctl job wait {self.job}")
        return seen["pages_fetched_fault"]


def cold_target() -> None:
    """This node has to read the program, and does so before the freeze."""
    def read_bytes() -> int:
        return counter("../tree/local_bytes") + counter("../tree/read_bytes")

    server, before = Server("--no-balance", "10.77.0.2"), read_bytes()
    server.move("migrate")
    assert read_bytes() - before > 2 << 20, "the program was cached"
    print(f"{server.file_faults} major faults on files", flush=True)
    assert server.file_faults <= FILE_FAULTS_MAX


def first_move() -> None:
    faults = Server("--no-balance", "10.77.0.2").move("migrate")
    assert faults <= FAULTS_MAX, f"{faults} faults"


def relocation() -> None:
    faults = Server(f"--portable --addr {ADDRESS}/24", ADDRESS).move("job move")
    assert faults <= FAULTS_MAX, f"{faults} faults"


def idle_client() -> None:
    """The pages that only a request needs are not hot, and must still arrive. Those that
    contain only zeros do so without their data."""
    server, before = Server("--no-balance", "10.77.0.2"), counter("pages_zero")
    assert server.ask(f"SETRANGE zeros {1 << 20} x") == f":{(1 << 20) + 1}"
    server.digest = server.ask("DEBUG DIGEST")
    server.move("migrate", is_busy=False)
    assert counter("pages_zero") - before >= 250, "zeros were sent as data"


def bad_link() -> None:
    """Some hot pages may come too late, but none may be wrong."""
    Server("--no-balance", "10.77.0.2").move("migrate")


add_client_network()
for case in sys.argv[1:]:
    print(case, flush=True)
    globals()[case]()
remove_client_network()
