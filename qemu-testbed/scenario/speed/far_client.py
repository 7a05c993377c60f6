"""TCP clients on node3 that a script on another node controls. Run this file on node3."""
import ast
import contextlib
import socket
import threading
from typing import Any

from stage import PATIENCE_S, eventually

AGENT = ("10.77.0.3", 7830)


class FarSocket:
    """Has the methods of a blocking socket. Each instance has its own control connection."""

    def __init__(self, address: tuple[str, int]) -> None:
        with socket.create_connection(AGENT, PATIENCE_S) as control:
            control.sendall(b"+")
            self.control = control.makefile("rw")
        self.connect(address)

    def __getattr__(self, name: str) -> Any:
        def call(*args: object) -> Any:
            plain = [int(it) if isinstance(it, int) else it for it in args]
            print((name, plain), file=self.control, flush=True)
            error, result = ast.literal_eval(self.control.readline())
            if error:
                raise OSError(error, f"{name} on node3")
            return result

        return call


@contextlib.contextmanager
def agent() -> Any:
    """Waits until the agent listens, and ends it afterwards."""
    def tell(word: bytes) -> bool:
        with socket.socket() as control:
            return control.connect_ex(AGENT) == 0 and control.send(word) == 1

    eventually("the agent on node3", lambda: tell(b"+"))
    try:
        yield
    finally:
        tell(b".")


def obey(control: socket.socket) -> None:
    with control, control.makefile() as lines, socket.socket() as client:
        for name, args in map(ast.literal_eval, lines):
            try:
                reply: object = (0, getattr(client, name)(*args))
            except OSError as error:
                reply = (error.errno, None)
            control.sendall(f"{reply}\n".encode())


if __name__ == "__main__":
    listener = socket.create_server(AGENT)
    listener.settimeout(10 * PATIENCE_S)
    while (accepted := listener.accept()[0]).recv(1) == b"+":
        threading.Thread(target=obey, args=(accepted,), daemon=True).start()
