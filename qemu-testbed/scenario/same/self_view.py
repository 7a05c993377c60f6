"""Cases for what a process sees of its audit identity, its descriptors and its terminal. Usage as
for files/cases.py."""
import signal
import sys
from pathlib import Path

from runner import case, main
from stage import AS_USER, RUN, Actor, Stage, job, placed, process, sh

UNSET = 2**32 - 1

AUDIT = """
import _thread
def audit_ids():
    tasks = sorted(os.listdir('/proc/self/task'), key=int)
    return [[int(get(f'/proc/{it}/{name}')) for name in ('loginuid', 'sessionid')] for it in tasks]
def start_thread(uid):
    def live():
        if uid:
            put('/proc/thread-self/loginuid', uid)
        started.release()
        signal.pause()
    started = _thread.allocate_lock()
    started.acquire()
    _thread.start_new_thread(live, ())
    started.acquire()
"""

TIMERS = """
clocks = (0, 1, 7)
timers = [os.timerfd_create(clock) for clock in clocks * 2]
for index, fd in enumerate(timers):
    os.timerfd_settime(fd, flags=index // len(clocks), initial=4e9, interval=5)
def timer_flags():
    return [int(get(f'/proc/self/fdinfo/{it}').split(b'settime flags:')[1][:3]) for it in timers]
"""

FILE_SYSTEMS = """
libc = c_library()
sealed = os.memfd_create('sealed', os.MFD_ALLOW_SEALING)
fcntl.fcntl(sealed, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE)
master, slave = os.openpty()
fds = [os.memfd_create('plain'), sealed, slave, 0, libc.inotify_init()]
def file_system(fd):
    found = ctypes.create_string_buffer(120)
    assert libc.fstatfs(fd, found) == 0
    return struct.unpack_from('7q', found)
"""

TERMINAL = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP, signal.SIGCONT])
(master, slave), (other, _) = os.openpty(), os.openpty()
TIOCSCTTY = 0x540e
fcntl.ioctl(slave, TIOCSCTTY, 0)
copy = os.dup(master)
def signals_of_close(fd):
    import _signal
    os.close(fd)
    return sorted(_signal.sigpending())
"""


def log_in(uid: int) -> None:
    Path("/proc/self/loginuid").write_text(str(uid))


def visit(s: Stage, actor: Actor, node: str) -> None:
    if s.is_spread:
        actor.move(node)


@case
def threads_keep_their_audit_ids(s: Stage) -> None:
    log_in(UNSET)
    actor = job("node2")
    actor(AUDIT)
    actor("start_thread(b'') or start_thread(b'77') or put('/proc/self/loginuid', b'1234')", 4)
    before = actor.ask("audit_ids()")
    assert [uid for uid, _ in before] == [1234, UNSET, 77], before
    for node in ("node2", "node3", "node1"):
        visit(s, actor, node)
        actor("audit_ids()", before)
    actor.end()


@case
def jobs_get_the_login_uid_of_their_caller(s: Stage) -> None:
    if not s.is_spread:
        return
    log_in(4321)
    number = process(s.far.mark)["id"].split(".")[0]
    for start in (RUN, "clusterctl run --on node2 --", f"clusterctl job exec {number} --"):
        got = sh(f"cd / && {AS_USER} {start} cat /proc/self/loginuid </dev/null")
        assert got == "4321", f"{start} gave {got}"
    actor = placed()
    actor("get('/proc/self/loginuid')", b"4321")
    actor.end()


@case
def timers_keep_their_flags(s: Stage) -> None:
    actor = job("node2")
    actor(TIMERS)
    for node in ("node2", "node1"):
        visit(s, actor, node)
        actor("timer_flags()", [0, 0, 0, 1, 1, 1])
        actor("[os.timerfd_gettime(it)[0] > 1e9 for it in timers]", [True] * 6)
    actor.end()


@case
def kernel_objects_keep_their_file_system(s: Stage) -> None:
    actor = job("node2")
    actor(FILE_SYSTEMS)
    before = actor.ask("[file_system(it) for it in fds]")
    visit(s, actor, "node2")
    actor("[file_system(it) for it in fds]", before)
    actor.end()


@case
def closing_the_master_hangs_up_at_once(s: Stage) -> None:
    actor = job("node2")
    actor(TERMINAL)
    visit(s, actor, "node2")
    actor("signals_of_close(other), signals_of_close(copy)", ([], []))
    assert not s.is_spread or process(actor.mark)["node"] == "node2"
    actor("signals_of_close(master)", [signal.SIGHUP, signal.SIGCONT])
    actor.end()


main(sys.argv[1:])
