"""A call at home that needs a moved process of a balanced job waits for its return, and others
leave it where it is. The calls are in recall_calls.py."""
import json
import os
import sys

from stage import Actor, process, sh


def job_of(actor: Actor) -> str:
    return str(process(actor.mark)["id"].split(".")[0])


def check(actor: Actor, call: str, node: str = "node1", before: str = "pass") -> None:
    print(call, file=sys.stderr, flush=True)
    root = actor.ask("(it := start()).pid")
    actor(before)
    moved = actor.move_relative(root, "node2")
    assert moved.returncode == 0, moved.stderr
    actor(call, True)
    name = f"{job_of(actor)}.{root}"
    rows = json.loads(sh("clusterctl ps -o json"))["items"]
    assert [it["node"] for it in rows if it["id"] == name] == [node], (call, rows)
    actor("it.end()")


def check_all(actor: Actor) -> None:
    check(actor, "watch_root(it)", "node2")
    for call in ("renice_thread", "limit_root", "schedule_descendant", "read_memory", "trace_root"):
        check(actor, f"{call}(it)")
    check(actor, "signal_through_directory(it, child, directory)",
          before="child = it.ask('sleeper()'); directory = os.open(f'/proc/{child}', os.O_RDONLY)")
    check(actor, "has_stayed()", before="has_stayed = wait_for_group_of_zombie(it)")


def main() -> None:
    actor = Actor("clusterctl run --balance -- python3")
    actor(f"sys.path.append({os.path.dirname(os.path.abspath(__file__))!r})")
    actor("from recall_calls import *")
    job = job_of(actor)
    try:
        check_all(actor)
    except AssertionError:
        print(sh("clusterctl events | tail -8"), file=sys.stderr)
        sh(f"clusterctl job kill -s KILL {job}")
        raise
    actor.end()


main()
