"""Cases for the descriptors of an event loop, and for descriptors that open and close during a
move. Usage as for cases.py."""
import subprocess
import sys

from runner import case, main
from stage import REFUSED, Actor, Stage, eventually, process

HELPERS = """
import select, threading, time
from select import EPOLLET, EPOLLIN, EPOLLONESHOT, EPOLLOUT
libc = c_library()
def ready(ep):
    return sorted(ep.poll(0))
def table():
    numbers = sorted(map(int, os.listdir('/proc/self/fd')))
    return [(fd, os.readlink(f'/proc/self/fd/{fd}').split(':[')[0],
             fcntl.fcntl(fd, fcntl.F_GETFD), fcntl.fcntl(fd, fcntl.F_GETFL) & ~0o100000)
            for fd in numbers if fd > 2 and os.path.lexists(f'/proc/self/fd/{fd}')]
def close_all():
    os.closerange(3, 1024)
"""

OBJECTS = """
counter = os.eventfd(0, os.EFD_NONBLOCK)
os.eventfd_write(counter, 1 << 40)
tokens = os.eventfd(2, os.EFD_SEMAPHORE | os.EFD_NONBLOCK | os.EFD_CLOEXEC)
os.dup2(tokens, 900)
fired, wake = os.eventfd(1), os.eventfd(0)

later, idle, periodic = (os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_NONBLOCK)
                         for _ in range(3))
deadline, PERIOD = time.monotonic_ns() + 10**12, 10**7
os.timerfd_settime_ns(later, flags=os.TFD_TIMER_ABSTIME, initial=deadline)
start = time.monotonic_ns()
os.timerfd_settime_ns(periodic, flags=os.TFD_TIMER_ABSTIME, initial=start, interval=PERIOD)
once = os.timerfd_create(time.CLOCK_REALTIME, flags=os.TFD_NONBLOCK)
os.timerfd_settime_ns(once, initial=1)
def has_its_deadline():
    before, left, after = time.monotonic_ns(), os.timerfd_gettime_ns(later)[0], time.monotonic_ns()
    return before <= deadline - left <= after
def has_all_expirations():
    before, count, after = time.monotonic_ns(), os.eventfd_read(periodic), time.monotonic_ns()
    return (before - start) // PERIOD < count <= (after - start) // PERIOD + 1

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
signals = libc.signalfd(-1, struct.pack('Q', 1 << signal.SIGUSR1 - 1).ljust(128), os.O_NONBLOCK)
os.kill(os.getpid(), signal.SIGUSR1)

source, sink = os.pipe()
os.write(sink, b'unread')
child = os.fork()
if not child:
    os.eventfd_read(wake)
    os.eventfd_write(counter, 5)
    os._exit(7)
pidfd = os.pidfd_open(child)

inner, outer = select.epoll(), select.epoll()
inner.register(fired, EPOLLIN | EPOLLONESHOT)
assert ready(inner) == [(fired, EPOLLIN)]
inner.register(pidfd, EPOLLIN)
for fd in (counter, later, once, signals, inner.fileno()):
    outer.register(fd, EPOLLIN)
outer.register(source, EPOLLIN | EPOLLET)
outer.register(1, EPOLLOUT)
before = table()
"""

CHURN = """
stop, rounds = False, 0
def churn():
    global rounds
    timer = os.timerfd_create(time.CLOCK_MONOTONIC)
    with select.epoll() as ep:
        while not stop:
            event, (source, sink) = os.eventfd(rounds + 1), os.pipe()
            file = os.open('churn', os.O_RDONLY)
            os.lseek(file, rounds % 10, os.SEEK_SET)
            os.timerfd_settime_ns(timer, initial=10**6, interval=10**6)
            ep.register(event, EPOLLIN)
            ep.register(source, EPOLLIN)
            os.write(sink, b'%d' % rounds)
            time.sleep(0.01)
            assert ready(ep) == [(event, EPOLLIN), (source, EPOLLIN)]
            assert (os.eventfd_read(event), os.read(source, 9)) == (rounds + 1, b'%d' % rounds)
            assert os.read(file, 1) == b'%d' % (rounds % 10)
            assert os.eventfd_read(timer) >= 9
            for fd in (event, source, sink, file):
                os.close(fd)
            rounds += 1
    os.close(timer)
thread = threading.Thread(target=churn, daemon=True)
thread.start()
"""

LEFTOVERS = """
of_child, to_child = os.pipe()
child = os.fork() or signal.pause()
ep, reused, (source, sink) = select.epoll(), os.eventfd(0), os.pipe()
kept = os.dup(reused)
for fd in (reused, kept, of_child):
    ep.register(fd, EPOLLIN)
ep.register(os.dup2(os.eventfd(0), reused), EPOLLIN)
ep.register(sink, EPOLLOUT | EPOLLONESHOT)
assert ready(ep) == [(sink, EPOLLOUT)]
pidfd = os.pidfd_open(os.fork() or os._exit(7))
os.waitid(os.P_PIDFD, pidfd, os.WEXITED)
os.close(of_child)
def state():
    with open(f'/proc/self/fdinfo/{ep.fileno()}') as file:
        entries = sorted(line.split()[:6] for line in file if line.startswith('tfd'))
    get_info, of_exit = 0xc040ff0b, struct.pack('Q56x', 8)
    status = fcntl.ioctl(pidfd, get_info, of_exit)[60:]
    assert (len(entries), status) == (5, struct.pack('i', 7 << 8)), (entries, status)
    return entries, table(), select.select([pidfd], [], [], 0)
"""

