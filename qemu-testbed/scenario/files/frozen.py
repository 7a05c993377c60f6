"""What a frozen file system at home does to jobs on other nodes, and what it must not do."""
import contextlib
import os

from stage import Stage, eventually, job, sh

IMAGE, DIR = "/var/tmp/frozen.img", "/srv/frozen"
# The runner removes this file once it has run sync on node2.
STALLED = "/var/tmp/frozen-stalled"


def read(path: str) -> bytes:
    with open(path, "rb", 0) as file:
        return file.read()


def is_writing() -> bool:
    """Unwinding a stack is slow under emulation, so only those of blocked tasks are read."""
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if b") D " in read(f"/proc/{pid}/stat"):
                if b"percpu_rwsem_wait" in read(f"/proc/{pid}/stack"):
                    return True
    return False


def stalled_mapping(s: Stage) -> None:
    """A mapper whose pages cannot be written can be killed, and delays no other job on its node."""
    s.home(f"_ = put('{DIR}/m', b'.'), put('/tmp/frozen', b'old')")
    other = job("node2")
    other("None")
    other.move("node2")
    other("with open('/tmp/frozen') as f: m = mmap.mmap(f.fileno(), 0, prot=1)")
    other("m[:]", b"old")
    s.home("os.mkfifo('/tmp/frozen.go'); os.mkfifo('/tmp/frozen.dead')")
    s.far("go, dead = (open(f'/tmp/frozen.{n}', 'r+b', 0) for n in ('go', 'dead'))")
    s.far("udp = node_socket()")
    s.home("udp = node_socket()")
    address = s.home.ask("udp.bind(('10.77.0.1', 0)) or udp.getsockname()")
    # Until the thaw it reports by datagram, because a write to a pipe would wait for the page.
    s.far.begin(f"""if not (child := os.fork()):
 m = mmap.mmap(os.open('{DIR}/m', os.O_RDWR), 0); udp.sendto(b'mapped', {address})
 go.read(1); m[0] = 97; m.flush(); os._exit(0)
dead.read(1); os.kill(child, 9); status = os.waitpid(child, 0)[1]
udp.sendto(b'%d' % status, {address})""")
    s.home("udp.recv(9)", b"mapped")
    sh(f"fsfreeze -f {DIR}")
    try:
        s.home("put('/tmp/frozen.go', b'.')", 1)
        eventually("the page to be written", is_writing)
        s.home("put('/tmp/frozen', b'new', 0)", 3)
        other("m[:]", b"new")
        sh(f"touch {STALLED}")
        eventually("sync on node2 to return", lambda: not os.path.exists(STALLED))
        s.home("put('/tmp/frozen.dead', b'.')", 1)
        s.home("signal.alarm(120) or udp.recv(9)", b"9")
    finally:
        sh(f"fsfreeze -u {DIR}")
    s.far.gave()
    s.home(f"(signal.alarm(0), udp.close(), get('{DIR}/m'))[2]", b"a")
    other.end()


def killed(s: Stage, lock: str) -> None:
    """A process that is killed in a write keeps its lock until the disk has ended that write."""
    s.far(f"_ = put('/tmp/frozen', b''); f = open('{DIR}/f', 'wb', 0)")
    s.home("lk = open('/tmp/frozen', 'w')")
    sh(f"fsfreeze -f {DIR}")
    try:
        s.far(f"if not (child := os.fork()): fcntl.{lock}(lk := open('/tmp/frozen', 'w'), 2); "
              "f.write(b'x')")
        eventually("the write to begin", is_writing)
        s.far("os.kill(child, 9)")
        if s.is_spread:
            is_ending = "b'VmRSS' not in get(f'/proc/{child}/status')"
            eventually("the child to give up", lambda: s.far.ask(is_ending))
        for _ in range(20):
            s.far("_ = put('/tmp/frozen.turn', b'')")
            s.home(f"fcntl.{lock}(lk, fcntl.LOCK_EX | fcntl.LOCK_NB)", "EAGAIN")
    finally:
        sh(f"fsfreeze -u {DIR}")
    found = s.home.ask(f"(fcntl.{lock}(lk, fcntl.LOCK_EX), get('{DIR}/f'), lk.close())[1]")
    s.far("(os.waitpid(child, 0)[1], f.close())", (9, None))
    s.home(f"get('{DIR}/f')", found)


sh(f"mkfs.ext4 -qF {IMAGE} 16M && mount -m {IMAGE} {DIR}")
os.chmod(DIR, 0o777)
stage = Stage()
for where in ("at home", "moved"):
    if where == "moved":
        stage.spread()
    killed(stage, "lockf")
    killed(stage, "flock")
stalled_mapping(stage)
for actor in stage.all():
    actor.end()
sh(f"umount -l {DIR} && rm {IMAGE} /tmp/frozen*")
