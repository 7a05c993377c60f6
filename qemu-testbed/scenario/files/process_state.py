"""Cases for processes that move with seccomp filters, inotify instances, I/O signals or System V
objects, and for their relatives on other nodes. Usage as for cases.py."""
import errno
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor, wait

from runner import case, main
from stage import Stage, assert_refused, eventually, job, process, sh

IN_MODIFY, IN_CREATE, IN_IGNORED = 0x2, 0x100, 0x8000

SECCOMP = """
import threading, time
libc = c_library()
def forbid(number, action, flags=0):
    rows = [(0x20, 0, 0, 0), (0x15, 0, 1, number), (6, 0, 0, action), (6, 0, 0, 0x7fff0000)]
    code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *it) for it in rows))
    libc.prctl(38, 1, 0, 0, 0)
    return libc.syscall(317, 1, flags, struct.pack('HP', len(rows), ctypes.addressof(code)))
def filters():
    fds = [os.open(f'/proc/self/task/{it}/status', 0) for it in os.listdir('/proc/self/task')]
    states = [(os.read(it, 9999), os.close(it))[0] for it in fds]
    return [b''.join(it.split(b'Seccomp:')[1].split()[:3:2]) for it in states]
def start_thread(function):
    threading.Thread(target=function, daemon=True).start()
KILL, ERRNO, TSYNC, LISTENER = 0x80000000, 0x50000, 1, 8
"""


@case
def seccomp_filters_move(s: Stage) -> None:
    actor = job("node2")
    actor(SECCOMP)
    # Holon's own code in the process needs ioctl, execveat, seccomp and arch_prctl.
    actor("[forbid(it, KILL) for it in (16, 322, 158)]", [0] * 3)
    actor("forbid(83, ERRNO | errno.EXDEV), forbid(83, ERRNO | errno.EDOM)", (0, 0))
    actor("start_thread(lambda: time.sleep(1000))")
    for node in ("node2", "node3", "node1", "node2") if s.is_spread else ():
        actor.move(node)
        actor("os.mkdir('/tmp/never')", "EDOM")
        actor("filters()", [b"25"] * 2)
    # The threads must still share one filter for this to succeed.
    actor("forbid(317, KILL, TSYNC), filters()", (0, [b"26"] * 2))
    for node in ("node1", "node3") if s.is_spread else ():
        actor.move(node)
    if s.is_spread:
        # The surrogate has no filter, so its user must be unable to trace it.
        surrogate = sh(f"pgrep -f '^python3 .*{actor.mark}'").strip()
        s.home(f"get('/proc/{surrogate}/environ')", "EACCES")
    actor.begin("libc.ioctl(0, 0)")
    assert actor.child.wait() in (-signal.SIGSYS, 128 + signal.SIGSYS)


@case
def other_filters_are_refused(s: Stage) -> None:
    if not s.is_spread:
        return
    causes = {"start_thread(lambda: forbid(83, ERRNO) or time.sleep(1000))": "different seccomp",
              "_ = forbid(219, KILL)": "denies restart_syscall",
              "os.close(os.dup(forbid(83, 0x7fc00000, LISTENER)))": "a listener"}
    for setup, words in causes.items():
        actor = job("node2")
        actor(SECCOMP)
        actor(setup)
        eventually("the filter", lambda: b"21" in actor.ask("filters()"))  # noqa: B023
        assert_refused(actor, actor.ask("os.getpid()"), words)
        actor.end()


INOTIFY = """
import select, termios
libc = c_library()
fd = libc.inotify_init1(0)
poller = select.epoll()
poller.register(fd)
def unread():
    return struct.unpack('i', fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0]
def next_event():
    assert poller.poll() == [(fd, select.EPOLLIN)]
    data = os.read(fd, 32)
    return *struct.unpack_from('iI', data), data[16:].rstrip(b'\\0')
"""


