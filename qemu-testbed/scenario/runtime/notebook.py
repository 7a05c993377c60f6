"""Starts a Jupyter kernel, and has it execute cells over ZeroMQ's loopback connections."""
# mypy: disable-error-code="import-not-found, import-untyped"

import socket
import subprocess
import sys
import time

from jupyter_client.manager import KernelManager

CELL = """
for number in range(20_000):
    state = (state * 48271 + number) % 2147483647
print(state)
"""


def show(message):
    if message["msg_type"] == "stream":
        print(message["content"]["text"], end="", flush=True)


def execute(cell):
    reply = client.execute_interactive(cell, output_hook=show)["content"]
    assert reply["status"] == "ok", reply


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


manager = KernelManager()
manager.start_kernel(stderr=subprocess.DEVNULL)
# A client that keeps reconnecting would take half of an emulated guest from the starting kernel.
while manager.is_alive() and not listens(manager.shell_port):
    time.sleep(1)
client = manager.client()
client.start_channels()
client.wait_for_ready()
execute("state = 1")
for _ in sys.stdin:
    execute(CELL)
client.stop_channels()
manager.shutdown_kernel(now=True)
