"""exported.py CASE...: an ordinary user saves jobs to files, and restores them on this node."""

import errno
import json
import os
import shlex
import socket
import subprocess
import sys
from pathlib import Path

from stage import AS_USER, PATIENCE_S, eventually, sh

HERE = Path(__file__).parent
TOP = Path("/home/user/exported")
ADDRESS = "10.77.0.91"
JOBS: list = []


def python(source: str) -> str:
    return f"python3 -uSc {shlex.quote(source)}"


WITNESS = python((HERE / "witness.py").read_text())
LEDGER = python((HERE / "ledger.py").read_text()) + " 12 0"


def user(line: str, status: int | None = 0) -> str:
    """Returns the output of a command, or with `status=None` the messages of its failure."""
    command = f"{AS_USER} sh -c {shlex.quote(line)}"
    done = subprocess.run(command, shell=True, capture_output=True, text=True, cwd=TOP.parent)
    is_expected = done.returncode != 0 if status is None else done.returncode == status
    assert is_expected, f"{line[:120]}: status {done.returncode}: {done.stderr}"
    return done.stderr if status is None else done.stdout


class Job:
    def __init__(self, number: str) -> None:
        self.number = number.strip()
        JOBS.append(self.number)

    def log(self) -> str:
        return sh(f"clusterctl job logs {self.number}")

    def says(self, text: str) -> "Job":
        follow = ["timeout", str(PATIENCE_S), "clusterctl", "job", "logs", "-f", self.number]
        with subprocess.Popen(follow, stdout=subprocess.PIPE, text=True) as reader:
            assert reader.stdout
            assert any(text in line for line in reader.stdout), f"no {text!r} in: {self.log()}"
            reader.terminate()
        return self

    def save(self, name: str) -> Path:
        user(f"clusterctl checkpoint {self.number} --stop --to {TOP / name}")
        return TOP / name

    def finish(self, status: int = 0) -> str:
        user(f"clusterctl job kill --signal USR1 {self.number}")
        user(f"clusterctl job wait {self.number}", status)
        return self.log()


def start(name: str, options: str, command: str) -> Job:
    enter = f"rm -rf {TOP / name}; mkdir -p {TOP / name} && cd {TOP / name}"
    return Job(user(f"{enter} && clusterctl run -d {options} -- {command}"))


def restore(file: Path, before: str = "") -> Job:
    return Job(user(f"{before} clusterctl restore {file}"))


def refused(file: Path, words: str, options: str = "") -> None:
    said = user(f"clusterctl restore {options} {file}", None)
    assert words in said, said


def witness_output() -> str:
    return start("undisturbed", "", WITNESS).says("ready").finish(7)


def compare_ledger(log: str, directory: Path) -> None:
    expected = TOP / "expected"
    assert log == user(f"rm -rf {expected}; mkdir {expected} && cd {expected} && {LEDGER}"), log
    user(f"diff -r -x '*.ckpt' {expected} {directory} >&2")


def save() -> None:
    """Saves two ordinary jobs, one of them into its own directory."""
    ledger, witness = start("ledger", "", f"{LEDGER} 7"), start("witness", "", WITNESS)
    ledger.says("step 6").save("ledger/job.ckpt")
    witness.says("ready").save("witness.ckpt")


def resume() -> None:
    """Restores what `save` has written. One job is saved and restored a second time."""
    user(f"clusterctl restore --check {TOP}/ledger/job.ckpt")
    compare_ledger(restore(TOP / "ledger/job.ckpt").finish(), TOP / "ledger")
    again = restore(TOP / "witness.ckpt").save("again.ckpt")
    assert restore(again).finish(7) == witness_output()


def other_node() -> None:
    """The directory and the program exist only on node2, which gets the results."""
    directory, program = TOP / "far", "/opt/exported-sleep"
    on_node2 = "clusterctl run --on node2 --cwd / --"
    user(f"{on_node2} sh -c 'rm -rf {directory}; mkdir -p {directory}'")
    ledger = start("elsewhere", f"--on node2 --cwd {directory}", f"{LEDGER} 7")
    ledger = restore(ledger.says("step 6").save("far.ckpt"))
    log = ledger.finish()
    assert not directory.exists()
    user(f"{on_node2} tar -C {TOP} -c far | tar -C {TOP} -x")
    compare_ledger(log, directory)
    user(f"rm -r {directory}; {on_node2} rm -r {directory}")

    sh(f"{on_node2} cp /usr/bin/sleep {program}")
    file = start("sleep", "--on node2 --portable --cwd /tmp", f"{program} 9561").save("sleep.ckpt")
    sh(f"{on_node2} rm {program}")
    job = restore(restore(file).save("sleep.ckpt"))
    user(f"clusterctl job move {job.number} --to node3")
    job.finish(138)


