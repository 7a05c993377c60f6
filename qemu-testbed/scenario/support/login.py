"""Logs the ordinary user in to this node's sshd, with Holon's login shell.

Runs as root on node1. The arguments name the cases.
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


def sh(line, limit=LIMIT):
    return subprocess.check_output(line, shell=True, text=True, timeout=limit).strip()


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


def allow_logins():
    sh(
        f"ssh-keygen -q -t ed25519 -N '' -f {KEY} && install -d -o user {WORK} ~user/.ssh"
        f" && install -o user -m 600 {KEY}.pub ~user/.ssh/authorized_keys"
        f" && usermod -p '*' -s {SHELL} user"
    )


@contextlib.contextmanager
def account():
    """Lets the user log in with a new key."""
    assert SHELL in Path("/etc/shells").read_text().split(), f"{SHELL} is not in /etc/shells"
    password = shlex.quote(sh("getent shadow user").split(":")[1])
    try:
        allow_logins()
        yield
    finally:
        sh(f"usermod -p {password} -s /bin/bash user; rm -rf {KEY} {KEY}.pub {WORK} ~user/.ssh")
        for job in login_jobs():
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
    line = f"cd {WORK} && seq 4 | xargs -P $(nproc) -n 1 dash -c '{task}' | sort"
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


def begin(line):
    """Starts a login, and returns its client."""
    return subprocess.Popen([*SSH, line], text=True, **PIPES)


def next_line(client):
    assert select.select([client.stdout], [], [], LIMIT)[0], f"no output from {client.args[-1]}"
    return client.stdout.readline().strip()


def output_of(line):
    status, output, errors = login(line)
    assert (status, errors) == (0, b""), f"{line}: {status}, {output!r}, {errors!r}"
    return output.decode().split()


def login_jobs():
    jobs = json.loads(sh("clusterctl job list -o json"))["items"]
    return [job for job in jobs if "--supervise-login" in job["command"]]


@contextlib.contextmanager
def changed(line, undo):
    sh(line)
    try:
        yield
    finally:
        sh(undo)


def one_job():
    """Logins share their PIDs and IPC objects, and nothing that belongs to a process."""
    limits = "/usr/sbin/sysctl -n kernel.msgmax fs.mqueue.msg_max"
    change = "sysctl kernel.msgmax={} fs.mqueue.msg_max={}"
    with changed(change.format(4321, 77), change.format(*sh(limits).split())):
        line = f"echo $(readlink /proc/self/ns/pid; {limits}); cat"
        clients = [begin(line), begin(line)]
        first, second = map(next_line, clients)
    same(first, second)
    same(first.split()[1:], ["4321", "77"])

    own = "cat /proc/self/sessionid; echo; echo $SSH_CLIENT | cut -d' ' -f2; ulimit -Hn; id -G"
    conf = "/etc/security/limits.d/login-test.conf"
    with changed(
        f"gpasswd -a user games; echo 'user - nofile 777' >{conf}",
        f"gpasswd -d user games; rm {conf}",
    ):
        task = f"nohup sleep 9004 >/dev/null 2>&1 & echo $! >{WORK}/pid"
        before = output_of(f"{task}; perl -e 'msgget 0x1234, 01600'; {own}")
    games = sh("getent group games").split(":")[2]
    assert before[2] == "777" and games in before[3:], before
    for client in clients:
        same((client.communicate(timeout=LIMIT), client.returncode), (("", ""), 0))

    with changed("clusterctl cordon node1", "clusterctl uncordon node1"):
        plain_login(b"clusterctl job exec")
    sh("systemctl restart holond")
    same([job["state"] for job in login_jobs()], ["running"])
    name, *after = output_of(
        f"set -e; read pid <{WORK}/pid; ps -o comm= $pid; kill $pid; ipcrm -Q 0x1234; {own}"
    )
    same(name, "sleep")
    assert all(before[i] != after[i] for i in range(3)) and games not in after[3:], (before, after)
    eventually("the job to end with its last process", lambda: not login_jobs())


ORPHAN = r"""
$| = 1; $SIG{PIPE} = "IGNORE"; $parent = getppid; print "ready\n";
select undef, undef, undef, 0.2 while getppid == $parent;
select undef, undef, undef, 0.2 while syswrite STDOUT, "x";
symlink getppid . " $!", $ARGV[0]; sleep;
"""


def disconnect():
    """Without a terminal, a lost connection changes the parent and breaks the pipes. It sends no
    signal, but those for the logind session still arrive."""
    (WORK / "orphan").write_text(ORPHAN)
    for node in ("node1", "node2"):
        client = begin(f"cd {WORK}; echo $XDG_SESSION_ID >session; exec perl orphan {node}")
        same(next_line(client), "ready")
        if node != "node1":
            sh(f"clusterctl migrate {processes('perl orphan')[0]['id']} --to {node}")
        client.kill()
        client.wait()
        eventually(f"the command to notice on {node}", (WORK / node).is_symlink)
        same(os.readlink(WORK / node), "1 Broken pipe")
        assert processes("perl orphan"), "the command has not survived"
        sh(f"loginctl kill-session $(cat {WORK}/session)")
        eventually("the end of the session", lambda: not processes("perl orphan"))


def multiplexers():
    """The next login attaches to the sessions of screen and tmux."""
    directories = f"export SCREENDIR={WORK}/screen TMUX_TMPDIR={WORK}"
    script = WORK / "window"
    script.write_text('echo "$1-asks"; read word; echo "$1-got-$word"; read word')
    output_of(f"{directories}; screen -dm sh {script} screen; tmux new -d sh {script} tmux")
    eventually("both windows", lambda: len(processes(f"sh {script}")) == 2)
    term = Terminal()
    term.run(directories)
    for name, attach in (("screen", "-r"), ("tmux", "attach")):
        term.type(f"{name} {attach}\n")
        term.expect(f"{name}-asks")
        term.type("this\r")
        term.expect(f"{name}-got-this")
        term.run("")
    term.hang_up()


def cpu_counts():
    """Tools count the cluster in a job, on another node and in a login, unless told otherwise."""
    node = int(sh("nproc"))
    cluster = node * min(4, len(json.loads(sh("clusterctl node list -o json"))["items"]))
    run = f"cd {WORK} && runuser -u user -- clusterctl run"
    eventually("all nodes to be counted", lambda: sh(f"{run} nproc") == str(cluster))
    same(sh(f"{run} bash /var/tmp/cpu-counts.sh {cluster} {node}", 5 * LIMIT), "")

    term = Terminal()
    show = "echo counts $(nproc) ${PYTHON_CPU_COUNT-none}."
    term.start_on_node2(f"read word; {show}")
    term.run("", f"counts {cluster} {cluster}.")
    for nested, expected in (
        ("clusterctl run --node-cpus", f"{node} none"),
        ("clusterctl run --cpus 1", f"{node} none"),
        ("PYTHON_CPU_COUNT=11 clusterctl run --on node2 --cwd /", f"{cluster} 11"),
        ("unset HOLON_NPROC $HOLON_NPROC_VARS;", f"{node} none"),
    ):
        term.run(f"{nested} sh -c '{show}' </dev/null", f"counts {expected}.")
    term.hang_up()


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
    with account():
        for case in sys.argv[1:]:
            globals()[case]()
