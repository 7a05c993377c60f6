"""connections.py proxy|address|criu COUNT: interrupts a redis-server that has COUNT connections.

Holon moves it from its home, node2, to node3, with proxy sockets or with its own address. CRIU
dumps and restores it on this node, because its connections need the same address. One of the
connections is in constant use.

Prints the downtime and the client's longest pause in milliseconds, and its requests per second
before and afterwards. Fails if a connection has broken.
"""

import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PORT = 7821
SERVER = f"redis-server --port {PORT} --save '' --logfile /dev/null --protected-mode no"
HOSTS = {"proxy": "10.77.0.2", "address": "10.77.0.90", "criu": "127.0.0.1"}
# With more connections, CRIU overflows an fd_set when it blocks their packets. The client then
# sends nothing during the dump and restore, and counts that time as its pause.
LOCKED_MAX = 500
PRELOAD = Path(__file__).with_name("passcred.so")
RATE_SECONDS = 2


def sh(line: str) -> str:
    return subprocess.run(line, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def ping(connection: socket.socket) -> float:
    """Returns the seconds that a request has taken."""
    began = time.monotonic()
    connection.sendall(b"PING\r\n")
    assert connection.recv(9) == b"+PONG\r\n"
    return time.monotonic() - began


def rate(connection: socket.socket) -> float:
    """The first period lets the server's memory arrive, and is not counted."""
    for _ in range(2):
        count, seconds = 0, 0.0
        while seconds < RATE_SECONDS:
            count, seconds = count + 1, seconds + ping(connection)
    return count / seconds


def start_for_holon(side: str) -> Callable[[], float]:
    option = f"--addr {HOSTS[side]}/24" if side == "address" else "--no-balance"
    job = sh(f"clusterctl run -d --on node2 {option} -- {SERVER}").strip()

    def move() -> float:
        result = json.loads(sh(f"clusterctl migrate {job} --to node3 -o json"))
        return float(result["items"][0]["freeze_us"]) / 1e6

    return move


def start_for_criu(is_unlocked: bool) -> Callable[[], float]:
    lock = "skip" if is_unlocked else "nftables"
    options = f"-D /run/criu --tcp-established --network-lock {lock}"
    if not PRELOAD.exists():
        sh(f"gcc -shared -fPIC -o {PRELOAD} {PRELOAD.with_suffix('.c')}")
    sh("rm -rf /run/criu/*; mkdir -p /run/criu")
    sh(f"setsid -f {SERVER} </dev/null >/dev/null 2>&1")

    def dump_and_restore() -> float:
        pid, began = sh("pgrep -nx redis-server").strip(), time.monotonic()
        dump = f"LD_PRELOAD={PRELOAD} criu dump -t {pid} {options}"
        sh(f"{dump} && criu restore -d {options}")
        return time.monotonic() - began

    return dump_and_restore


def main(side: str, count: str) -> None:
    is_unlocked = side == "criu" and int(count) > LOCKED_MAX
    interrupt = start_for_criu(is_unlocked) if side == "criu" else start_for_holon(side)
    client = f"redis-cli -h {HOSTS[side]} -p {PORT}"
    sh(f"timeout 60 sh -c 'until {client} ping; do sleep 0.1; done' 2>&1")
    connections = [socket.create_connection((HOSTS[side], PORT), 120) for _ in range(int(count))]
    try:
        for connection in connections:
            ping(connection)
        before, pause = rate(connections[0]), 0.0
        with ThreadPoolExecutor() as pool:
            downtime = pool.submit(interrupt)
            if is_unlocked:
                pause = downtime.result() + ping(connections[0])
            while not downtime.done():
                pause = max(pause, ping(connections[0]))
                time.sleep(0.005)
        for connection in connections:
            ping(connection)
        print(downtime.result() * 1e3, pause * 1e3, before, rate(connections[0]))
    finally:
        sh(f"{client} shutdown nosave")


main(*sys.argv[1:])
