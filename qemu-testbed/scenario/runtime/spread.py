"""spread.py JOB: moves the job's data loaders that are at home as the balancer would, all at once.

Prints how many have moved.
"""

import json
import socket
import struct
import subprocess
import sys


def ask(process: str, node: str) -> socket.socket:
    daemon = socket.socket(socket.AF_UNIX)
    daemon.connect("/run/holon/holond.sock")
    text = json.dumps({"request": "balance-move", "process": process, "to": node}).encode()
    daemon.sendall(struct.pack("<II", len(text), 0) + text)
    return daemon


def has_moved(daemon: socket.socket) -> bool:
    with daemon, daemon.makefile("rb") as stream:
        length, _ = struct.unpack("<II", stream.read(8))
        reply = json.loads(stream.read(length))
    print(reply, file=sys.stderr)
    return bool(reply["reply"] == "moved")


rows = json.loads(subprocess.check_output(["clusterctl", "ps", "-o", "json"]))["items"]
rows = [it for it in rows if it["job"] == int(sys.argv[1]) and it["command"].startswith("/opt/")]
at_home = {it["id"]: f"{it['job']}.{it['parent']}" for it in rows if it["node"] == "node1"}
workers = [process for process, parent in at_home.items() if parent in at_home]
requests = [ask(worker, f"node{2 + index % 2}") for index, worker in enumerate(workers)]
print(sum(map(has_moved, requests)))
