"""Compares /proc, /sys and /dev at home with what the same process sees after each of its moves.

It prints "readyN", and continues when the file goN exists. The last stop is the home again.
"""

import ctypes
import errno
import os
import re
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

STOPS = 3
PR_SET_DUMPABLE = 4
PIDFD_SIGNAL_THREAD = 1
PID, PARENT = os.getpid(), os.getppid()
SHM = f"/dev/shm/kernel-files-{PID}"
HERE = Path.cwd()
FILES = (
    "/proc/cmdline /proc/mounts /proc/self/mountinfo /proc/self/cgroup /proc/net/if_inet6 "
    "/proc/sys/kernel/random/boot_id /proc/sys/kernel/hostname /proc/sys/kernel/pid_max "
    "/proc/sys/kernel/shmmni /proc/self/../cmdline /proc/self/root/proc/cmdline /proc/missing "
    "/proc/slabinfo /proc/1/environ /proc/1/comm /sys/class/net/eth1/address /sys/missing "
    f"/sys/devices/system/cpu/possible /proc/{PARENT}/cmdline link-to-proc/cmdline"
).split()
DIRECTORIES = ["/proc", "/proc/self/task", "/proc/sys/vm", "/sys/class/net", "/dev", "/dev/fd"]
COMMANDS = [
    "ps -o pid,ppid,pgid,sid,tty,tpgid,comm -p $PPID",
    "ps -e -o pid= | grep -cw $$",
    "free | awk '{print $2}'",
    "df --output=source,fstype,target",
    "stat -f -c %T /proc /proc/meminfo /sys/class /sys/fs/cgroup",
    "cd /proc/sys/kernel && cat random/boot_id && pwd -P",
    "echo piped | cat /dev/stdin >/dev/stdout",
]
# Each call with a path, in an order in which it works on a new name.
PATH_CALLS: list[Callable[[str], object]] = [
    os.mkdir,
    lambda path: subprocess.check_output("pwd", cwd=path),
    os.rmdir,
    os.mkfifo,
    os.unlink,
    lambda path: Path(path).write_text("#!/bin/sh\necho ran\n"),
    lambda path: os.chmod(path, 0o700),
    lambda path: os.chown(path, -1, os.getgid()),
    lambda path: subprocess.check_output(path),
    lambda path: os.truncate(path, 3),
    lambda path: os.utime(path, (1, 2)),
    lambda path: os.stat(path).st_mtime,
    lambda path: os.access(path, os.X_OK),
    lambda path: os.statvfs(path).f_blocks,
    os.listxattr,
    lambda path: os.link(path, path + "2"),
    os.unlink,
    lambda path: os.symlink("/proc/cmdline", path),
    os.readlink,
    lambda path: Path(path).read_text(),
    lambda path: os.rename(path + "2", path),
    os.unlink,
]


def text(path: str) -> str:
    # The home formats this option of autofs mounts outside the job's PID namespace.
    return re.sub(r",pgrp=\d+", "", Path(path).read_text())


def lines(path: str, *starts: str) -> list[str]:
    return [line for line in text(path).splitlines() if line.startswith(starts)]


def names(path: str) -> list[str]:
    """The processes in /proc include proxies for children that have just exited."""
    found = os.listdir(path)
    return sorted(it for it in found if path != "/proc" or not it.isdigit() or int(it) == PID)


def inspect(path: str) -> object:
    found = os.stat(path)
    return found.st_mode, found.st_uid, os.access(path, os.R_OK), os.path.realpath(path)


def path_calls(directory: str) -> object:
    return [outcome(partial(call, f"{directory}/name")) for call in PATH_CALLS]


def log() -> object:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        return inspect("/dev/log"), client.sendto(b"<15>kernel-files", "/dev/log")


def signal_through(path: str, flags: int = os.O_DIRECTORY) -> None:
    directory = os.open(path, flags)
    try:
        signal.pidfd_send_signal(directory, 0)
    finally:
        os.close(directory)


def signal_child() -> object:
    """The directory stands for the child until that is reaped."""
    with subprocess.Popen(["sleep", "60"]) as child:
        directory = os.open(f"/proc/{child.pid}", os.O_DIRECTORY)
        send = partial(signal.pidfd_send_signal, directory, signal.SIGTERM)
        results = outcome(send), child.wait(), outcome(send)
    os.close(directory)
    return results


def outcome(probe: Callable[[], object]) -> object:
    try:
        return probe()
    except OSError as error:
        return errno.errorcode[error.errno or 0]


def observe() -> dict[str, object]:
    probes: dict[str, Callable[[], object]] = {
        "stat": lambda: text("/proc/self/stat").split()[3:8],
        "thread's stat": lambda: text("/proc/thread-self/stat").split()[3:8],
        "child's stat": lambda: subprocess.check_output(["cat", "/proc/self/stat"]).split()[3:8],
        "status": lambda: lines("/proc/self/status", "PPid", "NSpgid", "NSsid", "Threads"),
        "sendfile": lambda: lines(shutil.copyfile("/proc/self/status", "copy"), "PPid"),
        "meminfo": lambda: lines("/proc/meminfo", "MemTotal"),
        "cpuinfo": lambda: lines("/proc/cpuinfo", "processor", "bogomips"),
        "figures": lambda: [len(text(f"/proc/{it}").split()) for it in ("loadavg", "uptime")],
        "coredump_filter": lambda: Path("/proc/self/coredump_filter").write_text("0x37"),
        "mount points": lambda: [os.path.ismount(it) for it in (*DIRECTORIES, "/sys", "/dev/shm")],
        "syslog": log,
        "signal to a child": signal_child,
        "signal through O_PATH": partial(signal_through, "/proc/self", os.O_PATH),
    }
    probes |= {f"signal through {it}": partial(signal_through, f"/proc/{it}")
               for it in ("self", PARENT, 1, "thread-self", "self/fd", "sys", "")}
    probes |= {f"read {it}": partial(text, it) for it in FILES}
    probes |= {f"inspect {it}": partial(inspect, it) for it in FILES}
    probes |= {f"list {it}": partial(names, it) for it in DIRECTORIES}
    probes |= {f"calls in {it}": partial(path_calls, it) for it in (SHM, "link-to-shm")}
    probes |= {it: partial(subprocess.getstatusoutput, it) for it in COMMANDS}
    return {name: outcome(probe) for name, probe in probes.items()}


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        print(f"wrong: {what}: {found!r:.2000} instead of {wanted!r:.2000}", flush=True)


