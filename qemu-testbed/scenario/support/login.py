"""Logs the ordinary user in to this node's sshd, with Holon's login shell.

Runs as root on node1. The argument names the case.
"""

import contextlib
import json
import os
import pty
import select
import shlex
import signal
import subprocess
import sys
import termios
import time
from pathlib import Path
from typing import Any

SHELL = "/usr/lib/holon/bash"
WORK = Path("/home/user/login-test")
KEY = "/run/login-test-key"
OPTIONS = shlex.split(
    f"-F none -i {KEY} -o BatchMode=yes -o LogLevel=ERROR -o KexAlgorithms=curve25519-sha256"
    " -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null"
)
TARGET = "user@127.0.0.1"
SSH = ["ssh", *OPTIONS, TARGET]
LIMIT = 30 * int(Path("/etc/holon/nodes.toml").read_text().split("timescale = ")[1].split()[0])
PIPES: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)


def sh(line):
    return subprocess.check_output(line, shell=True, text=True, timeout=LIMIT).strip()


def login(line, data=b""):
    """The exit status, stdout and stderr of a command that is run over ssh."""
    done = subprocess.run([*SSH, line], input=data, capture_output=True, timeout=LIMIT, check=False)
    return done.returncode, done.stdout, done.stderr


def same(found, expected):
    assert found == expected, f"expected {expected!r:.500}, found {found!r:.500}"


def processes(start):
    rows = json.loads(sh("clusterctl ps -o json"))["items"]
    return [row for row in rows if row["command"].startswith(start)]


def eventually(what, look):
    end = time.monotonic() + LIMIT
    while not (found := look()):
        assert time.monotonic() < end, f"waited in vain for {what}:\n{sh('clusterctl ps')}"
        time.sleep(1)
    return found


@contextlib.contextmanager
def account():
    """Lets the user log in with a new key."""
    assert SHELL in Path("/etc/shells").read_text().split(), f"{SHELL} is not in /etc/shells"
    password = shlex.quote(sh("getent shadow user").split(":")[1])
    try:
        sh(
            f"ssh-keygen -q -t ed25519 -N '' -f {KEY} && install -d -o user {WORK} ~user/.ssh"
            f" && install -o user -m 600 {KEY}.pub ~user/.ssh/authorized_keys"
            f" && usermod -p '*' -s {SHELL} user"
        )
        yield
    finally:
        sh(f"usermod -p {password} -s /bin/bash user; rm -rf {KEY} {KEY}.pub {WORK} ~user/.ssh")
        for job in json.loads(sh("clusterctl job list -o json"))["items"]:
            if "--supervise-login" in job["command"]:
                # It fails if the job has just ended.
                sh(f"clusterctl job kill {job['job']} -s KILL || true")
    # Some time after the last session, logind removes the user's files in /dev/shm, which must not
    # hit a later scenario. It does so between removing the first and the second of these paths.
    left = ("/run/user/1000", "/run/systemd/users/1000")
    eventually("logind to clean up", lambda: not any(map(os.path.exists, left)))


def batch():
    """A batch spreads without a prefix, top shows that, and the output is that of one machine."""
    task = (
        "until [ -e go ]; do i=0; while [ $i -lt 9999 ]; do i=$((i+1)); done; done;"
        " seq $0 999 | cksum"
    )
    line = f"cd {WORK} && seq 4 | xargs -P 4 -n 1 dash -c '{task}' | sort"
    client = subprocess.Popen([*SSH, line], **PIPES)
    eventually(
        "two tasks to leave node1",
        lambda: sum(row["node"] != "node1" for row in processes("dash -c until")) >= 2,
    )

    def busy_guests():
        top = json.loads(sh("runuser -u user -- clusterctl top -n 1 -o json"))
        moved = {move["process"] for move in top["moves"]}
        rows = [row for row in top["processes"] if row["node"] != "node1" and row["cpu_percent"]]
        return [row for row in rows if row["id"] in moved]

    guest = eventually("top to show a busy guest and its move", busy_guests)[0]
    assert guest["cpu_percent"] < 200, f"one thread cannot use that much: {guest}"
    report = sh("clusterctl top -n 1 -d 0.5")
    assert all(word in report for word in ("DEMAND", "%CPU", "MOVED", guest["id"])), report
    (WORK / "go").touch()
    output, errors = client.communicate(timeout=LIMIT)
    same((client.returncode, output.decode().strip(), errors), (0, sh(line), b""))


