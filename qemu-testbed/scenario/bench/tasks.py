"""CPU-bound Python loads.

tasks.py rate               prints the steps that a task does in a second
tasks.py pool TASKS STEPS   maps tasks over a pool of the default size
tasks.py logger STEPS       runs one task in an event loop, and logs its progress to syslog
"""

import sys
import time

MESSAGES = 50


def compute(steps: int, value: int = 1) -> int:
    for _ in range(steps):
        for term in range(1000):
            value = (value * 31 + term) % 1_000_003
    return value


def rate() -> None:
    steps, end = 0, time.monotonic() + 2
    while time.monotonic() < end:
        compute(10)
        steps += 10
    print(steps / 2)


# Each load imports only what it needs, because imports take seconds under emulation.
def pool(tasks: int, steps: int) -> None:
    import multiprocessing

    with multiprocessing.Pool() as workers:
        print(*workers.map(compute, range(steps, steps + tasks)), sep="\n")


def logger(steps: int) -> None:
    import asyncio
    import logging.handlers

    log = logging.getLogger("task")
    log.addHandler(logging.handlers.SysLogHandler("/dev/log"))

    async def task() -> int:
        value = steps
        for part in range(MESSAGES):
            value = compute(steps // MESSAGES, value)
            log.warning("part %d: %d", part, value)
            await asyncio.sleep(0)
        return value

    print(steps, asyncio.run(task()))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["pool", count, length]:
            pool(int(count), int(length))
        case ["logger", length]:
            logger(int(length))
        case ["rate"]:
            rate()
        case _:
            sys.exit(__doc__)