@case
def inotify_loses_no_event(s: Stage) -> None:
    # Creating the instance takes the process home.
    s.far(INOTIFY)
    mode = s.far.ask("os.fstat(fd).st_mode")
    s.far(f"libc.inotify_add_watch(fd, b'.', {IN_CREATE})", 1)
    for node in ("node2", "node3", "node1", "node2"):
        s.home(f"put('before-{node}', b'') or os.unlink('before-{node}')")
        s.tour(node)
        s.far("unread(), os.fstat(fd).st_mode", (32, mode))
        s.far("os.read(fd, 16)", "EINVAL")
        s.far("next_event()", (1, IN_CREATE, f"before-{node}".encode()))
        s.far.begin("next_event(), os.path.exists('after')")
        s.third("put('after', b'')", 0)
        s.far.gave(((1, IN_CREATE, b"after"), True))
        s.home("os.unlink('after')")
    s.home("put('file', b'')", 0)
    s.far(f"next_event()[2], libc.inotify_add_watch(fd, b'file', {IN_MODIFY})", (b"file", 2))
    s.tour("node3")
    s.home("put('file', b'.', 0)", 1)
    s.far("next_event(), libc.inotify_rm_watch(fd, 2)", ((2, IN_MODIFY, b""), 0))
    s.far("next_event()", (2, IN_IGNORED, b""))
    s.far("poller.close(); os.close(fd)")
    s.tour("node2")


IO_SIGNALS = """
import select, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO, signal.SIGRTMIN])
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(('127.0.0.1', 0))
def arm(fd, number):
    fcntl.fcntl(fd, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(fd, fcntl.F_SETSIG, number)
    fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC)
def is_ready(fd):
    return bool(select.select([fd], [], [], 0)[0])
def signalled(fd, number):
    info = signal.sigwaitinfo([number])
    flags = fcntl.fcntl(fd, fcntl.F_GETFL)
    fcntl.fcntl(fd, fcntl.F_SETFL, flags)
    return info.si_code, is_ready(fd), os.read(fd, 9), is_ready(fd), bool(flags & os.O_ASYNC)
"""


@case
def io_signals_follow_their_owner(s: Stage) -> None:
    poll_in, si_kernel = 1, 0x80
    s.far(IO_SIGNALS)
    s.far("arm(udp, signal.SIGRTMIN); r, w = os.pipe(); arm(r, 0)")
    name = s.far.ask("udp.getsockname()")
    for node in ("node2", "node3", "node1", "node2"):
        s.tour(node)
        s.far.begin("signalled(udp.fileno(), signal.SIGRTMIN)")
        s.home(f"__import__('socket').socket(type=2).sendto(b'udp', {name})", 3)
        s.far.gave((poll_in, True, b"udp", False, True))
        s.far("os.write(w, b'pipe') and signalled(r, signal.SIGIO)",
              (si_kernel, True, b"pipe", False, True))
        assert not s.is_spread or process(s.far.mark)["node"] == node
    s.far("fcntl.fcntl(udp, fcntl.F_GETOWN) - os.getpid()", 0)
    s.far("child = os.fork() or signal.pause(); fcntl.fcntl(udp, fcntl.F_SETOWN, child)")
    if s.is_spread:
        assert_refused(s.far, s.far.ask("os.getpid()"), "sends I/O signals")
    s.far("os.kill(child, 9); os.waitpid(child, 0); udp.close(); os.close(r); os.close(w)")
    s.tour("node2")


