"""A process that is killed in a write keeps its lock until the disk has ended that write."""
import os

from stage import Stage, eventually, sh

IMAGE, DIR = "/var/tmp/frozen.img", "/srv/frozen"


def is_writing() -> bool:
    return "percpu_rwsem_wait" in sh("cat /proc/[0-9]*/stack 2>&1; true")


def killed(s: Stage, lock: str) -> None:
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
for actor in stage.all():
    actor.end()
sh(f"umount -l {DIR} && rm {IMAGE} /tmp/frozen*")
