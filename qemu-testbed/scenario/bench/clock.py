"""Sets one guest's clock to another's, to within half of the shortest round trip.

clock.py serve ADDRESS    on the guest that has this address
clock.py follow ADDRESS   on the other one
"""

import socket
import sys
import time

PORT = 7123
SAMPLES = 50
TIMEOUT_S = 60


def serve(link: socket.socket) -> None:
    link.settimeout(TIMEOUT_S)
    while True:
        request, peer = link.recvfrom(64)
        if not request:
            return
        link.sendto(b"%s %d" % (request, time.time_ns()), peer)


def follow(link: socket.socket, peer: tuple[str, int]) -> None:
    link.settimeout(1)
    samples = []
    for _ in range(SAMPLES):
        link.sendto(b"%d" % time.time_ns(), peer)
        try:
            asked, theirs = map(int, link.recv(64).split())
        except TimeoutError:
            continue
        heard = time.time_ns()
        samples.append((heard - asked, theirs - (asked + heard) // 2))
    _, lead = min(samples)
    time.clock_settime_ns(time.CLOCK_REALTIME, time.time_ns() + lead)
    link.sendto(b"", peer)


def main() -> None:
    role, address = sys.argv[1:]
    with socket.socket(type=socket.SOCK_DGRAM) as link:
        if role == "serve":
            link.bind((address, PORT))
            serve(link)
        else:
            follow(link, (address, PORT))


if __name__ == "__main__":
    main()
