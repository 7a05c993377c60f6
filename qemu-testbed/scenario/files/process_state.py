"""Cases for processes that move with seccomp filters or inotify instances, and for their relatives
on other nodes. Usage as for cases.py."""
import signal
import sys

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
    s.tour("node1")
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


main(sys.argv[1:])