WAITS = """
ep, wake, results = select.epoll(), os.eventfd(0), {}
ep.register(wake, EPOLLIN)
def wait(timeout):
    count = libc.epoll_wait(ep.fileno(), ctypes.create_string_buffer(12), 1, timeout)
    results[timeout] = errno.errorcode[ctypes.get_errno()] if count < 0 else count
threads = [threading.Thread(target=wait, args=(it,), daemon=True) for it in (-1, 10**6)]
for thread in threads:
    thread.start()
def are_waiting():
    return all(get(f'/proc/self/task/{it.native_id}/syscall')[:4] == b'232 ' for it in threads)
"""

RING = """
params = ctypes.create_string_buffer(struct.pack('3I', 0, 0, 1 << 16), 120)
ring = libc.syscall(425, 4, params)
sq_tail, cq_head, cqes = (struct.unpack_from('I', params, at)[0] for at in (44, 80, 100))
rings, sqes = (mmap.mmap(ring, 4096, offset=at, trackfd=False) for at in (0, 1 << 28))
words = memoryview(rings).cast('I')
def queue(data, opcode=0, fd=0):
    entry = struct.pack('BxxxiQQIIQ', opcode, fd, 0, 0, 0, EPOLLIN if opcode else 0, data)
    sqes.seek(words[sq_tail // 4] % 4 * 64)
    sqes.write(entry.ljust(64, bytes(1)))
    words[sq_tail // 4] += 1
def submit(completions):
    return libc.syscall(426, ring, 1, completions, 1, None, None)
def reap():
    words[cq_head // 4] += 1
    return struct.unpack_from('Q', rings, cqes + (words[cq_head // 4] - 1) % 8 * 16)[0]
"""


def assert_refused(actor: Actor, pid: int, reason: str, words: str) -> None:
    job = process(actor.mark)["id"].split(".")[0]
    result = subprocess.run(["clusterctl", "migrate", f"{job}.{pid}", "--to", "node3"],
                            capture_output=True, text=True, check=False)
    said = " ".join((result.stdout + result.stderr).split())
    assert result.returncode == REFUSED and reason in said and words in said, said


@case
def objects(s: Stage) -> None:
    s.far(HELPERS)
    s.far(OBJECTS)
    s.tour("node3", "node1", "node2")
    s.far("table() == before or (table(), before)", True)
    # The proxy of standard output learns that it is writable only after a round trip.
    s.far("len(select.select([], [1], [])[1])", 1)
    s.far("{fd for fd, _ in ready(outer)} ^ {1, counter, once, signals, source}", set())
    s.far("source in dict(ready(outer)), os.read(source, 9)", (False, b"unread"))
    s.far("os.eventfd_read(tokens), os.eventfd_read(900)", (1, 1))
    s.far("os.eventfd_read(tokens)", "EAGAIN")
    s.far("has_its_deadline(), has_all_expirations()", (True, True))
    s.far("os.timerfd_gettime_ns(idle), os.eventfd_read(once)", ((0, 0), 1))
    s.far("struct.unpack_from('I', os.read(signals, 128))[0] == signal.SIGUSR1", True)
    s.far("ready(inner)", [])
    s.far("os.eventfd_write(wake, 1)")
    s.far("inner.poll() == [(pidfd, EPOLLIN)] and inner.fileno() in dict(ready(outer))", True)
    s.far("os.waitid(os.P_PIDFD, pidfd, os.WEXITED).si_status", 7)
    s.far("os.eventfd_read(counter)", (1 << 40) + 5)
    s.far("inner.modify(fired, EPOLLIN) or fired in dict(ready(inner))", True)
    s.far("inner.close(); outer.close(); close_all()")


@case
def descriptors_change_during_moves(s: Stage) -> None:
    s.far(HELPERS)
    s.far("put('churn', b'0123456789')", 10)
    s.far(CHURN)
    s.tour("node1", "node3", "node2")
    rounds = s.far.ask("rounds")
    eventually("more rounds", lambda: s.far.ask("not thread.is_alive() or rounds") != rounds)
    s.far("thread.is_alive()", True)
    s.far("stop = True; thread.join()")
    s.far("table()", [])


@case
def files_are_renamed_during_moves(s: Stage) -> None:
    """As git does with its lock files. No manifest is still true when the target reads it."""
    s.far("import threading, time; stop = False")
    s.far("""def rename():
 while not stop:
  with open(name := os.urandom(4).hex(), 'w'): time.sleep(0.02)
  os.rename(name, 'done')""")
    s.far("thread = threading.Thread(target=rename, daemon=True); thread.start()")
    s.tour("node1", "node3", "node2")
    s.far("thread.is_alive()", True)
    s.far("stop = True; thread.join()")


