"""The calls of returns.py. Each gives the same result wherever it begins, and ends at home."""
import _socket
import _thread
import ctypes
import fcntl
import mmap
import os
import select
import signal
import time
from collections.abc import Callable

LIBC = ctypes.CDLL(None, use_errno=True)


def needs_home() -> object:
    return LIBC.mq_unlink(b"/missing"), ctypes.get_errno()


def forked(body: Callable[[], object]) -> int:
    if child := os.fork():
        return child
    try:
        body()
    finally:
        os._exit(0)


class Channel:
    """A pipe for lines."""

    def __init__(self) -> None:
        self.ends = os.pipe()

    def send(self, value: object = "") -> None:
        os.write(self.ends[1], f"{value}\n".encode())

    def receive(self) -> str:
        return b"".join(iter(lambda: os.read(self.ends[0], 1).strip(b"\n"), b"")).decode()

    def __del__(self) -> None:
        for end in self.ends:
            os.close(end)


def beside_set_id_child() -> object:
    """The child of a vfork executes su, which waits for a password until its input is closed."""
    ours, its = os.pipe()[::-1]
    actions = [(os.POSIX_SPAWN_DUP2, its, 0), (os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0)]
    child = os.posix_spawnp("su", ["named", "root"], {}, file_actions=actions)
    result = needs_home()
    os.kill(child, signal.SIGKILL)
    os.close(ours)
    os.close(its)
    return result, os.waitpid(child, 0)[1]


