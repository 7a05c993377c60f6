"""Sessions of tmux, screen and script are saved and restored, and leave in a drain.

Runs as root. The arguments are the name of a step and what the first step has printed.
"""
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

from login import KEY, LIMIT, SSH, WORK, allow_logins, eventually, login_jobs, same, sh
from shell import Shell
from work import steps

TOP = Path("/home/user/sessions")
DETACH = {"tmux": "\x02d", "screen": "\x01d"}
# The nodes differ, so the first job that leaves node1 has its whole installation copied.
FIRST_COPY_LIMIT = 5 * LIMIT


def user(line: str, directory: Path = Path("/"), limit: int = LIMIT) -> str:
    quoted = shlex.quote(f"cd {directory} && {line}")
    return sh(f"setpriv --reuid user --regid user --init-groups --reset-env sh -c {quoted}", limit)


def inside(job: str, line: str) -> str:
    return user(f"clusterctl job exec --cwd / {job} -- {line} </dev/null")


def refusal(words: str) -> str:
    return " ".join(user(f"! clusterctl {words} 2>&1").split())


def prepare(name: str) -> Path:
    user(f"mkdir -p {TOP}/{name} && cp {Path(__file__).with_name('work.py')} {TOP}/{name}")
    return TOP / name


def await_start(name: str) -> None:
    out = TOP / name / f"{name}.out"
    eventually(f"{name} to start", lambda: out.exists() and out.read_text())


def start(name: str, line: str, options: str = "") -> str:
    job = user(f"clusterctl run -d {options} -- {line}", prepare(name), FIRST_COPY_LIMIT)
    await_start(name)
    return job


def start_in_login(name: str, line: str) -> str:
    password = shlex.quote(sh("getent shadow user").split(":")[1])
    typed = f"cd {prepare(name)}; {line}; exit\n".encode()
    allow_logins()
    try:
        ssh = [SSH[0], "-tt", *SSH[1:]]
        subprocess.run(ssh, input=typed, capture_output=True, timeout=LIMIT, check=True)
    finally:
        sh(f"usermod -p {password} -s /bin/bash user; rm -rf {KEY} {KEY}.pub {WORK} ~user/.ssh")
    await_start(name)
    eventually("the logout", lambda: "--supervise-login" not in sh("ps -e -o args"))
    return str(max(row["job"] for row in login_jobs()))


def check_steps(text: str) -> None:
    found = re.findall(r"step \d+ \w+", text)
    assert found, text
    same(found, [step for step, _ in zip(steps(), found, strict=False)])


class Client(Shell):
    """Attaches to a session, and checks that the computation in it answers."""

    def __init__(self, command: str) -> None:
        self.keys = DETACH["tmux" if "tmux" in command else "screen"]
        self.connect(command.removeprefix("clusterctl "), Path("/"))
        self.expect("step")
        word = os.urandom(4).hex()
        self.type(f"{word}\r")
        self.expect(word[::-1])

    def detach(self) -> None:
        self.type(self.keys)
        self.expect("detached")
        assert os.waitpid(self.client, 0)[1] == 0
        os.close(self.fd)


def finish(job: str, name: str, status: int = 0) -> None:
    """Ends the computation, and with it the session and the job."""
    inside(job, f"pkill -USR1 -f '^python3 -S work.py {name}'")
    same(user(f"clusterctl job wait {job} >&2; echo $?"), str(status))
    out = TOP / name / f"{name}.out"
    eventually(f"the results of {name}", lambda: out.read_text().endswith("done\n"))
    check_steps(out.read_text())


def saved_and_restored(job: str) -> str:
    user(f"clusterctl checkpoint {job} --to {TOP}/{job}.ckpt --stop")
    return user(f"clusterctl restore {TOP}/{job}.ckpt").split(".")[0]


def saved_tmux() -> None:
    job = start("a", "tmux new -d 'exec python3 -S work.py a'")
    rows = [it for it in json.loads(sh("clusterctl ps -o json"))["items"] if it["job"] == int(job)]
    pane = next(it["id"] for it in rows if it["command"].startswith("python3"))
    said = refusal(f"migrate {job} --to node2")
    assert pane.split(".")[1] in said and "by its own ID" in said, said
    user(f"clusterctl migrate {pane} --to node2")
    user(f"clusterctl checkpoint {job}", limit=FIRST_COPY_LIMIT)
    job = saved_and_restored(job)
    client = Client(f"job exec {job} tmux attach")
    said = refusal(f"checkpoint {job} --to {TOP}/attached.ckpt")
    assert "also open outside the job" in said, said
    client.detach()
    job = saved_and_restored(job)
    check_steps(inside(job, "tmux capture-pane -p -S -"))
    finish(job, "a")


