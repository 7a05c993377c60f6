"""guard.py [--all]: in a default job, each call gives the home's result, and only a rare one takes
its process home. The calls are in guard_calls.py."""
import json
import os
import resource
import socket
import sys

from guard_calls import machine
from stage import AS_USER, DEFAULT_RUN, Actor, eventually, job, process, sh

STAYING = ["commands()", "relatives()", "connects(port)", "event_loop()", "locked_mapping()",
           "progress_report()", "reloads()", "with_daemon(False, os.getuid)"]
# Each with a part of its event's reason and object.
RETURNING = {
    "with_state_from_away()": "ipc: mq_unlink missing",
    "in_removed_directory()": "ipc: mq_unlink missing",
    "with_removed_directory()": "ipc: mq_unlink missing",
    "with_forbidden_directory()": "ipc: mq_unlink missing",
    "set_id_with_socket()": "node-state: execve",
}
RETURNING_SLOWLY = {
    "daemon_with_epoll()": "immovable-state: exit_group",
    "daemon_with_lock()": "immovable-state: setsid",
    "rare_option()": "network: getsockopt level 1 option 60",
    "large_datagram()": "network: sendto",
    "lease()": "fcntl F_SETLEASE /var/tmp/guard/locked",
    "with_many_descriptors()": "immovable-state: fcntl",
}
AS_STRANGER = "setpriv --reuid nobody --regid holon --clear-groups"
failures: list[str] = []


def expect(what: str, got: object, wanted: object) -> None:
    if got != wanted:
        failures.append(f"{what}: {got!r}, not {wanted!r}")
        print(failures[-1], file=sys.stderr, flush=True)


def returns(number: int, viewer: str = AS_USER) -> list[str]:
    events = json.loads(sh(f"{viewer} clusterctl events -o json"))["items"]
    return [f"{it['type']}: {it['reason']} {it.get('object', '')}".strip() for it in events
            if it.get("job") == number and it["type"] in ("needs-home", "home-refused")]


def returns_after(number: int, count: int, call: str) -> list[str]:
    """The process does not wait until the daemon has logged its return."""
    new: list[str] = []

    def is_logged() -> bool:
        new[:] = returns(number)[count:]
        return bool(new)

    eventually(f"an event for {call}", is_logged)
    return new


def check_ticks(actor: Actor) -> None:
    """The job's clock is exact only to a round trip, and this node's counter to a late tick."""
    for _ in range(2):
        before, away, after = os.times().elapsed, actor.ask("os.times()[4]"), os.times().elapsed
        expect(f"{before} <= {away} <= {after}", before - 0.1 <= away <= after + 0.1, True)


def check_sysinfo(actor: Actor) -> None:
    """The nodes have equal memory, so only the use of it tells them apart."""
    extra = 16 << 20
    with open(os.memfd_create("extra"), "wb") as file:
        os.posix_fallocate(file.fileno(), 0, extra)
        before, away, after = machine(), actor.ask("machine()"), machine()
    for low, got, high, slack in zip(before, away, after, (1, 0, extra // 4), strict=True):
        expect(f"sysinfo: {low} <= {got} <= {high}", low - slack <= got <= high + slack, True)


def main() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (5000, 5000))
    sh(f"rm -rf /var/tmp/guard && {AS_USER} mkdir /var/tmp/guard")
    server, actor = socket.create_server(("127.0.0.1", 0)), job("node2", DEFAULT_RUN)
    actor(f"sys.path.append({os.path.dirname(os.path.abspath(__file__))!r})")
    actor(f"from guard_calls import *; port = {server.getsockname()[1]}")
    actor("os.chdir('/var/tmp/guard')")
    # progress_report() needs a tick of CPU time, and a fast machine starts Python in less.
    actor("while not os.times().user: pass")
    returning = RETURNING | (RETURNING_SLOWLY if "--all" in sys.argv else {})
    at_home = {call: actor.ask(call) for call in [*STAYING, *returning]}
    expect("errors at home", [it for it in at_home.values() if str(it).startswith("E")], [])
    number = process(actor.mark)["job"]
    actor.move("node2")
    check_ticks(actor)
    check_sysinfo(actor)
    for call in STAYING:
        expect(call, actor.ask(call), at_home[call])
    expect("the returns for common calls", seen := returns(number), [])
    for call, event in returning.items():
        if process(actor.mark)["node"] == "node1":
            actor.move("node2")
        expect(call, actor.ask(call), at_home[call])
        new = returns_after(number, len(seen), call)
        expect(f"{call} has the events {new}", [event in it for it in new], [True])
        seen += new
    expect("another user's view", returns(number, AS_STRANGER)[:1], ["needs-home: ipc: mq_unlink"])
    actor.end()
    assert not failures


main()
