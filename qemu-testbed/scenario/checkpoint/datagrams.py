"""A UDP server that throws a die for each step, and its client. Both print "STEP THROW SUM".

Usage: datagrams.py [SERVER]

Their lines differ if a reply has left the server before a checkpoint had its throw. After SIGUSR1
the client asks the server to exit, and needs the reply that it sends just before.
"""

import os
import signal
import socket
import sys

PORT = 7000
# A reply has several fragments.
REPLY_LEN = 4000
# More than a log keeps.
FILLER_PAGES = 17 * 256


def serve(udp: socket.socket) -> None:
    udp.bind(("", PORT))
    os.write(1, (b"x" * 4095 + b"\n") * FILLER_PAGES)
    replies: dict[bytes, bytes] = {}
    total = 0
    while b"end" not in replies:
        step, client = udp.recvfrom(100)
        if step not in replies:
            throw = int.from_bytes(os.urandom(2))
            total += throw
            replies[step] = step if step == b"end" else b"%s %d %d" % (step, throw, total)
            os.write(1, replies[step] + b"\n")
        udp.sendto(replies[step].ljust(REPLY_LEN), client)


def ask(udp: socket.socket, step: bytes) -> None:
    reply = b""
    while reply.split()[:1] != [step]:
        # A late reply to an earlier step is no reason to ask again.
        if not reply:
            udp.sendto(step, (sys.argv[1], PORT))
        try:
            reply = udp.recv(REPLY_LEN)
        except TimeoutError:
            reply = b""
    os.write(1, reply.rstrip() + b"\n")


def main() -> None:
    udp = socket.socket(type=socket.SOCK_DGRAM)
    if len(sys.argv) == 1:
        serve(udp)
        os._exit(0)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    udp.settimeout(5)
    step = 0
    while signal.SIGUSR1 not in signal.sigpending():
        step += 1
        ask(udp, b"%d" % step)
    ask(udp, b"end")


if __name__ == "__main__":
    main()
