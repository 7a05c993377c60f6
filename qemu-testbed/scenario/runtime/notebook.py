"""Starts a Jupyter kernel, and has it execute cells over ZeroMQ's loopback connections."""
# mypy: disable-error-code="import-not-found, import-untyped"

import subprocess
import sys

from jupyter_client.manager import start_new_kernel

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


manager, client = start_new_kernel(startup_timeout=600, stderr=subprocess.DEVNULL)
execute("state = 1")
for _ in sys.stdin:
    execute(CELL)
client.stop_channels()
manager.shutdown_kernel(now=True)
