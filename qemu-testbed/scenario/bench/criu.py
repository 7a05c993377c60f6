"""Moves processes to another node with CRIU, without using a disk.

    criu.py receive TARGET MODE ADDRESS COUNT         on the target; continues in the background
    criu.py send TARGET MODE ADDRESS AT_ONCE PID...   on the source; prints the times as JSON

MODE is plain, pre-dump or lazy. ADDRESS is an IP address that moves along, or "-".
"""

import json
import marshal
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from io import BufferedRWPair
from pathlib import Path
from tempfile import TemporaryDirectory

PORT = 7799
PATIENCE_S = 120
DEVICE = "eth1"
PRELOAD = Path(__file__).with_name("passcred.so")
# Removing the address blocks all connections at once, which is faster than a firewall rule each.
FAST = "--tcp-established --network-lock skip --manage-cgroups=ignore --file-validation filesize"
DUMP = f"dump {FAST} --action-script {Path(__file__).with_name('criu-freeze.sh')}"
PARENT = "--prev-images-dir ../pre"


class Criu:
    """A running CRIU command. If it is a server, it is listening."""

    def __init__(self, images: Path, words: str, is_server: bool = False) -> None:
        images.mkdir(exist_ok=True)
        self.log = images / f"{words.split()[0]}.log"
        ready, status = os.pipe()
        words += f" -D {images} -o {self.log}" + (f" --status-fd {status}" if is_server else "")
        passed = [status] if is_server else []
        self.process = subprocess.Popen(["criu", *words.split()], pass_fds=passed, cwd=images)
        os.close(status)
        if is_server and not os.read(ready, 1):
            self.wait()
        os.close(ready)

    def wait(self) -> None:
        if self.process.wait():
            raise RuntimeError(f"{self.process.args!r} failed: {self.log.read_text()[-2000:]}")


def channel(connection: socket.socket) -> BufferedRWPair:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection.makefile("rwb")


def tell(peer: BufferedRWPair, **message: object) -> None:
    peer.write(marshal.dumps(message))
    peer.flush()


def hear(peer: BufferedRWPair) -> dict:
    message = marshal.load(peer)
    if "error" in message:
        raise RuntimeError(f"on the target: {message['error']}")
    return message


def free_port(host: str) -> str:
    """Returns the options for a page server on this node."""
    with socket.create_server((host, 0)) as probe:
        return f"--address {host} --port {probe.getsockname()[1]}"


def announce(address: str) -> None:
    """Sends a gratuitous ARP request."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
        raw.bind((DEVICE, 0))
        mac, ip = raw.getsockname()[4], socket.inet_aton(address)
        header = b"\xff" * 6 + mac + bytes.fromhex("0806 0001 0800 06 04 0001")
        raw.send(header + mac + ip + bytes(6) + ip)


def dump(peer: BufferedRWPair, root: Path, host: str, mode: str, pid: str) -> float:
    """Returns the milliseconds from the last freeze until the process runs on the target."""
    images, options, server = root / "last", f"-t {pid}", free_port(host)
    if mode == "pre-dump":
        Criu(root / "pre", f"pre-dump {options} --page-server {hear(peer)['server']}").wait()
        options += f" --track-mem {PARENT}"
    if mode == "lazy":
        criu = Criu(images, f"{DUMP} {options} --lazy-pages {server}", is_server=True)
    else:
        criu = Criu(images, f"{DUMP} {options} --page-server {hear(peer)['server']}")
        criu.wait()
    try:
        tell(peer, server=server, files={it.name: it.read_bytes() for it in images.glob("*.img")})
        hear(peer)
        downtime = time.time() - (images / "frozen").stat().st_mtime
        hear(peer)
        criu.wait()
    finally:
        criu.process.kill()
    return downtime * 1e3


def restore(peer: BufferedRWPair, root: Path, host: str, mode: str, address: str) -> None:
    images = root / "last"
    images.mkdir()
    copies = {"plain": [("last", "")], "pre-dump": [("pre", ""), ("last", PARENT)], "lazy": []}
    for name, options in copies[mode]:
        server = free_port(host)
        criu = Criu(root / name, f"page-server {server} {options}", is_server=True)
        tell(peer, server=server)
        criu.wait()
    dumped = hear(peer)
    for name, content in dumped["files"].items():
        (images / name).write_bytes(content)
    if mode == "lazy":
        criu = Criu(images, f"lazy-pages --page-server {dumped['server']}", is_server=True)
    Criu(images, f"restore -d {FAST} {'--lazy-pages' if mode == 'lazy' else ''}").wait()
    if address != "-":
        announce(address)
    tell(peer, state="running")
    criu.wait()
    tell(peer, state="complete")


def send(target: str, mode: str, address: str, at_once: str, *pids: str) -> None:
    def move(pid: str) -> float:
        connection = socket.create_connection((target, PORT))
        with connection, TemporaryDirectory(dir="/dev/shm") as root:
            return dump(channel(connection), Path(root), connection.getsockname()[0], mode, pid)

    if address != "-":
        if not PRELOAD.exists():
            source = PRELOAD.with_suffix(".c")
            subprocess.run(["gcc", "-shared", "-fPIC", "-o", PRELOAD, source], check=True)
        os.environ.update(LD_PRELOAD=str(PRELOAD), ADDRESS=address, DEVICE=DEVICE)
    began = time.monotonic()
    with ThreadPoolExecutor(int(at_once)) as pool:
        downtimes = list(pool.map(move, pids))
    print(json.dumps({"total_ms": (time.monotonic() - began) * 1e3, "downtimes_ms": downtimes}))


def receive(target: str, mode: str, address: str, count: str) -> None:
    def serve(connection: socket.socket) -> None:
        with connection, channel(connection) as peer, TemporaryDirectory(dir="/dev/shm") as root:
            try:
                restore(peer, Path(root), target, mode, address)
            except (RuntimeError, OSError) as error:
                tell(peer, error=str(error))

    # Clients keep sending to the source until the address is announced.
    if address != "-":
        subprocess.run(["ip", "address", "replace", f"{address}/32", "dev", DEVICE], check=True)
    listener = socket.create_server((target, PORT))
    if os.fork():
        return
    for fd in range(3):
        os.dup2(os.open(os.devnull, os.O_RDWR), fd)
    with ThreadPoolExecutor(int(count)) as pool, listener:
        for _ in range(int(count)):
            pool.submit(serve, listener.accept()[0])


socket.setdefaulttimeout(PATIENCE_S)
if sys.argv[1] == "send":
    send(*sys.argv[2:])
else:
    receive(*sys.argv[2:])
