"""Checks what commands inherit from the clients that start them.

Runs as root on node1. The arguments name the cases; all of them run even if one fails.
"""

import contextlib
import json
import os
import sys
import traceback
from subprocess import PIPE, STDOUT, Popen

LIMIT = 240
USER = "setpriv --reuid user --regid user --init-groups"


def start(line, stderr=STDOUT):
    return Popen(line, shell=True, text=True, cwd="/", stdin=PIPE, stdout=PIPE, stderr=stderr)


def finish(client, data=None):
    output = client.communicate(data, timeout=LIMIT)[0]
    return client.returncode, output.strip()


def sh(line, data=None, stderr=STDOUT):
    status, output = finish(start(line, stderr), data)
    assert status == 0, f"{line}: status {status}: {output}"
    return output


def same(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def jobs_named(name):
    rows = json.loads(sh(f"clusterctl job list --all --name {name} -o json"))["items"]
    return [row["job"] for row in rows]


def end(job):
    same(finish(start(f"clusterctl job kill {job} && clusterctl job wait {job}"))[0], 143)


@contextlib.contextmanager
def idle_job(options=""):
    job = sh(f"prlimit --nofile=321:654 {USER} clusterctl run -d {options} -- sleep 9100")
    try:
        yield job
    finally:
        end(job)


def waiting(prefix, command):
    """Starts a job whose command prints a line and then reads one; its client and its number."""
    client = start(f"{prefix} clusterctl run --name caller --no-balance -- {command}")
    same(client.stdout.readline(), "ready\n")
    return client, jobs_named("caller")[-1]


def restricted_away():
    """A process on another node can start a job, which inherits that process's restrictions."""
    inner = "setpriv --no-new-privs clusterctl run -- grep NoNewPrivs /proc/self/status"
    results = []
    for prefix in ("", USER):
        client, job = waiting(prefix, f"sh -c 'echo ready; read go; {inner}; exit $?'")
        sh(f"clusterctl migrate {job} --to node2")
        results.append(finish(client, "\n"))
    same(results, [(0, "NoNewPrivs:\t1")] * 2)


def through_init():
    """Under another name, the socket is reached through the job's init, which holond refuses."""
    link = "/run/clients-test"
    inner = f"setpriv --no-new-privs clusterctl --socket {link} run -- true"
    os.symlink("/run/holon/holond.sock", link)
    try:
        client, job = waiting("", f"sh -c 'echo ready; read go; {inner}; exit $?'")
        sh(f"clusterctl migrate {job} --to node2")
        status, output = finish(client, "\n")
    finally:
        os.unlink(link)
    assert status == 125 and "runs on another node" in " ".join(output.split()), (status, output)


def reopen():
    """A command can open its relayed streams by name."""
    command = "sh -ec 'cat /dev/stdin >/dev/stdout; : >/dev/stderr'"
    with idle_job("--on node2") as job:
        same(sh(f"{USER} clusterctl job exec {job} {command}", "ok"), "ok")
    same(sh(f"{USER} clusterctl run --on node2 -- {command}", "ok"), "ok")


def other_user():
    """Root's terminal, environment and limits stay out of another user's job."""
    master, terminal = os.openpty()
    report = "sh -c 'read word; echo $word $(stat -Lc %F /dev/stderr) $USER ${SECRET-unset}'"

    def seen(words):
        return sh(f"SECRET=set clusterctl {words} {report}", "hi\n", stderr=terminal)

    with idle_job() as job:
        same(seen(f"job exec {job}"), "hi fifo user unset")
        # The surrogate that this leaves has other limits.
        sh(f"clusterctl migrate {job} --to node2")
        same(sh(f"clusterctl job exec {job} sh -c 'ulimit -Sn; ulimit -Hn'"), "321\n654")
    same(seen("run --uid user --"), "hi fifo user set")
    same(seen("run --"), "hi character special file root set")
    os.close(master)
    os.close(terminal)


def portable_terminal():
    """The terminal has a name in the job, and not the one that moves with the job's home."""
    with idle_job("--portable") as job:
        same(sh(f"{USER} clusterctl job exec -t {job} tty"), "/dev/pts/1")


def same_name():
    """Of the jobs that start at the same time with one name, exactly one gets it."""
    name = f"nightly-{os.getpid()}"
    line = f"read go; {USER} clusterctl run -d --name {name} --on node%d -- sleep 9100"
    clients = [start(line % node) for node in (1, 2, 2, 3)]
    for client in clients:
        print(file=client.stdin, flush=True)
    results = sorted(finish(client) for client in clients)
    started = [int(output) for status, output in results if status == 0]
    for job in started:
        end(job)
    assert [status for status, _ in results] == [0, 125, 125, 125], results
    same(jobs_named(name), started)
    with idle_job("--on node2 --name 2026-01-05_run") as job:
        same(json.loads(sh("clusterctl job show 2026-01-05_run -o json"))["job"], int(job))


def main():
    failed = []
    for case in sys.argv[1:]:
        try:
            globals()[case]()
        except AssertionError:
            traceback.print_exc()
            failed.append(case)
    assert not failed, failed


if __name__ == "__main__":
    main()
