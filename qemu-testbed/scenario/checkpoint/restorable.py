"""restorable.py [CASE...]: a checkpoint is taken only if it can be restored, and its user learns
why one is not."""

import json
import subprocess
import sys
import traceback

from exported import JOBS, TOP, Job, python, restore, start, user
from stage import AS_USER, PATIENCE_S, eventually, sh

ADDRESS = "10.77.0.92"
ON_NODE2 = "clusterctl run --on node2 --no-balance --cwd / --"
PRELUDE = """
import ctypes, fcntl, os, resource, select, signal, socket, struct
libc = ctypes.CDLL(None)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
def step(word):
    print(word)
    signal.sigwait([signal.SIGUSR1])
"""


def program(name: str, source: str, options: str = "--portable") -> Job:
    return start(name, f"--no-balance {options}", python(PRELUDE + source)).says("ready")


def proceed(job: Job) -> None:
    user(f"clusterctl job kill --signal USR1 {job.number}")


def row(job: Job, before: str = "") -> dict:
    return json.loads(user(f"{before} clusterctl job show {job.number} -o json"))


def is_not_stopped(job: Job, words: str) -> None:
    file = TOP / "refused.ckpt"
    said = user(f"clusterctl checkpoint {job.number} --stop --to {file}", None)
    print(said, flush=True)
    assert words in " ".join(said.split()), said
    assert not file.exists() and row(job)["state"] == "running"


def fails_with(job: Job, words: str) -> dict:
    def has_reason() -> bool:
        return words in row(job).get("checkpoint_failure", {}).get("reason", "")

    eventually(f"a failure with {words!r}", has_reason)
    return row(job)


def exports() -> None:
    """The cluster could restore all of this, but the job's user could not."""
    source = """
step("ready")
os.mkfifo("fifo")
both, writer = os.open("fifo", os.O_RDWR), os.open("fifo", os.O_WRONLY)
os.close(both)
os.chmod("fifo", 0o200)
step("fifo")
os.close(writer)
os.unlink("fifo")
page = ctypes.create_string_buffer(4096)
assert libc.mlock(page, 4096) == 0
resource.setrlimit(resource.RLIMIT_MEMLOCK, (0, 0))
step("locked")
libc.munlockall()
step("unlocked")
"""
    job = program("exports", source)
    sh(f"mknod {TOP}/exports/null c 1 3")
    is_not_stopped(job, "it is a device")
    sh(f"rm {TOP}/exports/null")
    for state, words in (("fifo", "named pipe"), ("locked", "RLIMIT_MEMLOCK")):
        proceed(job)
        is_not_stopped(job.says(state), words)
    proceed(job)
    restore(job.says("unlocked").save("exports.ckpt")).finish()


def periodic() -> None:
    """After the forks, the restored processes would exceed the job's memory limit."""
    source = """
memory = b"x" * (16 << 20)
step("ready")
for _ in range(2):
    if not os.fork():
        step("forked")
        os._exit(0)
step("parent")
os.wait(), os.wait()
step("alone")
"""
    words = "may use only 56 MiB"
    job = program("periodic", source, "--checkpoint-every 3s --memory 56M")
    wait = f"{AS_USER} {ON_NODE2} clusterctl job wait {job.number} --timeout {3 * PATIENCE_S}s"
    waiter = subprocess.Popen(wait.split(), stdin=subprocess.DEVNULL, stderr=subprocess.PIPE,
                              text=True, cwd="/")
    assert waiter.stderr
    proceed(job)
    good = fails_with(job, words)["checkpoint"]["number"]
    assert any(words in line for line in waiter.stderr)
    assert words in row(job, ON_NODE2)["checkpoint_failure"]["reason"]
    shown = user(f"{ON_NODE2} clusterctl job show {job.number}")
    print(shown, flush=True)
    assert "checkpoints have been failing" in shown and words in shown
    as_other = "setpriv --reuid nobody --regid nogroup --groups holon"
    seen = json.loads(sh(f"{as_other} clusterctl job show {job.number} -o json"))
    assert "reason" not in seen["checkpoint_failure"], seen

    def has_event() -> bool:
        events = json.loads(user("clusterctl events -o json"))["items"]
        return any((it["type"], it.get("job")) == ("checkpoint-failed", int(job.number))
                   and words in it["object"] for it in events)

    eventually("the event", has_event)
    assert row(job)["checkpoint"]["number"] == good
    proceed(job)
    assert any("succeed again" in line for line in waiter.stderr)
    now = row(job, ON_NODE2)
    assert "checkpoint_failure" not in now and now["checkpoint"]["number"] > good, now
    user(f"clusterctl restore {job.number}")
    job.says("alone").finish()
    assert waiter.wait() == 0


