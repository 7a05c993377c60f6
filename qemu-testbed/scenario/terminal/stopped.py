"""Cases for processes that move while a signal has stopped them. Usage as for files/cases.py."""
import json
import signal
import sys

from runner import case, main
from stage import DEFAULT_RUN, Stage, eventually, process, sh

ROUTE = ("node2", "node3", "node1", "node3")

# The child has two threads, and exits with 7 if a handler has interrupted its pause(2).
CHILD = """
import _thread
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
def sleep_on():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    while True:
        signal.pause()
if not (child := os.fork()):
    os.setpgid(0, 0)
    signal.signal(signal.SIGUSR1, lambda *_: put('handled', b''))
    _thread.start_new_thread(sleep_on, ())
    signal.pause()
    os._exit(7)
def states():
    tasks = f'/proc/{child}/task'
    return b''.join(get(f'{tasks}/{it}/stat').split()[2] for it in os.listdir(tasks))
def notification():
    return getattr(signal.sigtimedwait([signal.SIGCHLD], 0), 'si_code', None)
def change(flags=0):
    found = os.waitid(os.P_PID, child, os.WEXITED | os.WSTOPPED | os.WCONTINUED | flags)
    return found and (found.si_code, found.si_status)
"""
CLD_KILLED, CLD_STOPPED, CLD_CONTINUED = 2, 5, 6


def start_and_stop(s: Stage, number: int) -> None:
    if process(s.far.mark)["node"] != "node1":
        s.tour("node1")
    s.far(CHILD)
    eventually("the child to pause",
               lambda: s.far.ask("get(f'/proc/{child}/syscall')[:3], states()") == (b"34 ", b"SS"))
    s.far(f"_ = notification(); os.kill(child, {number:d})")
    s.far("signal.sigwaitinfo([signal.SIGCHLD]).si_code", CLD_STOPPED)


def child_tours(s: Stage, *nodes: str) -> None:
    pid = s.far.ask("child")

    def is_stopped_on(node: str) -> bool:
        rows = json.loads(sh("clusterctl ps -o json"))["items"]
        return [(it["node"], it["state"]) for it in rows if it["id"].endswith(f".{pid}")
                and it["command"].endswith(s.far.mark)] == [(node, "stopped")]

    for node in nodes if s.is_spread else ():
        result = s.far.move_relative(pid, node)
        assert result.returncode == 0, result.stderr
        eventually(f"the child to be stopped on {node}", lambda: is_stopped_on(node))  # noqa: B023
        eventually("its parent to see that", lambda: s.far.ask("states()") in (b"T", b"TT"))


@case
def a_child_moves_with_its_parent(s: Stage) -> None:
    start_and_stop(s, signal.SIGTSTP)
    s.far("os.kill(child, signal.SIGUSR1)")
    s.tour("node2")
    s.far("change(os.WNOHANG)", (CLD_STOPPED, signal.SIGTSTP))
    for node in ROUTE[1:]:
        s.tour(node)
        eventually("both threads to be stopped", lambda: s.far.ask("states()") == b"TT")
        s.far("change(os.WNOHANG), notification(), os.listdir()", (None, None, []))
    s.far("os.kill(child, signal.SIGCONT)")
    s.far("os.waitpid(child, 0)[1] >> 8, notification()", (7, CLD_CONTINUED))


@case
def a_child_moves_alone(s: Stage) -> None:
    start_and_stop(s, signal.SIGSTOP)
    s.far("change()", (CLD_STOPPED, signal.SIGSTOP))
    child_tours(s, *ROUTE)
    s.far("change(os.WNOHANG), notification()", (None, None))
    s.far("os.kill(child, signal.SIGCONT), change()", (None, (CLD_CONTINUED, signal.SIGCONT)))
    s.far("os.kill(child, signal.SIGTSTP), change()", (None, (CLD_STOPPED, signal.SIGTSTP)))
    # Even a fatal signal waits for the SIGCONT.
    s.far("os.kill(child, signal.SIGTERM)")
    # This one stays pending, and must not keep the surrogate from becoming the helper.
    s.far("os.kill(child, signal.SIGSTOP)")
    child_tours(s, "node1", "node2")
    s.far("change(os.WNOHANG), os.kill(child, signal.SIGCONT)", (None, None))
    s.far("os.waitpid(child, 0)[1]", signal.SIGTERM)


@case
def a_parent_that_waits_late_learns_of_the_stop(s: Stage) -> None:
    start_and_stop(s, signal.SIGTTOU)
    child_tours(s, "node2", "node1")
    s.far("change(), change(os.WNOHANG)", ((CLD_STOPPED, signal.SIGTTOU), None))
    s.far("os.kill(child, signal.SIGKILL), change()", (None, (CLD_KILLED, signal.SIGKILL)))


main(sys.argv[1:], start=DEFAULT_RUN)
