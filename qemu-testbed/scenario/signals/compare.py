"""Runs a program of this directory outside Holon and in a job, and compares what it prints.

The program asks for a move with the line "move PID NODE", and then reads "moved" or an empty line.
"""
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from stage import AS_USER, PATIENCE_S, process, sh

PROGRAM = f"python3 -IuS {Path(__file__).resolve().parent / sys.argv[1]}"


def run(is_job: bool) -> list[str]:
    prefix = f"clusterctl run {' '.join(sys.argv[2:])} --" if is_job else "setsid -w"
    words = f"timeout {2 * PATIENCE_S} {AS_USER} {prefix} {PROGRAM}".split()
    child = subprocess.Popen(words, cwd="/home/user", text=True, bufsize=1,
                             stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    lines, job = [], ""
    try:
        for line in child.stdout or ():
            if is_job:
                print(line, end="", flush=True)
            if not line.startswith("move "):
                lines.append(line)
                continue
            if is_job:
                job = job or process(sys.argv[1])["id"].split(".")[0]
                _, pid, node = line.split()
                sh(f"clusterctl migrate {job}.{pid} --to {node}")
            print("moved" if is_job else "", file=child.stdin)
        assert child.wait() == 0, lines
    finally:
        child.terminate()
    events = json.loads(sh("clusterctl events -o json"))["items"]
    returns = [it for it in events
               if str(it.get("job")) == job and it["type"] in ("needs-home", "home-refused")]
    assert not returns, returns
    return lines


with ThreadPoolExecutor() as pool:
    home, away = pool.map(run, (False, True))
assert home == away, [pair for pair in zip(home, away, strict=False) if pair[0] != pair[1]]
