"""sockets.py WAY...: a job without an address keeps its sockets when its home moves, and when it is
restored from a checkpoint.

This runs on node1. `begin` prints an ordinary job, which `finish JOB` checks after a drain.
"""
import shlex
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from stage import AS_USER, PATIENCE_S, sh

PROGRAM = Path(__file__).with_name("sockets_job.py").read_text()
CLEANUP = ExitStack()
IN_TMP = "--portable --cwd /tmp"
ADDRESS = "10.77.0.93"
REFUSED = 5
PRELUDE = """
import signal
from socket import *
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
def wait():
    print('ready')
    signal.sigwait([signal.SIGUSR1])
"""


def attempt(line: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(f"{AS_USER} {line}", shell=True, capture_output=True, text=True, cwd="/")


def user(line: str) -> str:
    done = attempt(line)
    assert done.returncode == 0, f"{line[:80]}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def refused(words: str, reason: str) -> None:
    done = attempt(f"clusterctl {words}")
    said = " ".join(done.stderr.split())
    assert done.returncode == REFUSED and reason in said, f"{words}: {done.returncode}: {said}"


def directory() -> str:
    path = user("mktemp -d /home/user/sockets.XXXXXX")
    CLEANUP.callback(user, f"rm -rf {path}")
    return path


def launch(words: str) -> str:
    job = user(f"clusterctl {words}").split(".")[0]
    CLEANUP.callback(attempt, f"clusterctl job kill -s KILL {job}")
    return job


def log_until(job: str, word: str) -> None:
    follow, lines = ["timeout", str(PATIENCE_S), "clusterctl", "job", "logs", "-f", job], []
    with subprocess.Popen(follow, stdout=subprocess.PIPE, text=True) as log:
        assert log.stdout
        for line in log.stdout:
            lines.append(line.rstrip())
            if lines[-1] == word or "Error" in line:
                break
        log.terminate()
    assert word in lines, "\n".join([f"job {job} has not said {word}:", *lines])


def start(options: str, program: str = PROGRAM) -> str:
    job = launch(f"run -d {options} -- python3 -Suc {shlex.quote(program)}")
    log_until(job, "ready")
    return job


def finish(job: str) -> None:
    user(f"clusterctl job kill -s USR1 {job}")
    log_until(job, "done")


def move() -> None:
    job = start(IN_TMP)
    assert "tcp 127.0.0.1:" in user(f"clusterctl job move {job} --to node2 --dry-run")
    for node in "node2", "node1":
        user(f"clusterctl job move {job} --to {node}")
    finish(job)


def checkpoint() -> None:
    """The first checkpoint must leave the sockets of the running job as they were."""
    job, store = start(f"--cwd {directory()}"), directory()
    user(f"clusterctl checkpoint {job} --to {store}/first")
    refused(f"restore {store}/first", "is in use on node1")
    user(f"clusterctl checkpoint {job} --to {store}/second --stop")
    finish(launch(f"restore {store}/second"))


def rollback() -> None:
    job = start(IN_TMP)
    user(f"clusterctl checkpoint {job}")
    user(f"clusterctl restore {job}")
    finish(job)


def address() -> None:
    """A job with its own address keeps its connections to itself, or the checkpoint is refused."""
    program = PRELUDE + f"""
listener = create_server(('', 7000))
hosts = '127.0.0.1', '{ADDRESS}'
pairs = [(create_connection((host, 7000)), listener.accept()[0]) for host in hosts]
for client, server in pairs:
    client.send(b'question')
with create_connection(('127.0.0.1', 7000)) as early:
    early.send(b'early')
wait()
for client, server in pairs:
    server.send(b'answer')
    assert (server.recv(99), client.recv(99)) == (b'question', b'answer')
assert listener.accept()[0].recv(99) == b'early'
print('done')
"""
    job = start(f"{IN_TMP} --addr {ADDRESS}/24", program)
    refused(f"checkpoint {job} --to {directory()}/file", "a TCP connection to itself")
    user(f"clusterctl checkpoint {job}")
    user(f"clusterctl restore {job}")
    finish(job)


def is_reset(job: str, peer: socket.socket) -> None:
    finish(job)
    peer.settimeout(PATIENCE_S)
    with suppress(ConnectionResetError):
        raise AssertionError(f"the peer has read {peer.recv(1)!r} instead of a reset")


def outside() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        program = PRELUDE + f"""
s = create_connection({server.getsockname()})
s.recv(1, MSG_PEEK)
wait()
assert s.recv(9) == b'unread'
try:
    s.recv(9)
except ConnectionResetError:
    print('done')
"""

        def connected(options: str) -> tuple[str, socket.socket]:
            job = launch(f"run -d {options} -- python3 -Suc {shlex.quote(program)}")
            peer = CLEANUP.enter_context(server.accept()[0])
            peer.send(b"unread")
            log_until(job, "ready")
            return job, peer

        server.settimeout(PATIENCE_S)
        (job, peer), store = connected(IN_TMP), directory()
        refused(f"checkpoint {job} --to {store}/file", "--reset-connections")
        refused(f"job move {job} --to node2", "--reset-connections")
        user(f"clusterctl job move {job} --to node2 --reset-connections")
        is_reset(job, peer)
        job, peer = connected(IN_TMP)
        user(f"clusterctl checkpoint {job} --to {store}/file --stop --reset-connections")
        is_reset(launch(f"restore {store}/file"), peer)
        job, peer = connected(f"{IN_TMP} --reset-connections")
        user(f"clusterctl checkpoint {job}")
        user(f"clusterctl restore {job}")
        is_reset(job, peer)


def refusals() -> None:
    # Option 15 is IP_FREEBIND.
    cases = {
        "s = socket(); s.setsockopt(SOL_IP, 15, 1); s.bind(('192.0.2.1', 0))": "lost that address",
        "s = socket(type=SOCK_DGRAM); s.bind((gethostname(), 0))": "unconnected UDP",
        "s = socket(); s.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'lo')": "bound to a device",
    }
    for setup, reason in cases.items():
        refused(f"job move {start(IN_TMP, f'{PRELUDE}{setup}; wait()')} --to node2", reason)
    program = PRELUDE + "s = create_server(('', 7391)); wait(); print('done')"
    job = start(IN_TMP, program)
    user(f"clusterctl job move {job} --to node2")
    other = start(IN_TMP, program)
    refused(f"job move {other} --to node2", "port tcp 0.0.0.0:7391 is in use on node2")
    # The listener now has no descriptor on its home.
    user(f"clusterctl migrate {other} --to node2")
    assert "tcp 0.0.0.0:7391" in user(f"clusterctl job move {other} --to node3 --dry-run")
    refused(f"job move {other} --to node2", "port tcp 0.0.0.0:7391 is in use on node2")
    finish(job)
    finish(other)


def one_home() -> None:
    """A job keeps what only its first home has: an interface, with its address and its files."""
    sh("ip link add only1 type veth peer name only2 && ip address add 10.78.0.1/24 dev only1")
    CLEANUP.callback(sh, "ip link delete only1")
    sh("ip link set only1 up")
    program = PRELUDE + """
import errno, os
def read(fd):
    try:
        return os.pread(fd, 1, 0) != b''
    except OSError as error:
        return errno.errorcode[error.errno]
first_home = gethostbyname('node1')
other, listener = create_server((first_home, 0)), create_server(('10.78.0.1', 0))
client, server = create_connection(listener.getsockname()), listener.accept()[0]
if not (child := os.fork()):
    os._exit(0)
paths = [os.path.realpath('/sys/class/net/only1/mtu'), '/proc/sys/net/ipv4/conf/only1/forwarding',
         '/proc/sys/kernel/yama/ptrace_scope', '/proc/net/dev', '/proc/net/dev',
         '/proc/sysvipc/shm', f'/proc/{child}/stat']
files = [os.open(path, os.O_RDONLY) for path in paths]
os.wait()
print('ready')
for step, first in ('away', 'ENODEV'), ('back', True):
    signal.sigwait([signal.SIGUSR1])
    found = list(map(read, files))
    assert found == [first, first, True, True, True, True, 'ESRCH'], found
    assert listener.getsockname()[0] == ('127.206.0.1' if step == 'away' else '10.78.0.1')
    assert client.send(b'x') and server.recv(9) == b'x'
    with create_connection(('10.78.0.1', listener.getsockname()[1])) as late:
        assert listener.accept()[1] == late.getsockname()
    assert create_connection((first_home, 22)).getpeername()[0] == first_home
    with create_server((first_home, 0)) as new:
        assert (new.getsockname()[0] == first_home) == (step == 'back')
    print(step)
"""
    job = start(IN_TMP, program)
    for node, step in ("node2", "away"), ("node1", "back"):
        user(f"clusterctl job move {job} --to {node}")
        user(f"clusterctl job kill -s USR1 {job}")
        log_until(job, step)


def netlink() -> None:
    program = PRELUDE + "s = socket(AF_NETLINK, SOCK_RAW); s.bind((7391000, 0)); wait()"
    job, store = start(IN_TMP, program), directory()
    user(f"clusterctl checkpoint {job} --to {store}/file")
    refused(f"restore --check {store}/file", "netlink port ID 7391000 is in use on node1")


def rights() -> None:
    """Root's job keeps a privileged port, and a checkpoint file does not give a user one."""
    program = shlex.quote(PRELUDE + "s = create_server(('127.0.0.1', 791)); wait(); print('done')")
    job, store = sh(f"clusterctl run -d {IN_TMP} -- python3 -Suc {program}").strip(), directory()
    CLEANUP.callback(subprocess.run, ["clusterctl", "job", "kill", "-s", "KILL", job])
    log_until(job, "ready")
    sh(f"clusterctl job move {job} --to node2 && clusterctl job kill -s USR1 {job}")
    log_until(job, "done")
    floor = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
    CLEANUP.callback(floor.write_text, floor.read_text())
    floor.write_text("700")
    job = launch(f"run -d {IN_TMP} -- python3 -Suc {program}")
    log_until(job, "ready")
    user(f"clusterctl checkpoint {job} --to {store}/file")
    floor.write_text("1024")
    refused(f"checkpoint {job} --to {store}/other", "could not create")
    finish(job)
    user(f"clusterctl job wait {job}")
    done = attempt(f"clusterctl restore {store}/file")
    assert done.returncode != 0 and "Permission denied" in done.stderr, done.stderr


def begin() -> None:
    job = start(f"--cwd {user('mktemp -d /home/user/sockets.XXXXXX')}")
    CLEANUP.pop_all()
    print(job)


if sys.argv[1] == "finish":
    finish(sys.argv[2])
elif sys.argv[1] == "begin":
    with CLEANUP:
        begin()
else:
    failed = []
    for way in sys.argv[1:]:
        try:
            with CLEANUP:
                globals()[way]()
            print(f"{way}: ok", flush=True)
        except AssertionError as error:
            print(f"{way}: {error}", flush=True)
            failed.append(way)
    sys.exit(f"failed: {failed}" if failed else 0)