def saved_screen() -> None:
    job = saved_and_restored(start("b", "screen -dm python3 -S work.py b"))
    Client(f"job exec {job} screen -r").detach()
    finish(job, "b")


def saved_script() -> None:
    job = saved_and_restored(start("c", "script -qefc 'exec python3 -S work.py c' /dev/null"))
    finish(job, "c")
    check_steps(user(f"clusterctl job logs {job}"))


def saved_in_cluster() -> None:
    """A job whose command has exited is rolled back, and restored after the loss of its run."""
    line = "tmux -L stored new -d 'exec python3 -S work.py g'; exit 7"
    job = start("g", f"sh -c {shlex.quote(line)}", "--checkpoint-every 1h")

    def has_exited(run: int) -> bool:
        row = json.loads(sh(f"clusterctl job show {job} -o json || true") or "{}")
        return [row.get(it) for it in ("state", "restarts", "status")] == ["finishing", run, 7]

    eventually("the exit", lambda: has_exited(0))
    user(f"clusterctl checkpoint {job} && clusterctl restore {job}")
    eventually("the rollback", lambda: has_exited(1))
    # To the next daemon, this looks like a reboot.
    init = Path(f"/run/holon/jobs/{job}.1.pid").read_text().strip()
    sh("systemctl stop holond")
    try:
        sh(f"kill -9 {init}")
        eventually("the end of the run", lambda: not Path("/proc", init).exists())
    finally:
        sh("systemctl start holond")
    eventually("the takeover", lambda: has_exited(2))
    check_steps(inside(job, "tmux -L stored capture-pane -p -S -"))
    finish(job, "g", 7)


def leave() -> None:
    """Drains node1, and prints the command that the drain has named for each session."""
    jobs = {
        "d": start("d", "tmux new -d 'exec python3 -S work.py d'"),
        "e": start("e", "screen -dm python3 -S work.py e"),
        "f": start_in_login("f", "tmux -L login new -d 'exec python3 -S work.py f'"),
    }
    said = sh("sync; clusterctl drain node1 2>&1; true", FIRST_COPY_LIMIT)
    assert "safe to power off: yes" in said, said
    commands = dict(re.findall(r"  job (\d+) .*\n +to attach again: (.*)", said))
    assert set(jobs.values()) <= set(commands), said
    print(json.dumps({name: [job, commands[job]] for name, job in jobs.items()}))


def away(sessions: dict[str, list[str]]) -> None:
    """Runs on another node, while node1 is off."""
    # The caller's directory is a stub in the jobs.
    os.environ["PWD"] = "/srv"
    for _, command in sessions.values():
        Client(command).detach()
    job = sessions["f"][0]
    inside(job, "tmux -L login new-window -d 'tmux wait-for -S opened' \\; wait-for opened")
    assert "--cwd /" in refusal(f"job exec --cwd /srv {job} true")
    job = sessions["d"][0]
    check_steps(inside(job, "tmux capture-pane -p -S -"))
    inside(job, "pkill -USR1 -f '^python3 -S work.py'")
    user(f"clusterctl job wait {job}")


def back(sessions: dict[str, list[str]]) -> None:
    """Runs on node1 after its boot. Other terminals have the numbers that the sessions had."""
    taken = [os.openpty() for _ in range(8)]
    sh("clusterctl uncordon node1")
    for name in "ef":
        job, command = sessions[name]
        show = f"clusterctl job show {job} -o json"
        eventually("the return", lambda show=show: json.loads(sh(show))["home"] == "node1")
        Client(command).detach()
        finish(job, name)
    assert all(os.fstat(slave).st_uid == 0 for _, slave in taken)
    out = TOP / "d/d.out"
    eventually("the results of d", lambda: out.read_text().endswith("done\n"))
    check_steps(out.read_text())


if __name__ == "__main__":
    globals()[sys.argv[1]](*map(json.loads, sys.argv[2:]))