@case
def io_signals_overflow_and_do_not_appear(s: Stage) -> None:
    actor = job("node2")
    move = actor.move if s.is_spread else str
    actor(IO_SIGNALS)
    actor("pair = socket.socketpair(); _ = [arm(it, 0) for it in pair]; arm(udp, signal.SIGRTMIN)")
    move("node2")
    actor("udp.sendto(b'.', udp.getsockname()) and signalled(udp.fileno(), signal.SIGRTMIN)[0]", 1)
    actor("len(signal.sigpending())", 0)
    actor("import resource; resource.setrlimit(resource.RLIMIT_SIGPENDING, (0, 0))")
    actor("udp.sendto(b'.', udp.getsockname()) and signalled(udp.fileno(), signal.SIGIO)[2]", b".")
    # The second call takes the process home, where the real pipe must have the flag too.
    actor("os.set_blocking(1, False), fcntl.fcntl(1, fcntl.F_GETOWN), os.get_blocking(1)",
          (None, 0, False))
    actor.end()


@case
def io_signals_of_another_node_are_refused(s: Stage) -> None:
    if not s.is_spread:
        return
    actor = job("node3")
    actor("import socket")
    actor.move("node3")
    # Both files stay on node3, with an orphan that is not part of the tree.
    actor("r, w = os.pipe(); a, b = socket.socketpair()")
    actor("middle = os.fork() or os._exit(0 if os.setsid() or os.fork() else len(os.read(r, 1)))")
    actor("os.waitpid(middle, 0)[1]", 0)
    actor.move("node1")
    for file in ("r", "a"):
        actor(f"fcntl.fcntl({file}, fcntl.F_SETFL, os.O_ASYNC)", errno.errorcode[errno.EOPNOTSUPP])
        actor(f"fcntl.fcntl({file}, fcntl.F_SETFL, os.O_NONBLOCK)", 0)
    actor("os.write(w, b'.')", 1)
    actor.end()


@case
def no_signal_is_lost_between_two_other_nodes(s: Stage) -> None:
    actor = job("node2")
    actor("_ = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])")
    pid, sent = int(sh(f"pgrep -f '^python3 .*{actor.mark}'")), 0
    take = "all(signal.sigtimedwait([signal.SIGRTMIN], 60) for _ in range({}))"
    with ThreadPoolExecutor(1) as mover:
        for node in ("node2", "node3") * 2 if s.is_spread else ():
            move = mover.submit(actor.move, node)
            while wait([move], 0.01).not_done:
                os.kill(pid, signal.SIGRTMIN)
                sent += 1
                # Only a limited number of pending signals can move.
                if sent % 32 == 0:
                    actor(take.format(32), True)
            move.result()
    actor(take.format(sent % 32), True)
    actor("len(signal.sigpending())", 0)
    actor.end()


SYSTEM_V = """
libc = c_library()
semaphore, queue = libc.semget(0, 1, 0o600), libc.msgget(0, 0o600)
SEM_UNDO, GETVAL = 0x1000, 12
def hold():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    libc.semop(semaphore, struct.pack('Hhh', 0, 1, SEM_UNDO), 1)
    while signal.sigwait([signal.SIGUSR1]):
        libc.msgsnd(queue, struct.pack('l2s', 1, b'hi'), 2, 0)
def receive():
    message = ctypes.create_string_buffer(10)
    return libc.msgrcv(queue, message, 2, 0, 0), message.raw[8:]
child = os.fork() or hold()
"""


@case
def semaphores_and_queues_stay_at_home(s: Stage) -> None:
    s.far(SYSTEM_V)
    value = "libc.semctl(semaphore, 0, GETVAL)"
    eventually("the child to hold the semaphore", lambda: s.far.ask(value) == 1)
    for signal_number, result in ((signal.SIGUSR1, "receive() == (2, b'hi')"),
                                  (signal.SIGTERM, "os.waitpid(child, 0)[1] == 15")):
        if s.is_spread:
            assert_refused(s.far, s.far.ask("os.getpid()"), "SEM_UNDO")
            s.far.move_relative(s.far.ask("child"), "node3").check_returncode()
        s.far(value, 1)
        s.far(f"os.kill(child, {signal_number}) or {result}", True)
    s.tour("node2")
    s.far(f"{value}, libc.semctl(semaphore, 0, 0), libc.msgctl(queue, 0, None)", (0, 0, 0))
    s.tour("node2")


