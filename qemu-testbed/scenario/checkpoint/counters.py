"""Redis clients that fail if a reply is lost or repeated, or if a connection breaks.

Usage: counters.py IPV4 IPV6 CLIENT...

Each prints its name, the number and the milliseconds of every reply. After SIGUSR1 they finish and
shut the server down.
"""

import errno
import hashlib
import itertools
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator

FOUR, SIX, *NAMES = sys.argv[1:]
finishing = threading.Event()


class Connection:
    def __init__(self, host: str) -> None:
        while True:
            try:
                self.socket = socket.create_connection((host, 6379))
                break
            except OSError as error:
                # Nobody answers for the address between a power cut and the takeover.
                if error.errno not in (errno.EHOSTUNREACH, errno.ETIMEDOUT):
                    raise
        self.replies = self.socket.makefile("rb")

    def expect(self, command: str, expected: str) -> None:
        self.socket.sendall(f"{command}\r\n".encode())
        reply = self.replies.readline().decode().strip()
        assert reply == expected, f"{command[:40]}: got {reply!r} instead of {expected!r}"


def rounds(name: str) -> Iterator[int]:
    for number in itertools.count(1):
        began = time.monotonic()
        yield number
        os.write(1, f"{name} {number} {1000 * (time.monotonic() - began):.3f}\n".encode())
        if finishing.is_set():
            return


def lasting() -> None:
    connection = Connection(FOUR)
    for number in rounds("lasting"):
        connection.expect("INCR lasting", f":{number}")


def fresh() -> None:
    """Makes it likely that a checkpoint has a connection that is opening or closing."""
    for number in rounds("fresh"):
        Connection(SIX if number % 2 else FOUR).expect("INCR fresh", f":{number}")


def pages() -> None:
    """Fills pages that then stay unchanged for many checkpoints, and verifies them at the end."""
    connection, digest = Connection(SIX), hashlib.sha1()
    for number in rounds("pages"):
        text = os.urandom(2048).hex()
        digest.update(text.encode())
        connection.expect(f"APPEND pages {text}", f":{number * len(text)}")
    script = "return {ok = redis.sha1hex(redis.call('GET', KEYS[1]))}"
    connection.expect(f'EVAL "{script}" 1 pages', f"+{digest.hexdigest()}")


def fail(failure: threading.ExceptHookArgs) -> None:
    print(f"{failure.thread}: {failure.exc_value!r}", flush=True)
    os._exit(1)


threading.excepthook = fail
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
idle, urgent = Connection(FOUR), Connection(FOUR)
# Urgent data cannot be saved, which must not hold up the other connections.
urgent.socket.send(b"!", socket.MSG_OOB)
clients = [threading.Thread(target=it) for it in (lasting, fresh, pages) if it.__name__ in NAMES]
for client in clients:
    client.start()
signal.sigwait([signal.SIGUSR1])
finishing.set()
for client in clients:
    client.join()
# No checkpoint follows the server's exit, and its FIN must still arrive.
idle.expect("SHUTDOWN NOSAVE", "")
