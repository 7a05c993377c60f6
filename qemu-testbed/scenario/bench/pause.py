"""pause.py HOST PORT COUNT FIFO: a client of redis-server that measures its longest wait.

It opens COUNT connections, prints a PID, and keeps using one of them in the background until that
PID gets SIGTERM. When FIFO is opened, it checks all connections and writes the milliseconds there.
"""

import os
import signal
import socket
import sys
import time

PATIENCE_S = 60
INTERVAL_S = 0.005


def connect(host: str, port: int) -> socket.socket:
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return socket.create_connection((host, port), PATIENCE_S)
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def ping(connections: list[socket.socket]) -> float:
    """Returns the seconds until all have answered."""
    began = time.monotonic()
    for connection in connections:
        connection.sendall(b"PING\r\n")
    for connection in connections:
        if (reply := connection.recv(99)) != b"+PONG\r\n":
            raise ConnectionError(f"the server replied {reply!r}")
    return time.monotonic() - began


def main(host: str, port: str, count: str, fifo: str) -> None:
    connections = [connect(host, int(port)) for _ in range(int(count))]
    ping(connections)
    os.mkfifo(fifo)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    if child := os.fork():
        print(child, flush=True)
        os._exit(0)
    for fd in range(3):
        os.dup2(os.open(os.devnull, os.O_RDWR), fd)
    longest, failure = 0.0, None
    try:
        while not signal.sigtimedwait([signal.SIGTERM], INTERVAL_S):
            longest = max(longest, ping(connections[:1]))
    except OSError as error:
        failure = repr(error)
    with open(fifo, "w") as result:
        try:
            ping(connections)
        except OSError as error:
            failure = failure or repr(error)
        print(failure or longest * 1e3, file=result)


main(*sys.argv[1:])