def tandem() -> None:
    """Linux leaves ERESTARTSYS in a socket if a signal interrupts recvmmsg after one datagram."""
    source = """
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("127.0.0.1", 7000))
errors = select.poll()
errors.register(udp, select.POLLERR)
signal.signal(signal.SIGALRM, lambda *_: None)
step("ready")
signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
while not errors.poll(0):
    udp.sendto(b"one", udp.getsockname())
    libc.recvmmsg(udp.fileno(), ctypes.create_string_buffer(128), 2, 0, None)
signal.setitimer(signal.ITIMER_REAL, 0)
step("interrupted")
step(f"error {udp.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)}")
"""
    words = "a socket in a state that cannot be recreated"
    job = program("tandem", source, f"--tandem --addr {ADDRESS}/24")
    proceed(job)
    fails_with(job, words)
    is_not_stopped(job, "invalid socket errors")
    assert "interrupted" not in job.log()
    proceed(job)
    job.says("error 512")
    eventually("the end of the failure", lambda: "checkpoint_failure" not in row(job))
    job.finish()


def unchanged(name: str, source: str, changes: list) -> None:
    """The program's `state` stays the same through each change, and through a restore."""
    loop = """
first = state()
step("ready")
for count in range(9):
    now = state()
    step(f"look {count}: " + ("same" if now == first else f"{first} has become {now}"))
"""
    job = program(name, source + loop)
    for count, change in enumerate([*changes, None]):
        if change:
            user(change.format(job.number))
        else:
            job = restore(job.save(f"{name}.ckpt"))
        proceed(job)
        assert f"look {count}: same" in job.says(f"look {count}:").log(), job.log()


def deleted_files() -> None:
    source = """
entries = [(1, 6, -1), (2, 4, 4711), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
acl = struct.pack("I", 2) + b"".join(struct.pack("HHi", *it) for it in entries)
files = [os.memfd_create("memory")]
for name in ("/tmp/unusual", "unusual", "plain"):
    files.append(os.open(name, os.O_RDWR | os.O_CREAT, 0o640))
    os.unlink(name)
os.setxattr(".", "system.posix_acl_default", acl)
for fd in files[:3]:
    os.write(fd, b"content")
    os.setxattr(fd, "user.origin", b"here")
    os.setxattr(fd, "system.posix_acl_access", acl)
    os.fchmod(fd, 0o7451)
    os.utime(fd, ns=(1_000_000_001, 2_000_000_002))
def state():
    fields = "mode uid gid size nlink atime_ns mtime_ns".split()
    return [([getattr(os.fstat(fd), "st_" + it) for it in fields],
             {it: os.getxattr(fd, it) for it in os.listxattr(fd)}) for fd in files]
assert os.fstat(files[1]).st_mode & 0o7777 == 0o7451
"""
    unchanged("deleted", source, ["clusterctl job move {} --to node2"])


def reaped_pidfds() -> None:
    """The second pidfd of the first child is open in another process only."""
    source = """
def child(status):
    if not (pid := os.fork()):
        os._exit(status)
    return pid
one, other = child(3), child(4)
pidfds = [os.pidfd_open(one), os.pidfd_open(other), os.pidfd_open(one, os.O_NONBLOCK)]
foreign = os.pidfd_open(one)
os.wait(), os.wait()
near, far = socket.socketpair()
if not os.fork():
    while far.recv(1):
        far.send(b"%d" % os.fstat(foreign).st_ino)
os.close(foreign)
def state():
    near.send(b"?")
    numbers = [os.fstat(it).st_ino for it in pidfds] + [int(near.recv(99))]
    flags = [fcntl.fcntl(it, fcntl.F_GETFL) for it in pidfds]
    return [numbers.index(it) for it in numbers], flags, select.select(pidfds, [], [], 0)
assert state()[0] == [0, 1, 0, 0]
"""
    unchanged("pidfds", source, [f"clusterctl migrate {{}} --to node{it}" for it in (2, 1)])


CASES = (exports, periodic, tandem, deleted_files, reaped_pidfds)
user(f"mkdir -p {TOP}")
failed = []
for case in [globals()[name] for name in sys.argv[1:]] or CASES:
    try:
        case()
        print(case.__name__, "ok", flush=True)
    except Exception:
        traceback.print_exc()
        failed.append(case.__name__)
    while JOBS:
        number = JOBS.pop()
        subprocess.getoutput(f"clusterctl job kill -s KILL {number}; clusterctl job wait {number}")
assert not failed, failed
