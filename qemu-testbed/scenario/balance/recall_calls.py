"""The calls of recalls.py, which a process at home makes about its moved relatives."""
import ctypes
import os
import resource
import signal
import threading
from collections.abc import Callable

LIBC = ctypes.CDLL(None, use_errno=True)
WORD = ctypes.c_long(7)


class Server:
    """A child with a further thread, which evaluates the lines that it is sent."""

    def __init__(self) -> None:
        (requests, self.requests), (self.replies, replies) = os.pipe(), os.pipe()
        self.pid = os.fork()
        if not self.pid:
            threading.Thread(target=signal.pause, daemon=True).start()
            try:
                while line := os.read(requests, 999):
                    os.write(replies, repr(eval(line)).encode())
            except OSError as error:
                os.write(replies, repr(error).encode())
            finally:
                os._exit(0)
        os.close(requests)
        os.close(replies)
        self.thread = self.ask("threading.enumerate()[1].native_id")

    def ask(self, code: str) -> int:
        os.write(self.requests, code.encode())
        return int(os.read(self.replies, 999))

    def end(self) -> None:
        os.killpg(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        os.close(self.requests)
        os.close(self.replies)


def sleeper() -> int:
    if not (child := os.fork()):
        signal.pause()
    return child


def start() -> Server:
    server = Server()
    os.setpgid(server.pid, 0)
    return server


def renice_thread(it: Server) -> bool:
    os.setpriority(os.PRIO_PROCESS, it.thread, 17)
    return it.ask(f"os.getpriority(os.PRIO_PROCESS, {it.thread})") == 17


def limit_root(it: Server) -> bool:
    before = resource.prlimit(it.pid, resource.RLIMIT_NOFILE, (77, 77))
    is_own = before == resource.getrlimit(resource.RLIMIT_NOFILE)
    return is_own and it.ask("resource.getrlimit(resource.RLIMIT_NOFILE)[0]") == 77


def schedule_descendant(it: Server) -> bool:
    """It waits for the proxy process, which must not get the policy instead."""
    child = it.ask("sleeper()")
    while not os.path.exists(f"/proc/{child}"):
        it.ask("0")
    os.sched_setscheduler(child, os.SCHED_BATCH, os.sched_param(0))
    return it.ask(f"os.sched_getscheduler({child})") == os.SCHED_BATCH


def read_memory(it: Server) -> bool:
    vector, word = ctypes.c_size_t * 2, ctypes.c_long()
    it.ask("setattr(WORD, 'value', 42) or 0")
    own, its = (vector(ctypes.addressof(one), 8) for one in (word, WORD))
    return LIBC.process_vm_readv(it.pid, own, 1, its, 1, 0) == 8 and word.value == 42


def trace_root(it: Server) -> bool:
    attach, peek, detach = 16, 2, 17
    it.ask("setattr(WORD, 'value', 42) or 0")
    if LIBC.ptrace(attach, it.pid, None, None):
        return False
    os.waitpid(it.pid, 0)
    word = LIBC.ptrace(peek, it.pid, ctypes.byref(WORD), None)
    return bool(LIBC.ptrace(detach, it.pid, None, None) == 0 and word == 42)


def signal_through_directory(it: Server, child: int, directory: int) -> bool:
    signal.pidfd_send_signal(directory, signal.SIGTERM)
    is_killed = it.ask(f"os.waitpid({child}, 0)[1]") == signal.SIGTERM
    try:
        signal.pidfd_send_signal(directory, 0)
    except ProcessLookupError:
        return is_killed
    finally:
        os.close(directory)
    return False


def watch_root(it: Server) -> bool:
    """What shells, build tools and monitors do to their children."""
    os.close(os.pidfd_open(it.pid))
    os.getpriority(os.PRIO_PROCESS, it.pid)
    os.killpg(it.pid, signal.SIGCONT)
    return os.getpgid(it.pid) == it.pid and os.getsid(it.pid) == os.getsid(0)


def wait_for_group_of_zombie(it: Server) -> Callable[[], bool]:
    """Leaves a zombie in the group of a reaped sibling. The result checks its group."""
    leader, second = it.ask("sleeper()"), it.ask("sleeper()")
    for pid in (leader, second):
        it.ask(f"os.setpgid({pid}, {leader}) or 0")
    it.ask(f"os.killpg({leader}, signal.SIGKILL) or os.waitpid({leader}, 0)[0]")
    it.ask(f"os.waitid(os.P_PID, {second}, os.WEXITED | os.WNOWAIT).si_pid")
    return lambda: renice_thread(it) and it.ask(f"os.waitpid(-{leader}, 0)[0]") == second