@case
def waits_are_not_interrupted(s: Stage) -> None:
    s.far(HELPERS)
    s.far(WAITS)
    eventually("both threads to wait", lambda: s.far.ask("are_waiting()"))
    s.tour("node3", "node2")
    s.far("os.eventfd_write(wake, 1); _ = [it.join() for it in threads]")
    s.far("results", {-1: 1, 10**6: 1})
    s.far("ep.close(); close_all()")


@case
def leftovers_of_an_event_loop(s: Stage) -> None:
    """Entries of closed descriptors, a fired one-shot entry, and the pidfd of a reaped child."""
    s.far(HELPERS)
    s.far(LEFTOVERS)
    before = s.far.ask("state()")
    for node in ("node3", "node1", "node2"):
        s.tour(node)
        s.far("state()", before)
    s.far("os.close(source) or ready(ep)", [])
    s.far("ep.modify(sink, EPOLLONESHOT) or ready(ep) == [(sink, select.EPOLLERR)]", True)
    s.far("os.eventfd_write(kept, 1) or ready(ep) == [(reused, EPOLLIN), (kept, EPOLLIN)]", True)
    s.far("ep.unregister(reused); os.dup2(kept, reused); ep.unregister(reused)")
    s.far("ep.unregister(kept); _ = os.write(to_child, b'.')")
    s.far("ready(ep) == [(of_child, EPOLLIN)]", True)
    s.far("signal.pidfd_send_signal(pidfd, 0)", "ESRCH")
    s.far("os.kill(child, signal.SIGKILL); _ = os.waitpid(child, 0); ep.close(); close_all()")
    s.far("os.waitpid(-1, os.WNOHANG | 1 << 30)", "ECHILD")


@case
def idle_io_uring(s: Stage) -> None:
    s.far(HELPERS)
    s.far(RING)
    s.far("[queue(n) or submit(1) and reap() for n in range(11)]", list(range(11)))
    # One completion is unread, and one request has not been submitted.
    s.far("queue(11), submit(1), queue(12)", (None, 1, None))
    s.tour("node3", "node1", "node2")
    s.far("submit(2), reap(), reap()", (1, 11, 12))
    poll_add = 6
    s.far(f"source, sink = os.pipe(); queue(13, {poll_add}, source); _ = submit(0)")
    if s.is_spread:
        assert_refused(s.far, s.far.ask("os.getpid()"), "io-uring", "in flight")
    s.far("_ = os.write(sink, b'.'), submit(1)")
    s.tour("node3", "node2")
    s.far("reap()", 13)
    # Registered buffers still count against RLIMIT_MEMLOCK, which is 8 MiB.
    s.far("big = mmap.mmap(-1, 32 << 20, mmap.MAP_PRIVATE); at = ctypes.c_char.from_buffer(big)")
    s.far("libc.syscall(427, ring, 0, struct.pack('QQ', ctypes.addressof(at), len(big)), 1)", -1)
    s.far("del at; big.close()")
    s.far("words.release(); rings.close(); sqes.close(); close_all()")


@case
def refusals(s: Stage) -> None:
    if not s.is_spread:
        return
    s.far(HELPERS)
    pid = s.far.ask("os.getpid()")
    s.far("second = os.eventfd(0)")
    s.far("child = os.fork() or os._exit(os.eventfd_read(second))")
    assert_refused(s.far, s.far.ask("child"), "eventfd", "outside the tree")
    s.far("os.eventfd_write(second, 1); _ = os.waitpid(child, 0)")
    s.far("close_all(); ep, wake, watched = select.epoll(), os.eventfd(0), os.eventfd(0)")
    s.far("signals = libc.signalfd(-1, bytes(128), 0); ep.register(signals, EPOLLIN)")
    s.far("child = os.fork() or (os.eventfd_read(wake), ep.unregister(signals), "
          "ep.register(signals, EPOLLIN), os.eventfd_write(watched, 1), time.sleep(1000))")
    # A child that has only inherited the instance is no obstacle, unlike one that adds the entry.
    s.tour("node1", "node2")
    s.far("os.eventfd_write(wake, 1) or os.eventfd_read(watched)", 1)
    assert_refused(s.far, pid, "epoll", "watches a signalfd")
    s.far("os.kill(child, signal.SIGKILL); _ = os.waitpid(child, 0); os.close(signals)")
    # The parent closes its descriptor, but still gets the events of the child's.
    s.far("os.close(wake); ep.register(watched, EPOLLIN); done, tell = os.pipe()")
    s.far("child = os.fork() or (ep.close(), os.write(tell, b'.'), time.sleep(1000))")
    s.far("os.close(watched) or os.read(done, 1)", b".")
    assert_refused(s.far, s.far.ask("child"), "eventfd", "outside the tree")
    s.far("os.kill(child, signal.SIGKILL); _ = os.waitpid(child, 0); ep.close(); close_all()")


main(sys.argv[1:])
