"""arrivals.py COMMAND SECONDS:ITERATIONS...: submits tasks at the given times.

COMMAND is a shell line that runs sum.awk for each line of its input. The tasks differ in their
iterations, which they print first. For each task, this prints the seconds from its arrival to its
result, followed by that result.
"""

import os
import subprocess
import sys
import threading
import time

# Trivial tasks that run before the clock starts, so that the start of COMMAND is not measured. GNU
# parallel also starts nothing until it has read a task for each of its slots.
WARM_UP = ["1", "2", "3"]


def submit(pipe: int, began: float, arrivals: dict[str, float]) -> None:
    for task, arrival in arrivals.items():
        time.sleep(max(0.0, began + arrival - time.monotonic()))
        os.write(pipe, f"{task}\n".encode())
    os.close(pipe)


def main() -> None:
    command, *schedule = sys.argv[1:]
    arrivals = {task: float(at) for at, task in (word.split(":") for word in schedule)}
    tasks, pipe = os.pipe()
    runner = subprocess.Popen(command, shell=True, stdin=tasks, stdout=subprocess.PIPE, text=True)
    os.close(tasks)
    assert runner.stdout
    for task in WARM_UP:
        os.write(pipe, f"{task}\n".encode())
    for _ in WARM_UP:
        if not runner.stdout.readline():
            sys.exit(f"`{command}` ended before it had run the first tasks")
    began = time.monotonic()
    threading.Thread(target=submit, args=(pipe, began, arrivals), daemon=True).start()
    for result in runner.stdout:
        response = time.monotonic() - began - arrivals[result.split()[0]]
        print(f"{response:.3f} {result}", end="")
    sys.exit(runner.wait())


main()