def bad_files() -> None:
    good, bad = TOP / "witness.ckpt", TOP / "bad.ckpt"
    content = good.read_bytes()
    middle = len(content) // 2
    flipped = content[:middle] + bytes([content[middle] ^ 1]) + content[middle + 1 :]
    cases = {"not a checkpoint": b"text", "truncated": content[:middle], "damaged": flipped}
    for words, variant in cases.items():
        bad.write_bytes(variant)
        refused(bad, words)
    os.truncate(bad, 1 << 40)
    refused(bad, "appended")
    bad.unlink()
    refused(good, "MiB of memory", "--memory 16M")


def saved_by_root(setup: str) -> Path:
    """The file of a program that has used root's rights, and has then become the user."""
    owner, file = TOP.stat(), TOP / "root.ckpt"
    source = f"""
import ctypes, os, resource, signal
libc = ctypes.CDLL(None)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
uid = {owner.st_uid}
{setup}
os.fchmod(1, 0o666)
os.setuid(uid)
libc.prctl(4, 1)
print("ready")
signal.sigwait([signal.SIGUSR1])
print(os.nice(0), int(open("/proc/self/oom_score_adj").read()), 0 in [os.getgid(), *os.getgroups()])
print(resource.getrlimit(resource.RLIMIT_NOFILE), open("/proc/self/status").read())
"""
    job = Job(sh(f"clusterctl run -d --portable --cwd /tmp -- {python(source)}")).says("ready")
    sh(f"clusterctl checkpoint {job.number} --stop --to {file} && chown user {file}")
    return file


def rights() -> None:
    file = saved_by_root("os.nice(-5); open('/proc/self/oom_score_adj', 'w').write('-500')")
    log = restore(file, "ulimit -n 200;").finish()
    assert "0 0 False\n(200, 200)" in log and f"CapPrm:\t{0:016}" in log, log
    refused(saved_by_root("uid = 0"), "capabilities")
    # Only root may map the first page.
    refused(saved_by_root("assert libc.mmap(0, 4096, 3, 0x32, -1, 0) == 0"), "memory mappings")


def terminal() -> None:
    script = "trap 'stty size </dev/tty; exit 5' USR1; stty rows 31 cols 97; echo ready; read x"
    job = start("terminal", "-t --portable", f"sh -c {shlex.quote(script)}").says("ready")
    job = restore(job.save("terminal.ckpt"))
    job.finish(5)
    job.says("31 97")


def orphan() -> None:
    """The command has exited, and the job keeps its status."""
    job = start("orphan", "--portable", "sh -c 'sleep 9562 & exit 4'")
    show = f"clusterctl job show {job.number} -o json"
    eventually("the exit", lambda: json.loads(sh(show))["state"] == "finishing")
    restore(job.save("orphan.ckpt")).finish(4)


def is_address_silent() -> bool:
    with socket.socket() as probe:
        probe.settimeout(2)
        return probe.connect_ex((ADDRESS, 7000)) not in (0, errno.ECONNREFUSED)


def address() -> None:
    source = """
import socket
listener = socket.create_server(("", 7000))
print("ready")
first = listener.accept()[0]
print("accepted")
try:
    first.recv(1)
except ConnectionResetError:
    listener.accept()[0].send(b"reset")
"""
    options = f"--on node2 --portable --cwd /tmp --addr {ADDRESS}/24"
    job = start("address", options, python(source)).says("ready")
    with socket.create_connection((ADDRESS, 7000), 60):
        saved = job.says("accepted").save("address.ckpt")
        eventually("the stopped job to give up its address", is_address_silent, 10)
        restore(saved)
    client = f"bash -c 'cat </dev/tcp/{ADDRESS}/7000'"
    assert user(f"clusterctl run --on node3 --cwd / -- {client}") == "reset"


if __name__ == "__main__":
    user(f"mkdir -p {TOP}")
    try:
        for case in sys.argv[1:]:
            globals()[case]()
            print(case, "ok", flush=True)
    except BaseException:
        for number in JOBS:
            sh(f"clusterctl job kill --signal KILL {number}; :")
        raise
