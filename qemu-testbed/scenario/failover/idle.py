"""idle.py SECONDS UNIT...: prints the CPU time in ms and the memory in MiB of systemd units.

If Holon's module is loaded, its threads and its code count too.
"""
import contextlib
import sys
import time
from pathlib import Path

SETTLING_S = 20
GROUPS = [next(Path("/sys/fs/cgroup").rglob(f"{it}.service")) for it in sys.argv[2:]]


def field(path: Path, name: str) -> int:
    words = path.read_text().split()
    return int(words[words.index(name) + 1])


def cpu_ms() -> float:
    total = sum(field(it / "cpu.stat", "usage_usec") for it in GROUPS) / 1e3
    for task in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (task / "comm").read_text().startswith("holon-"):
                total += int((task / "schedstat").read_text().split()[0]) / 1e6
    return total


time.sleep(SETTLING_S)
before = cpu_ms()
time.sleep(int(sys.argv[1]))
used = cpu_ms() - before
pids = [pid for top in GROUPS for it in top.rglob("cgroup.procs") for pid in it.read_text().split()]
kib = sum(field(Path(f"/proc/{it}/smaps_rollup"), "Pss:") for it in pids)
kib += sum(int(it.read_text()) >> 10 for it in Path("/sys/module").glob("holon/coresize"))
print([used, kib / 1024])