def move_with_open_files(stop: int) -> None:
    """A file that is half read continues with its old text, and then shows the present state."""
    paths = ["self/stat", "self/maps", "sys/kernel/random/boot_id", "meminfo", "net/dev", "sys"]
    paths += ["self/environ", "self/fd", str(PARENT), "self"]
    files = [os.open(f"/proc/{it}", os.O_RDONLY) for it in paths]
    stat, maps, boot, memory, network, sysctls, *_, parent, own = files
    Path("/proc/self/comm").write_text("before")
    heads = {it: os.read(it, 3) for it in (stat, maps, memory)}
    Path("/proc/self/comm").write_text("python3")
    first_mapping = text("/proc/self/maps").splitlines()[0].encode()
    boot_id = os.pread(boot, 99, 0)
    os.chdir("/proc/sys/kernel")
    print(f"ready{stop}", flush=True)
    while not (HERE / f"go{stop}").exists():
        time.sleep(0.1)
    whole = {it: head + os.read(it, 4096) for it, head in heads.items()}
    expect("old stat", whole[stat].split()[1:4:2], [b"(before)", b"%d" % PARENT])
    expect("new stat", os.pread(stat, 99, 0).split()[1:4:2], [b"(python3)", b"%d" % PARENT])
    expect("open maps", whole[maps].splitlines()[0], first_mapping)
    starts = [int(it.split(b"-")[0], 16) for it in whole[maps].splitlines()[:-1]]
    expect("order of maps", len(starts) > 2 and starts, sorted(set(starts)))
    expect("open meminfo", whole[memory][:9], b"MemTotal:")
    expect("its name", os.readlink(f"/proc/self/fd/{memory}"), "/proc/meminfo")
    expect("open boot_id", os.read(boot, 99), boot_id)
    expect("open net/dev", os.read(network, 5), b"Inter")
    expect("open directory", "kernel" in os.listdir(sysctls), True)
    expect("working directory", text("random/boot_id").encode(), boot_id)
    expect("open parent", outcome(partial(signal.pidfd_send_signal, parent, 0)), None)
    for scope in (0, PIDFD_SIGNAL_THREAD):
        signal.pidfd_send_signal(own, signal.SIGUSR1, None, scope)
        got = signal.sigtimedwait([signal.SIGUSR1], 0)
        expect(f"signal with scope {scope}", got and got.si_pid, PID)
    os.chdir(HERE)
    for it in files:
        os.close(it)


def expect_to_stay(what: str, prepare: Callable[[], object]) -> None:
    """A child that has called `prepare` is refused a move because of a file in /proc."""
    job = text("/proc/self/cgroup").split("holon-job-")[1].split(".")[0]
    (prepared, report), (released, release) = os.pipe(), os.pipe()
    if not (child := os.fork()):
        os.close(release)
        prepare()
        os.close(report)
        os.read(released, 1)
        outcome(os.wait)
        os._exit(0)
    os.close(report)
    os.read(prepared, 1)
    said = subprocess.getoutput(f"clusterctl migrate {job}.{child} --to node2")
    expect(what, "outside-view" in said or said, True)
    for it in (prepared, released, release):
        os.close(it)
    os.waitpid(child, 0)


def share_protected_file() -> None:
    os.open("/proc/self/maps", os.O_RDONLY)
    if os.fork():
        ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 0)


def count_requests_for_stat() -> None:
    """Redis reads its own stat file ten times a second, and serves nobody meanwhile."""

    def calls() -> int:
        return sum(int(text(f"/proc/sys/holon/{it}/calls")) for it in ("tree", "files"))

    before = calls()
    for _ in range(50):
        text("/proc/self/stat")
    count = calls() - before
    expect(f"{count} requests for 50 reads of stat", count < 75, True)


def main() -> None:
    with open("/proc/self/limits"):
        expect_to_stay("shared position", lambda: None)
    expect_to_stay("shared rights", share_protected_file)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    os.mkdir(SHM)
    os.symlink(SHM, "link-to-shm")
    os.symlink("/proc", "link-to-proc")
    # This comes first because df triggers automounts.
    for command in COMMANDS:
        expect(f"{command} at home", subprocess.getstatusoutput(command)[0], 0)
    at_home = observe()
    move_with_open_files(0)
    for name, found in observe().items():
        expect(name, found, at_home[name])
    count_requests_for_stat()
    for stop in range(1, STOPS):
        move_with_open_files(stop)
    os.rmdir(SHM)
    print(f"ready{STOPS}", flush=True)


main()
