"""Runs stressors of stress-ng with verification, each for a fixed number of operations."""

import re
import subprocess
from pathlib import Path

# Each entry has the stressor, an optional variant after a dot, the operations, and options. An
# option that starts with a single dash gets the stressor's name as its prefix. lease also needs a
# time limit, because it retries forever where leases are not supported.
#
# link, symlink, xattr, umask, fpunch, metamix, sync-file, sigio and mmapfixed are left out. Even a
# few of their operations take many thousands of system calls, or seconds of CPU time.
GROUPS = {
    "data": """
        copy-file 1 -bytes 128M, fallocate 1 -bytes 1M, fcntl 3, fiemap 2 -bytes 2M,
        file-ioctl 4, flock 20, fsize 1, hdd 40 -bytes 1M,
        iomix 50 -bytes 1M, lease 10 --timeout 20, locka 50, lockf 50, lockofd 50,
        pseek 20, readahead 32 -bytes 1M, revio 50 -bytes 1M, seek 30 -size 1M,
        aio 50, aiol 64, io-uring 50
    """,
    "names": """
        access 4, acl 20, chattr 2, chdir 1 -dirs 64, chmod 2, chown 10, dentry 64 --dentries 32,
        dir 64 -dirs 64, dirdeep 20, dirmany 50, dnotify 1, filename 20, inotify 1,
        mknod 20, rename 50, touch 50, utime 10
    """,
    "pipes": """
        eventfd 200, fifo 500, pipe 500, poll 50, pty 1 -max 8, sendfile 5 -size 256K,
        sigpipe 20, splice 50, tee 50, vm-splice 50
    """,
    "sockets": """
        epoll 20 -domain unix -sockets 64, sock.ipv4 2 -if lo -msgs 10,
        sock.ipv6 2 -if lo -domain ipv6 -msgs 10 -opts sendmsg,
        sock.batches 2 -if lo -msgs 10 -opts sendmmsg, sockfd 50, sockmany 30 -if lo,
        sockpair 100, udp.ipv4 100 -if lo, udp.ipv6 100 -if lo -domain ipv6
    """,
    "memory": """
        bigheap 100, brk 500, malloc 500 -bytes 16K -max 256, memfd 1 -bytes 2M -fds 8,
        mincore 2, mlock 50, mmap.anonymous 2 -bytes 1M, mmap.file 1 -bytes 256K -file,
        mprotect 200, mremap 2 -bytes 1M, mseal 10, msync 20 -bytes 1M,
        pagemove 2 -bytes 256K, shm 2 -bytes 1M -objs 2, shm-sysv 2 -bytes 1M -segs 2,
        sigbus 20, stackmmap 1, vm 200 -bytes 4M, vm-rw 5 -bytes 1M
    """,
}
# Several stressors open descriptors until they reach the limit. By default, stress-ng also fills a
# shared buffer as large as the CPU's cache, which takes longer than most of these runs.
COMMAND = """prlimit --nofile=128
    stress-ng --verify --seed 1 --cache-size 64K --metrics-brief --yaml metrics"""
ROUTINE_LINE = re.compile(r".*(metrc:|info:.*\] (note|default|dispatch|metrics|\w+ed: \d)).*\n")
NO_RESOURCE, NOT_IMPLEMENTED = 3, 4


def load(groups):
    tests = {}
    for entry in ",".join(GROUPS[group] for group in groups).split(","):
        name, *words = entry.split()
        flag = "--" + name.split(".")[0]
        options = [flag + word if re.match(r"-\w", word) else word for word in ["-ops", *words]]
        tests[f"stress-ng.{name}"] = [*COMMAND.split(), flag, "1", *options]
    return tests


def outcome(status: int, log: str) -> str:
    # Some stressors log a failed check without changing their exit status.
    if status not in (0, NO_RESOURCE, NOT_IMPLEMENTED) or "stress-ng: fail:" in log:
        return "fail"
    metrics = Path("metrics")
    has_worked = metrics.exists() and re.search(r"bogo-ops: [1-9]", metrics.read_text())
    return "pass" if status == 0 and has_worked else "skip"


def run(commands, reply):
    for command in commands:
        Path("metrics").unlink(missing_ok=True)
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              errors="replace", check=False)
        log = ROUTINE_LINE.sub("", done.stdout)
        reply(outcome(done.returncode, log), f"{log[-2000:]}exit status {done.returncode}")
