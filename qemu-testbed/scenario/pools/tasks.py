"""The task that all pools run. It computes until a worker has begun a task away from home."""
import os
import time
from pathlib import Path
from typing import Any

SLOT = Path("/proc/sys/holon/slot")
# Exists once a worker has sent a result from another node and received its next task there.
SPREAD = Path("spread")
TASKS = 60
TASK_CPU_S = 1.5

counter: Any = None
has_finished_away = False


def share(value: Any) -> None:
    global counter
    counter = value


def is_away() -> bool:
    return SLOT.read_text().strip() != os.environ["HOME_SLOT"]


def square(number: int) -> int:
    global has_finished_away
    if not SPREAD.exists():
        if has_finished_away and is_away():
            SPREAD.touch()
        end = time.process_time() + TASK_CPU_S
        while time.process_time() < end:
            sum(range(50_000))
        has_finished_away = is_away()
    if counter is not None:
        with counter.get_lock():
            counter.value += 1
    return number * number
