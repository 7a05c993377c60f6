"""client.py PORT REQUESTS: a socket-bound task, which talks to a redis-server on localhost.

It opens a connection for each request and computes a little in between.
"""

import socket
import sys


def main() -> None:
    port, requests = map(int, sys.argv[1:])
    value = 1
    for _ in range(requests):
        with socket.socket() as server:
            server.connect(("127.0.0.1", port))
            server.sendall(b"ECHO %d\r\n" % value)
            with server.makefile("rb") as reply:
                reply.readline()
                value = int(reply.readline())
        for step in range(2000):
            value = (value * 31 + step) % 1_000_003
    print(value)


main()
