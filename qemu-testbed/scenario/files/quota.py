"""A user's quota stops the same call at the same byte, at home and moved."""
import ctypes
import os
import struct

from stage import Stage, sh

IMAGE, DIR = "/var/tmp/quota.img", "/srv/quota"
QUOTACTL_FD, SET_FOR_USER, BOTH_LIMITS = 443, 0x80000800, 5


def limit(uid: int, kib: int, files: int) -> None:
    fd = os.open(DIR, os.O_RDONLY)
    limits = struct.pack("9Q", kib, 0, 0, files, 0, 0, 0, 0, BOTH_LIMITS)
    assert ctypes.CDLL(None).syscall(QUOTACTL_FD, fd, SET_FOR_USER, uid, limits) == 0
    os.close(fd)


def exceed(s: Stage) -> None:
    s.far(f"os.chdir({DIR!r})")
    s.far("put('a', bytes(65536))", 65536)
    s.far("put('b', b'x')", "EDQUOT")
    s.far("os.mkfifo('c')", "EDQUOT")
    s.far("(os.unlink('a'), put('b', b'x'), os.unlink('b'))", (None, 1, None))


sh(f"mkfs.ext4 -qF -b 4096 -O quota {IMAGE} 16M && mount -m -o usrquota {IMAGE} {DIR}")
os.chmod(DIR, 0o777)
limit(1000, 64, 2)
stage = Stage()
exceed(stage)
stage.spread()
exceed(stage)
for actor in stage.all():
    actor.end()
sh(f"umount -l {DIR} && rm {IMAGE}")