def streams():
    """Without a terminal, the job passes bytes and statuses exactly as the plain shell does."""
    data = bytes(range(256)) * 1024
    line = 'cat; echo "$0 $SHELL $(cat /proc/1/comm)" >&2; exit 143'
    same(login(line, data), (143, data, b"bash /bin/bash holon-init\n"))
    # ssh exits with 255 if a signal has killed the command.
    same(login("kill -TERM $$"), (255, b"", b""))
    (WORK / "sent").write_bytes(data)
    for protocol, name in (("-O", "by-scp"), ("-s", "by-sftp")):
        copy = ["scp", protocol, *OPTIONS, f"{WORK}/sent", f"{TARGET}:{WORK / name}"]
        subprocess.run(copy, check=True, timeout=LIMIT)
        same((WORK / name).read_bytes(), data)
    same(login("sleep 9001 </dev/null >/dev/null 2>&1 &"), (0, b"", b""))
    eventually("the login to end", lambda: not processes("/usr/bin/clusterctl --supervise-login"))
    eventually("the background command", lambda: processes("sleep 9001"))
    sh("gpasswd -d user holon")
    try:
        same(login("cat /proc/1/comm"), (0, b"systemd\n", b""))
    finally:
        sh("gpasswd -a user holon")


class Terminal:
    """An interactive login."""

    def __init__(self):
        self.client, self.fd = pty.fork()
        if self.client == 0:
            termios.tcsetwinsize(0, (31, 97))
            os.execvpe("ssh", SSH, {**os.environ, "TERM": "xterm"})
        self.unread = b""
        self.expect("$ ")
        self.run("PS1=rea''dy:")

    def type(self, text):
        os.write(self.fd, text.encode())

    def expect(self, text):
        """Returns the output before the text."""
        while text.encode() not in self.unread:
            assert select.select([self.fd], [], [], LIMIT)[0], f"no {text!r} in {self.unread!r}"
            self.unread += os.read(self.fd, 65536)
        before, _, self.unread = self.unread.partition(text.encode())
        return before.decode(errors="replace")

    def run(self, line, expected=""):
        self.type(line + "\n")
        output = self.expect("ready:")
        assert expected in output, f"{line}: no {expected!r} in {output!r}"

    def start_on_node2(self, script, suffix=""):
        self.type(f"dash -c '{script}'{suffix}\n")
        process = eventually(script, lambda: processes(f"dash -c {script}"))[0]["id"]
        sh(f"clusterctl migrate {process} --to node2")

    def hang_up(self):
        os.kill(self.client, signal.SIGKILL)
        os.waitpid(self.client, 0)


def terminal():
    """Job control reaches a moved command, and the terminal behaves as in a plain login."""
    term = Terminal()
    term.run('[ "$(tty)" = "$SSH_TTY" ] && echo $0 $(cat /proc/1/comm)', "-bash holon-init")
    term.run("stty size", "31 97")

    def loop_is(*states):
        found = [(row["node"], row["state"]) for row in processes("dash -c while")]
        return found == [("node2", state) for state in states]

    term.start_on_node2("while :; do :; done")
    term.type("\x1a")
    assert "Stopped" in term.expect("ready:")
    term.run("echo status $?", "status 148")
    assert loop_is("stopped")
    term.type("fg\n")
    eventually("the command to continue", lambda: loop_is("running"))
    termios.tcsetwinsize(term.fd, (40, 120))
    term.type("\x03")
    term.expect("ready:")
    term.run("echo status $? size $(stty size)", "status 130 size 40 120")
    assert loop_is()

    term.start_on_node2(f"until [ -e {WORK}/go ]; do :; done; read word; echo read $word")
    (WORK / "go").touch()
    term.run("this", "read this")

    term.run("stty tostop")
    term.start_on_node2(f"until [ -e {WORK}/write ]; do :; done; echo wrote $((6*7))", " &")
    term.expect("ready:")
    (WORK / "write").touch()
    eventually(
        "the background writer to stop",
        lambda: [row["state"] for row in processes("dash -c until")] == ["stopped"],
    )
    term.run("fg", "wrote 42")
    term.run("stty -tostop")

    term.type("before=$(stty -g); clusterctl top\n")
    term.expect("COMMAND")
    term.type("q")
    term.expect("ready:")
    term.run('[ $? = 0 -a "$(stty -g)" = "$before" ] && echo rest""ored', "restored")

    term.type("nohup sleep 9001 >/dev/null 2>&1 & sleep 9002\n")
    eventually("both commands", lambda: len(processes("sleep 900")) == 2)
    term.hang_up()
    eventually("the hangup", lambda: not processes("sleep 9002"))
    assert processes("sleep 9001"), "the hangup has killed a command under nohup"


