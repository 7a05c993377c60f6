"""idle.py SECONDS: prints what the whole machine uses in that time, as JSON.

Figures of single processes would miss a module's heap, timers and work items, and short programs.
"""
import contextlib
import json
import re
import sys
import time
from collections import Counter
from pathlib import Path


def busy_ms() -> float:
    """Has an arbitrary origin. The kernel measures idle time exactly, and only samples the rest."""
    rows = re.findall(r"^cpu\d+ \d+ \d+ \d+ (\d+) (\d+)", Path("/proc/stat").read_text(), re.M)
    return sum(time.monotonic() * 1000 - (int(idle) + int(wait)) * 10 for idle, wait in rows)


def memory_mib() -> float:
    """The memory that is neither free nor a cache that the kernel can drop."""
    kib = dict(re.findall(r"(\S+): +(\d+)", Path("/proc/meminfo").read_text()))
    names = ("MemFree", "Active(file)", "Inactive(file)", "KReclaimable")
    spare = sum(int(kib[it]) for it in names)
    # MemFree leaves out the free pages that each CPU keeps.
    spare += 4 * sum(map(int, re.findall(r" count: +(\d+)", Path("/proc/zoneinfo").read_text())))
    return (int(kib["MemTotal"]) - spare) / 1024


def programs_ms() -> Counter[str]:
    """The CPU time of each program, with that of its finished children."""
    times: Counter[str] = Counter()
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, rest = path.read_text().split("(", 1)[1].rsplit(")", 1)
            times[name.split("/")[0]] += 10 * sum(map(int, rest.split()[11:15]))
    return times


programs, memory, before = programs_ms(), memory_mib(), busy_ms()
time.sleep(float(sys.argv[1]))
cpu = busy_ms() - before
# A health check may be running at either moment.
memory = min(memory, memory_mib())
print(json.dumps({"cpu_ms": round(cpu), "memory_mib": round(memory, 1),
                  "busiest_ms": dict((programs_ms() - programs).most_common(6))}))