OWN_UNDO_LIST = """
import threading, time
libc = c_library()
semaphore = libc.semget(0, 1, 0o600)
def hold():
    libc.unshare(os.CLONE_SYSVSEM)
    libc.semop(semaphore, struct.pack('Hhh', 0, 1, 0x1000), 1)
    time.sleep(1000)
threading.Thread(target=hold, daemon=True).start()
"""


@case
def a_thread_with_its_own_undo_list_is_refused(s: Stage) -> None:
    if not s.is_spread:
        return
    actor = job("node2")
    actor(OWN_UNDO_LIST)
    eventually("the semaphore", lambda: actor.ask("libc.semctl(semaphore, 0, 12)") == 1)
    assert_refused(actor, actor.ask("os.getpid()"), "SEM_UNDO")
    actor.end()


RELATIVES = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
def child(work):
    return os.fork() or os._exit(work() or 0)
def wait():
    return signal.sigwaitinfo([signal.SIGUSR1])
def report_sender():
    put('sender', str(wait().si_uid).encode())
def ask():
    wait()
    put('answers', repr([os.getppid(), perform(f'os.kill({sibling}, 99)'),
                         os.kill(sibling, signal.SIGUSR1),
                         perform('os.kill(4000000, 0)')]).encode())
    wait()
    put('orphan', str(os.getppid()).encode())
def parent():
    put('asker', str(child(ask)).encode())
    wait()
"""


def read(s: Stage, name: str) -> object:
    eventually(name, lambda: s.home.ask(f"os.path.exists({name!r}) and get({name!r})"))
    return eval(s.home.ask(f"get({name!r})"))


@case
def parent_and_sibling_on_other_nodes(s: Stage) -> None:
    s.tour("node1")
    s.far(RELATIVES)
    s.far("sibling = child(report_sender); middle = child(parent)")
    asker, middle = read(s, "asker"), s.far.ask("middle")
    for pid, node in ((asker, "node2"), (s.far.ask("sibling"), "node3"), (asker, "node3"),
                      (asker, "node2")) if s.is_spread else ():
        s.far.move_relative(pid, node).check_returncode()
    s.far(f"os.kill({asker}, signal.SIGUSR1)")
    assert read(s, "answers") == [middle, "EINVAL", None, "ESRCH"]
    assert read(s, "sender") == s.far.ask("os.getuid()")
    s.far("os.kill(middle, signal.SIGUSR1); _ = os.waitpid(middle, 0), os.waitpid(sibling, 0)")
    s.far(f"os.kill({asker}, signal.SIGUSR1)")
    assert read(s, "orphan") == 1
    assert process(s.far.mark)["node"] == "node1"


CODE = """
libc = c_library()
def load(name):
    put(name, bytes(4 << 20))
    with open(name, 'rb') as file:
        return libc.mmap(None, 4 << 20, 5, mmap.MAP_PRIVATE, file.fileno(), None) + (2 << 20)
def is_cached(address):
    found = ctypes.create_string_buffer(1)
    assert libc.mincore(ctypes.c_long(address), 4096, found) == 0
    return bool(found.raw[0] & 1)
"""


@case
def code_is_read_before_the_freeze_if_it_cannot_change(s: Stage) -> None:
    if not s.differs:
        return
    actor = job("node2")
    actor(f"os.chdir({s.dir!r})")
    actor(CODE)
    actor("pages = [load(name) for name in ('used', 'unused', 'written')]")
    actor("[ctypes.string_at(pages[index], 1) for index in (0, 2)]", [b"\0"] * 2)
    s.home("writer = os.open('written', os.O_RDWR)")
    actor.move("node2")
    actor("[is_cached(page) for page in pages]", [True, False, False])
    s.home("os.close(writer)")
    actor.end()


main(sys.argv[1:])
