"""Moves a tree away, keeps the tasks that it leaves alive, and asks the module to move each again.

The arguments are the job, the target's slot, a FIFO, and the PIDs of the tree, beginning with its
root. This writes to the FIFO when it is ready, starts the move when the caller has written to it,
and writes again once the tasks are held. The caller must keep the move from committing until then.

The tasks are held by the freezer of cgroup v1, which stops a task in the kernel, and which a move
does not notice. This prints the number of each failure, or 0 if the module has started the move.
"""
import fcntl
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

MIGRATE, MIGRATE_LEN, FAILURE_AT = 0x44, 128, 32
PROC_FIND, PROC_FIND_LEN, HOST_PID_AT = 0x51, 72, 24
# A parked thread blocks all signals that it does not handle, and nothing else blocks this one.
UNUSED_SIGNAL = 40
PATIENCE_S = 120
LEFT = Path("/proc/sys/holon/moves/left")


def wait_for(what: str, is_done: Callable[[], bool]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not is_done():
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(0.01)


def ioctl(number: int, length: int, start: bytes) -> bytearray:
    call = bytearray(start.ljust(length, b"\0"))
    with open("/dev/holon", "r+b", buffering=0) as device:
        fcntl.ioctl(device, 3 << 30 | length << 16 | ord("H") << 8 | number, call)
    return call


def migrate(job: int, pid: int, slot: int) -> int:
    reply = ioctl(MIGRATE, MIGRATE_LEN, struct.pack("<IiI", job, pid, slot))
    return int(struct.unpack_from("<I", reply, FAILURE_AT)[0])


def task_of(job: int, pid: int) -> Path:
    reply = ioctl(PROC_FIND, PROC_FIND_LEN, struct.pack("<Ii", job, pid))
    return Path(f"/proc/{struct.unpack_from('<i', reply, HOST_PID_AT)[0]}")


def is_parked(task: Path) -> bool:
    status = dict(line.split(":", 1) for line in (task / "status").read_text().splitlines())
    is_blocking = int(status["SigBlk"], 16) >> (UNUSED_SIGNAL - 1) & 1 == 1
    return is_blocking and status["State"].split()[0] == "D"


def freeze(state: Path) -> bool:
    state.write_text("FROZEN")
    return state.read_text().strip() == "FROZEN"


def move_twice(group: Path, job: int, slot: int, fifo: Path, pids: list[int]) -> None:
    tasks = [task_of(job, pid) for pid in pids]
    for task in tasks:
        (group / "cgroup.procs").write_text(task.name)
    left = LEFT.read_text()
    fifo.write_text("ready")
    fifo.read_text()
    failure = migrate(job, pids[0], slot)
    assert failure == 0, f"the first move was refused with failure {failure}"
    wait_for("the freeze of the move", lambda: all(map(is_parked, tasks)))
    wait_for("the freezer", lambda: freeze(group / "freezer.state"))
    fifo.write_text("held")
    wait_for("the commit", lambda: LEFT.read_text() != left)
    print(*(migrate(job, pid, slot) for pid in pids))
    assert all(map(is_parked, tasks)), "the old tasks were not held"
    (group / "freezer.state").write_text("THAWED")
    wait_for("the exit of the old tasks", lambda: not any(task.exists() for task in tasks))


def main() -> None:
    job, slot, fifo, *pids = sys.argv[1:]
    root = Path(tempfile.mkdtemp())
    subprocess.run(["mount", "-t", "cgroup", "-o", "freezer", "freezer", root], check=True)
    group = root / "held"
    group.mkdir()
    try:
        move_twice(group, int(job), int(slot), Path(fifo), [int(pid) for pid in pids])
    finally:
        (group / "freezer.state").write_text("THAWED")
        for pid in (group / "cgroup.procs").read_text().split():
            (root / "cgroup.procs").write_text(pid)
        group.rmdir()
        subprocess.run(["umount", root], check=True)
        root.rmdir()


main()
