"""The calls of guard.py. Each function gives the same result wherever its process runs."""
import _socket
import ctypes
import fcntl
import mmap
import os
import resource
import select
import signal
import sys
import time
from collections.abc import Callable

BOOT_ID = "/proc/sys/kernel/random/boot_id"
LIBC = ctypes.CDLL(None, use_errno=True)
EVERYDAY = "ls /usr | sort | sed 1q; cat <(echo a); xz </etc/passwd | cksum; times >/dev/null"


def read(path: str) -> str:
    with open(path) as file:
        return file.read()


def output_of(*words: str, source: str = "/dev/null") -> tuple[int, str]:
    """The child of a vfork opens the files. Without an environment, bash asks nscd for its user."""
    actions = [(os.POSIX_SPAWN_OPEN, 0, source, os.O_RDONLY, 0),
               (os.POSIX_SPAWN_OPEN, 1, "output", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)]
    child = os.posix_spawnp(words[0], words, {}, file_actions=actions)
    return os.waitpid(child, 0)[1], read("output")


def commands() -> object:
    return output_of("bash", "-ec", EVERYDAY), output_of("cat", source=BOOT_ID)


def set_id_with_socket() -> object:
    inherited = _socket.socket()
    os.set_inheritable(inherited.fileno(), True)
    return output_of("su", "--version")


def relatives() -> object:
    os.kill(0, 0)
    return os.getppid(), os.getpgrp(), os.getsid(0)


def connects(port: int) -> object:
    return _socket.socket().connect_ex(("127.0.0.1", port))


def event_loop() -> object:
    left, right = _socket.socketpair()
    left.send(b".")
    if not (child := os.fork()):
        os._exit(0)
    timer = LIBC.timerfd_create(time.CLOCK_MONOTONIC, 0)
    fds = [right.detach(), os.eventfd(1), os.pidfd_open(child), timer,
           LIBC.signalfd(-1, bytes(128), 0)]
    os.waitpid(child, 0)
    with select.epoll() as instance:
        for fd in fds:
            instance.register(fd, select.EPOLLIN)
        ready = sorted(fds.index(fd) for fd, _ in instance.poll(0))
    for fd in fds:
        os.close(fd)
    return ready


def locked_mapping() -> object:
    with open("mapped", "w+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        fcntl.lockf(file, fcntl.LOCK_EX)
        file.truncate(6)
        with mmap.mmap(file.fileno(), 0) as memory:
            memory[:] = b"stored"
    return read("mapped")


def progress_report() -> object:
    return os.times().user > 0, read("/proc/meminfo").splitlines()[0]


def machine() -> tuple[int, int, int]:
    """The uptime, the memory and the shared memory, as sysinfo reports them."""
    words = (ctypes.c_long * 14)()
    LIBC.sysinfo(words)
    return words[0], words[4], words[6]


def reloads() -> object:
    """A prefork server replaces its worker on SIGHUP."""
    server, workers = _socket.socket(), list[int]()
    server.bind(("127.0.0.1", 0))
    server.listen()

    def stop_workers() -> None:
        while workers:
            os.kill(workers[0], signal.SIGTERM)
            os.waitpid(workers.pop(0), 0)

    def reload(*_: object) -> None:
        stop_workers()
        workers.append(os.fork())
        while workers == [0]:
            os.write(LIBC.accept(server.fileno(), None, None), b"%d" % os.getpid())

    def is_served() -> bool:
        signal.raise_signal(signal.SIGHUP)
        client = _socket.socket()
        client.connect(server.getsockname())
        return [int(client.recv(20))] == workers

    signal.signal(signal.SIGHUP, reload)
    answers = is_served(), is_served()
    stop_workers()
    return answers


def needs_home() -> object:
    return LIBC.mq_unlink(b"/missing"), ctypes.get_errno()


def in_removed_directory() -> object:
    os.mkdir("gone")
    os.chdir("gone")
    before = os.stat(".").st_ino
    os.rmdir("../gone")
    result = needs_home(), os.stat(".").st_ino == before, os.readlink("/proc/self/cwd")
    os.chdir("..")
    return result


def with_removed_directory() -> object:
    os.mkdir("opened")
    fd = os.open("opened", os.O_RDONLY)
    before = os.stat(fd).st_ino
    os.rmdir("opened")
    result = needs_home(), os.stat(fd).st_ino == before, os.readlink(f"/proc/self/fd/{fd}")
    os.close(fd)
    return result


def with_forbidden_directory() -> object:
    os.mkdir("forbidden")
    fd = os.open("forbidden", os.O_RDONLY)
    before = os.stat(fd).st_ino
    os.chmod(fd, 0)
    result = needs_home(), os.stat(fd).st_ino == before, os.stat(fd).st_mode
    os.close(fd)
    os.rmdir("forbidden")
    return result


def with_state_from_away() -> object:
    """The mapping alone keeps the lock at the end. The key is -1 on a CPU without keys."""
    key, pair = LIBC.pkey_alloc(0, 2), _socket.socketpair()
    with open("locked", "w") as created:
        created.write(".")
    with select.epoll() as instance, open("locked") as file:
        instance.register(pair[0])
        fcntl.flock(file, fcntl.LOCK_EX)
        LIBC.mmap.restype = ctypes.c_long
        at = LIBC.mmap(None, 1, mmap.PROT_READ, mmap.MAP_PRIVATE, file.fileno(), None)
        result = needs_home(), len(instance.poll(0)), LIBC.pkey_get(key), LIBC.pkey_free(key)
    with open("locked") as file:
        taken = LIBC.flock(file.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
    return result, taken, LIBC.munmap(ctypes.c_long(at), 1)


def with_daemon(is_orphan_first: bool, then: Callable[[], object]) -> object:
    """A daemon inherits all descriptors, and lives until `then` has returned."""
    ours, its = _socket.socketpair()
    if not (child := os.fork()):
        if not is_orphan_first:
            os.setsid()
        if not os.fork():
            its.recv(1)
            if is_orphan_first:
                os.setsid()
            its.send(b".")
            its.recv(1)
        os._exit(0)
    its.close()
    os.waitpid(child, 0)
    ours.send(b".")
    result = len(ours.recv(1)), then()
    ours.send(b".")
    return result, len(ours.recv(1))


def daemon_with_epoll() -> object:
    with select.epoll():
        return with_daemon(False, needs_home)


def daemon_with_lock() -> object:
    with open("inherited", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return with_daemon(True, needs_home)


def with_many_descriptors() -> object:
    resource.setrlimit(resource.RLIMIT_NOFILE, (5000, 5000))
    fds = [os.dup(sys.stdin.fileno()) for _ in range(4200)]
    result = needs_home()
    for fd in fds:
        os.close(fd)
    return result


def rare_option() -> object:
    zerocopy = 60
    return _socket.socket().getsockopt(_socket.SOL_SOCKET, zerocopy)


def large_datagram() -> object:
    udp = _socket.socket(type=_socket.SOCK_DGRAM)
    udp.bind(("127.0.0.1", 0))
    return udp.sendto(bytes(60000), udp.getsockname()), len(udp.recv(65536))


def lease() -> object:
    with open("locked") as file:
        return fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