def set_id_with_lock() -> object:
    """The program shows its name and its argument, and that its environment has arrived."""
    with open("locked", "w+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        actions = [(os.POSIX_SPAWN_DUP2, file.fileno(), 2)]
        child = os.posix_spawnp("su", ["named", "--bad"], {"LC_ALL": "C"}, file_actions=actions)
        status = os.waitpid(child, 0)[1]
        return status, os.pread(file.fileno(), 200, 0)


def set_id_that_fails() -> object:
    """The exec fails only at home, where the kernel looks for the program's loader."""
    try:
        return os.waitpid(os.posix_spawn("./broken", ["broken"], {}), 0)[1]
    except OSError as error:
        return error.errno


def before_exec(case: str) -> object:
    """The cases are those of `programs/vforked.c`."""
    output = Channel()
    actions = [(os.POSIX_SPAWN_DUP2, output.ends[1], 1)]
    child = os.posix_spawn("/usr/lib/holon-testbed/vforked", ["vforked", case], {},
                           file_actions=actions)
    status = os.waitpid(child, 0)[1]
    output.send()
    return status, os.read(output.ends[0], 200)


def with_bare_paths() -> object:
    os.mkdir("directory")
    os.mknod("file")
    os.symlink("file", "link")
    fds = [os.open(it, os.O_PATH | os.O_NOFOLLOW) for it in ("directory", "file", "link")]
    before = [os.stat(fd).st_ino for fd in fds]
    os.rmdir("directory")
    os.unlink("file")
    result = needs_home(), before == [os.stat(fd).st_ino for fd in fds]
    names = [os.readlink(f"/proc/self/fd/{fd}") for fd in fds]
    os.unlink("link")
    for fd in fds:
        os.close(fd)
    return result, names


def in_forbidden_directory() -> object:
    top = os.getcwd()
    os.makedirs("outer/inner")
    os.chdir("outer/inner")
    os.mknod("here")
    os.chmod("..", 0)
    result = needs_home(), os.listdir(), os.getcwd()
    os.chmod(f"{top}/outer", 0o700)
    os.unlink("here")
    os.chdir(top)
    os.removedirs("outer/inner")
    return result


def with_forbidden_program() -> object:
    with open("/usr/bin/cat", "rb") as source, open("cat", "wb") as copy:
        copy.write(source.read())
    os.chmod("cat", 0o700)
    there, back = Channel(), Channel()
    actions = [(os.POSIX_SPAWN_DUP2, there.ends[0], 0), (os.POSIX_SPAWN_DUP2, back.ends[1], 1)]
    child = os.posix_spawn("./cat", ["cat"], {}, file_actions=actions)
    there.send()
    back.receive()
    os.chmod("cat", 0)
    result = needs_home()
    there.send("echo")
    answer = back.receive(), os.readlink(f"/proc/{child}/exe")
    del there
    os.unlink("cat")
    return result, answer, os.waitpid(child, 0)[1]


def with_death_signal() -> object:
    """A further thread forks a child that asks for a parent-death signal, as Go programs do."""
    ready, go, done, children = Channel(), Channel(), Channel(), []

    def child() -> None:
        LIBC.prctl(1, signal.SIGKILL, 0, 0, 0)
        ready.send()
        go.receive()
        LIBC.prctl(2, ctypes.byref(number := ctypes.c_int()), 0, 0, 0)
        os._exit(number.value)

    def thread() -> None:
        children.append(forked(child))
        ready.send()
        done.receive()
        ready.send()

    _thread.start_new_thread(thread, ())
    ready.receive()
    ready.receive()
    result = needs_home()
    go.send()
    status = os.waitpid(children[0], 0)[1]
    done.send()
    ready.receive()
    return result, status


def with_signalling_pipe() -> object:
    channel = Channel()
    fcntl.fcntl(channel.ends[0], fcntl.F_SETFL, os.O_ASYNC)
    return needs_home()


def with_timer_on_child() -> object:
    channel, timer = Channel(), ctypes.c_void_p()
    child = forked(channel.receive)
    created = LIBC.timer_create(~child << 3 | 2, None, ctypes.byref(timer))
    result = created, needs_home(), LIBC.timer_delete(timer)
    channel.send()
    return result, os.waitpid(child, 0)[1]


def with_children_left_in_group() -> object:
    up, down = Channel(), Channel()

    def child() -> None:
        grandchild = forked(down.receive)
        os.setsid()
        up.send(os.getpgid(grandchild) == os.getpgid(os.getppid()))
        os.waitpid(grandchild, 0)

    pid = forked(child)
    result = up.receive(), needs_home()
    down.send()
    return result, os.waitpid(pid, 0)[1]


def with_shared_memory_in_children() -> object:
    """Each stays below what a move can copy, but both together do not."""
    up, down, children = Channel(), Channel(), []

    def child() -> None:
        with mmap.mmap(-1, 9 << 20):
            up.send()
            os.read(down.ends[0], 1)

    for _ in range(2):
        children.append(forked(child))
        up.receive()
    result = needs_home()
    os.write(down.ends[1], b"..")
    return result, [os.waitpid(it, 0)[1] for it in children]


class Shared:
    """State with which no process can move alone."""

    def __init__(self) -> None:
        self.memory, self.epoll = mmap.mmap(-1, 1), select.epoll()
        self.lock = os.open("shared", os.O_CREAT | os.O_WRONLY)
        os.unlink("shared")
        fcntl.flock(self.lock, fcntl.LOCK_EX)

    def __del__(self) -> None:
        os.close(self.lock)


def with_daemon(leaves: str, is_caller: bool) -> object:
    """A daemon shares state with the tree, and its parent is killed. Either needs the home."""
    shared, up, down = Shared(), Channel(), Channel()

    def daemon() -> None:
        if leaves == "session":
            os.setsid()
        before = os.getpgrp(), os.getsid(0)
        up.send()
        down.receive()
        result = needs_home() if is_caller else None
        shared.memory[0] = 7
        up.send((result, os.getppid(), before == (os.getpgrp(), os.getsid(0))))

    def parent() -> None:
        if leaves in ("lost session", "zombie session"):
            os.setsid()
        if leaves == "lost group":
            os.setpgid(0, 0)
        forked(daemon)
        signal.pause()

    child = forked(parent)
    up.receive()
    os.kill(child, signal.SIGKILL)
    stays = leaves == "zombie session"
    os.waitid(os.P_PID, child, os.WEXITED | (os.WNOWAIT if stays else 0))
    result = None if is_caller else needs_home()
    down.send()
    return result, up.receive(), shared.memory[0], stays and os.waitpid(child, 0)[1]


class Family:
    """A child that forks two daemons with shared state when it is told to."""

    def __init__(self) -> None:
        self.up, self.down = Channel(), Channel()
        self.root = forked(self.start_daemons)

    def start_daemons(self) -> None:
        self.down.receive()
        shared, between = Shared(), Channel()

        def first() -> None:
            os.setsid()
            self.up.send()
            self.down.receive()
            result = needs_home()
            shared.memory[0] = 7
            self.up.send(result == (-1, 2))
            between.send()

        def second() -> None:
            os.setsid()
            self.up.send()
            between.receive()
            self.up.send(shared.memory[0] == 7 and os.getsid(0) == os.getpid())

        forked(first)
        forked(second)
        signal.pause()

    def outlive_root(self) -> list[object]:
        self.down.send()
        self.up.receive()
        self.up.receive()
        os.kill(self.root, signal.SIGKILL)
        status = os.waitpid(self.root, 0)[1]
        self.down.send()
        return [status, self.up.receive(), self.up.receive()]


class Relatives:
    """A child with a further thread. When it is told to, it forks, as a fork server does."""

    def __init__(self) -> None:
        self.up, self.down = Channel(), Channel()
        self.root = forked(self.serve)
        self.thread = int(self.up.receive())

    def serve(self) -> None:
        def thread() -> None:
            self.up.send(_thread.get_native_id())
            signal.pause()

        _thread.start_new_thread(thread, ())
        self.down.receive()
        os.setpgid(child := forked(signal.pause), 0)
        self.up.send(child)
        self.up.send(os.waitpid(child, 0)[1])

    def has_thread(self) -> bool:
        return bool(LIBC.tgkill(self.root, self.thread, 0) == 0)

    def kill_new_child(self) -> object:
        self.down.send()
        child = int(self.up.receive())
        leads = os.getpgid(child) == child
        os.killpg(child, signal.SIGTERM)
        status = self.up.receive()
        os.waitpid(self.root, 0)
        return leads, status, LIBC.tgkill(self.root, self.thread, 0)


def new_ids(count: int) -> list[int]:
    channel, ids = Channel(), []
    for _ in range(count):
        _thread.start_new_thread(lambda: channel.send(_thread.get_native_id()), ())
        ids.append(int(channel.receive()))
    return ids


def while_blocked_by(blocker: _socket.socket) -> object:
    """The blocker stays open until the main thread waits for its return."""
    def is_held() -> bool:
        with open("/proc/self/syscall") as file:
            return file.read().startswith("-1")

    def release() -> None:
        while not is_held():
            time.sleep(0.1)
        blocker.close()

    _thread.start_new_thread(release, ())
    return needs_home()