def plain_login(reason):
    status, output, errors = login("cat /proc/1/comm; echo $SHELL")
    same((status, output), (0, b"systemd\n/bin/bash\n"))
    assert b"not a cluster job" in errors and reason in errors, errors


def no_daemon():
    """Without the daemon, a login in progress continues, and a new one gets the plain shell."""
    client = subprocess.Popen([*SSH, "cat /proc/1/comm; cat; exit 7"], bufsize=0, **PIPES)
    assert client.stdout
    same(client.stdout.readline(), b"holon-init\n")
    sh("systemctl kill --kill-whom=main -s STOP holond")
    try:
        plain_login(b"did not respond")
    finally:
        sh("systemctl kill --kill-whom=main -s CONT holond")
    sh("systemctl stop holond")
    try:
        plain_login(b"not running")
        same(client.communicate(b"still here", timeout=LIMIT), (b"still here", b""))
        same(client.returncode, 7)
    finally:
        sh("systemctl start holond")


def sessions():
    """The PAM services of the user's logind sessions, apart from that of the user manager."""
    rows = json.loads(sh("loginctl list-sessions --json=short"))
    ids = " ".join(row["session"] for row in rows if row["user"] == "user")
    # A session may end in between.
    services = sh(f"for id in {ids}; do loginctl show-session -P Service $id || true; done")
    return set(services.split()) - {"systemd-user"}


@contextlib.contextmanager
def prompt_cleanup():
    """Makes logind clean up at the last logout, instead of ten seconds later."""
    config = Path("/run/systemd/logind.conf.d/login-test.conf")
    config.parent.mkdir(exist_ok=True)
    config.write_text("[Login]\nUserStopDelaySec=0\n")
    try:
        sh("systemctl restart systemd-logind")
        yield
    finally:
        config.unlink()
        sh("systemctl restart systemd-logind")


def logout():
    """A logout leaves the user's runtime files alone until the user's last job has ended."""
    shared, runtime = Path("/dev/shm/login-test"), Path("/run/user/1000/login-test")

    def check_kept():
        eventually("the logout", lambda: "sshd" not in sessions())
        same((sessions(), shared.exists(), runtime.exists()), ({"holon-session"}, True, True))
        same(sh("loginctl show-user -P Linger user"), "no")
        # A shutdown stops the session only after it has saved the files.
        leader = sh("systemctl show -P MainPID holon-session@1000")
        scope = Path(sh(f"cat /proc/{leader}/cgroup")).name
        link = f"holon-order-{scope}.service"
        eventually(link, lambda: link in sh("systemctl show -P After holond-shutdown"))
        assert scope in sh(f"systemctl is-active {link} && systemctl show -P After {link}").split()

    def end_job():
        sh(f"clusterctl job kill {processes('sleep 9003')[0]['job']}")
        eventually("the cleanup", lambda: not shared.exists() and not runtime.parent.exists())

    eventually("earlier sessions to end", lambda: not runtime.parent.exists())
    with prompt_cleanup():
        # The job starts before the login, which takes place without the daemon.
        sh("clusterctl run -d --uid user --cwd / -- sleep 9003")
        same(sessions(), set())
        sh("systemctl stop holond")
        try:
            same(login(f"touch {shared} {runtime}")[0], 0)
        finally:
            sh("systemctl start holond")
        check_kept()
        end_job()

        # The login starts the job.
        line = f"touch {shared} {runtime}; sleep 9003 </dev/null >/dev/null 2>&1 &"
        same(login(line), (0, b"", b""))
        sh("systemctl restart holond")
        check_kept()
        end_job()


if __name__ == "__main__":
    cases = {case.__name__: case for case in (batch, streams, terminal, no_daemon, logout)}
    with account():
        cases[sys.argv[1]]()
