"""returns.py states|objects|daemons|CALL...: whatever a balanced tree has done away from home, a
call that needs the home gives the home's result. The calls are in return_*.py."""
import ctypes
import errno
import os
import signal
import sys
import time
from pathlib import Path

from stage import AS_USER, TIMESCALE, Actor, eventually, process, sh

DIRECTORY = "/var/tmp/returns"
VFORKS = "threads killed thawed signal nested spawn pidfd files unshared exit".split()
GROUPS = {
    "states": ["beside_set_id_child()", "set_id_with_lock()", "with_bare_paths()",
               "in_forbidden_directory()", "with_forbidden_program()", "with_death_signal()",
               "with_signalling_pipe()", "with_timer_on_child()", "with_children_left_in_group()",
               "with_shared_memory_in_children()", "while_home_is_not_ready()",
               "set_id_without_return()", "set_id_that_fails()",
               *(f"before_exec({it!r})" for it in VFORKS)],
    "objects": ["with_two_signalfds()", "with_passed_signal_watch()",
                "with_small_mappings(4200, 1)", "with_small_mappings(300, 60_000, '/dev/zero')",
                "with_inherited_memory_file()", "with_closed_ring(os.close)",
                "with_closed_ring(lambda fd: os.closerange(fd, fd + 2))",
                "with_read_into_mapping()", "with_large_buffers()",
                "with_address_below_forbidden_directory()", "with_cpus_that_home_denies()"],
    "daemons": ["with_daemon('session', False)", "with_daemon('lost session', False)",
                "with_daemon('lost session', True)", "with_daemon('lost group', True)",
                "with_daemon('zombie session', False)", "with_orphans_of_killed_root()",
                "finds_moved_relatives()", "keeps_ids_free()", "with_passing_blocker()"],
}
# A wait for the home lasts this long if the call could also run in place.
SHORT_WAIT_S = 10 * TIMESCALE


def start(*flags: str) -> Actor:
    actor = Actor(" ".join(["clusterctl run", *flags, "-- python3"]))
    actor(f"sys.path.append({os.path.dirname(os.path.abspath(__file__))!r})")
    actor(f"from return_calls import *; os.chdir({DIRECTORY!r})")
    actor("from return_objects import *")
    return actor


def task_of(actor: Actor) -> int:
    """The PID outside the job of its process or surrogate, or of its latest fork."""
    return int(sh(f"pgrep -u user -nf 'actor.py {actor.mark}$'"))


def while_home_is_not_ready(actor: Actor) -> None:
    """No process returns to a surrogate that is being traced. The call has to wait for that to end,
    because it would otherwise create an instance that keeps the process away for good."""
    actor("libc = c_library()")
    actor.move("node2")
    surrogate = task_of(actor)
    if not (tracer := os.fork()):
        ptrace_seize = 0x4206
        if ctypes.CDLL(None).ptrace(ptrace_seize, surrogate, None, None) == 0:
            time.sleep(SHORT_WAIT_S + 5)
        os._exit(0)
    status = Path(f"/proc/{surrogate}/status")
    eventually("the tracer", lambda: f"TracerPid:\t{tracer}\n" in status.read_text())
    actor("os.close(libc.inotify_init())")
    assert process(actor.mark)["node"] == "node1", "the call ran in place"
    os.waitpid(tracer, 0)


def set_id_without_return(actor: Actor) -> None:
    """A child on a third node keeps the tree away, so the program has to run at home alone."""
    wanted = actor.ask("run('sh', '-c', 'su --version >/dev/null')")
    root = actor.ask("(relatives := Relatives()).root")
    actor.move("node2")
    moved = actor.move_relative(root, "node3")
    assert moved.returncode == 0, moved.stderr
    actor("run('sh', '-c', 'su --version >/dev/null')", wanted)
    actor("relatives.kill_new_child()[0]", True)


def with_orphans_of_killed_root(actor: Actor) -> None:
    """The actor's child moves, forks two daemons, and is killed. One of them needs the home."""
    root = actor.ask("(family := Family()).root")
    moved = actor.move_relative(root, "node2")
    assert moved.returncode == 0, moved.stderr
    actor("family.outlive_root()", [signal.SIGKILL.value, "True", "True"])


def finds_moved_relatives(actor: Actor) -> None:
    """No task at home stands for a thread, or for a child that has only just been forked."""
    root = actor.ask("(relatives := Relatives()).root")
    moved = actor.move_relative(root, "node2")
    assert moved.returncode == 0, moved.stderr
    eventually("the moved thread", lambda: actor.ask("relatives.has_thread()"))
    actor("relatives.kill_new_child()", (True, str(signal.SIGTERM.value), -1))


def keeps_ids_free(actor: Actor) -> None:
    """The home's PIDs wrap around while a thread is away."""
    actor("new_ids(80); relatives = Relatives()")
    root, thread = actor.ask("relatives.root, relatives.thread")
    moved = actor.move_relative(root, "node2")
    assert moved.returncode == 0, moved.stderr
    in_job = f"nsenter -p -t {task_of(actor)}"
    sh(f"{in_job} sh -c 'echo {thread - 60} >/proc/sys/kernel/ns_last_pid'")
    ids = actor.ask("new_ids(80)")
    assert min(ids) < thread < max(ids) and thread not in ids, (thread, ids)
    actor("relatives.kill_new_child()[0]", True)


def with_passing_blocker(_: Actor) -> None:
    """A call also waits for another thread to close a blocker, which only such a job can have."""
    actor = start("--no-balance")
    actor.move("node2")
    actor("while_blocked_by(pin())", (-1, errno.ENOENT))
    actor.end()


def with_inherited_memory_file(actor: Actor) -> None:
    actor("memory = os.open('/proc/self/mem', os.O_RDONLY)")
    actor.move("node2")
    actor("with_memory_of_parent(memory)", ("((-1, 2), b'parent')", 0))


def with_cpus_that_home_denies(actor: Actor) -> None:
    """A thread and a ring's polling thread are bound to a CPU that the home has, but withholds."""
    actor("ring = new_ring(SQPOLL | SQ_AFF, 1)")
    actor.move("node2")
    actor("os.sched_setaffinity(0, [1])")
    limit = "systemctl set-property --runtime user-$(id -u user).slice AllowedCPUs="
    sh(f"{limit}0")
    try:
        actor("needs_home(), os.sched_getaffinity(0), os.close(ring)", ((-1, 2), {0}, None))
    finally:
        sh(f"{limit}$(cat /sys/devices/system/cpu/online); {limit}")


def compare(actor: Actor, call: str) -> None:
    wanted = actor.ask(call)
    assert not str(wanted).startswith("E"), f"{wanted} at home"
    actor.move("node2")
    actor(call, wanted)
    assert process(actor.mark)["node"] == "node1", "it has not returned"


def main() -> None:
    sh(f"rm -rf {DIRECTORY} && {AS_USER} mkdir {DIRECTORY}")
    sh(f"sed s/ld-linux/no-linux/ /usr/bin/su >{DIRECTORY}/broken; chmod 4755 {DIRECTORY}/broken")
    actor, failures = start(), []
    for call in (it for word in sys.argv[1:] for it in GROUPS.get(word, [word])):
        print(call, file=sys.stderr, flush=True)
        try:
            own = globals().get(call.removesuffix("()"))
            own(actor) if own else compare(actor, call)
        except AssertionError as error:
            failures.append(f"{call}: {error}")
            print(error, sh("clusterctl events | tail -8"), sep="\n", file=sys.stderr, flush=True)
            actor.child.kill()
            actor = start()
    actor.end()
    assert not failures, failures


main()
