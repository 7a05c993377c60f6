"""cases.py DIR CASE...: a user in DIR borrows the cluster behind the ssh destination `lab`."""

import atexit
import json
import os
import pty
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import termios
import traceback
from pathlib import Path

TOP = Path(sys.argv[1]) / "borrowed"
VIA = "clusterctl --via user@lab"
PATIENCE_S = 300
RUN_FAILED, NOT_FOUND = 125, 127
PROJECT = {
    "Makefile": "CFLAGS = -g\nmain: main.o part.o\n",
    "main.c": "int puts(const char *); char *part(void); int main(void) { puts(part()); }\n",
    "part.c": 'char *part(void) { return "first " __FILE__; }\n',
}


def sh(line: str, status: int = 0, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    done = subprocess.run(line, shell=True, capture_output=True, input=stdin, check=False)
    is_expected = done.returncode == status
    assert is_expected, f"{line}: {done.returncode}: {done.stdout[-500:]!r} {done.stderr!r}"
    return done


def job(script: str, options: str = "") -> str:
    return f"{VIA} run {options} -- sh -c {shlex.quote(script)}"


def start(script: str, options: str = "") -> subprocess.Popen[bytes]:
    """Returns when the script has printed `ready`."""
    words = shlex.split(job(script, options))
    client = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0)
    assert client.stdout
    assert client.stdout.readline() == b"ready\n"
    return client


def files() -> dict[str, tuple[int, bytes]]:
    paths = (path for path in Path().rglob("*") if path.is_file())
    return {str(path): (path.stat().st_mode, path.read_bytes()) for path in paths}


def network_bytes() -> int:
    counters = Path("/sys/class/net").glob("*/statistics/?x_bytes")
    return sum(int(path.read_text()) for path in counters)


def streams() -> None:
    data = os.urandom(300_000)
    Path("old").write_text("sent")
    script = "cat; mv old new; echo $(id -un) $(uname -n) ${SECRET-unset} >&2; exit 42"
    done = sh(f"SECRET=1 {job(script)}", 42, data)
    assert done.stdout == data, len(done.stdout)
    own, removal = done.stderr.decode().splitlines()
    assert own == "user node1 unset", own
    assert removal.startswith('clusterctl: removed, as in the workspace: "old"; '), removal
    assert list(files()) == ["new"] and Path("new").read_text() == "sent", files()


def build() -> None:
    for name, text in PROJECT.items():
        Path(name).write_text(text)
    size = Path("data").write_bytes(os.urandom(2 << 20))
    output, local = sh("make -j").stdout, files()
    sh("rm main *.o")
    assert sh(f"{VIA} run -- make -j").stdout == output
    assert files() == local, [name for name, _ in files().items() ^ local.items()]
    sh("make -q")

    Path("part.c").write_text(PROJECT["part.c"].replace("first", "later"))
    before = network_bytes()
    output = sh(f"{VIA} run -- make -j").stdout
    traffic = network_bytes() - before
    assert 0 < traffic < size // 4, traffic
    assert b"part.c" in output and b"main.c" not in output, output
    assert sh("./main").stdout == b"later part.c\n"
    sh(f"{VIA} run -- ./missing", NOT_FOUND)


def moved() -> None:
    """On another node too, the job has the client's path and cannot gain privileges."""
    report = "/bin/pwd -P; grep NoNewPrivs /proc/self/status"
    client = start(f"echo ready; read line; ({report}) >$PWD/out", "--name moved")
    number = json.loads(sh(f"{VIA} job show moved -o json").stdout)["job"]
    sh(f"{VIA} migrate {number} --to node2")
    client.communicate(b"\n")
    assert client.returncode == 0, client.returncode
    text = Path("out").read_text()
    assert text == f"{Path.cwd()}\nNoNewPrivs:\t1\n", text


def refusals() -> None:
    script = "ln -s ../.. escape; touch good setid; chmod 4755 setid"
    errors = sh(job(script), RUN_FAILED).stderr
    assert b"escape" in errors and b"setid" in errors, errors
    assert list(Path().iterdir()) == [Path("good")], list(Path().iterdir())


def interrupt() -> None:
    """A terminal sends Ctrl-C to the whole process group, which includes ssh."""
    client = start("trap 'echo saved >result; exit 3' INT; echo ready; read line")
    os.killpg(client.pid, signal.SIGINT)
    assert client.wait() == 3, client.returncode
    assert Path("result").read_text() == "saved\n"


def unread() -> None:
    client = start("echo saved >result; yes ready")
    assert client.stdout
    client.stdout.close()
    assert client.wait() == 128 + signal.SIGPIPE, client.returncode
    assert Path("result").read_text() == "saved\n"


def broken() -> None:
    Path("file").write_text("local")
    before = files()
    client = start("echo remote >file; echo ready; read line")
    sh(f"kill -KILL $(ps -o pid= --ppid {client.pid})")
    assert client.wait() == RUN_FAILED, client.returncode
    assert files() == before, files()
    assert sh(job("cat file")).stdout == b"local"


def terminal() -> None:
    pid, master = pty.fork()
    if pid == 0:
        termios.tcsetwinsize(0, (31, 97))
        os.execvp("clusterctl", shlex.split(job("stty size; read status; exit $status")))
    with os.fdopen(master) as screen:
        line = screen.readline()
        assert "31 97" in line, line
        os.write(master, b"7\n")
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7


def share() -> None:
    """The cases after this one use a single login, through ssh's connection sharing."""
    with (Path.home() / ".ssh/config").open("a") as config:
        config.write("ControlPath ~/.ssh/shared\nControlMaster auto\nControlPersist yes\n")
    sh(f"{VIA} version && test ! -e ~/.ssh/shared")
    sh("ssh -fNM lab >/dev/null 2>&1")
    atexit.register(sh, "cd; ssh -O exit lab")
    interrupt()


def start_waiting(options: str) -> int:
    """Starts a detached job that writes its result on SIGUSR1."""
    script = """$| = 1; $SIG{USR1} = sub { open F, ">result"; print F "done"; print "end"; exit 6 };
                print "ready\n"; sleep while 1"""
    number = int(sh(f"{VIA} run -d {options} -- perl -e {shlex.quote(script)}").stdout)
    with subprocess.Popen(f"{VIA} job logs -f {number}".split(), stdout=subprocess.PIPE) as reader:
        try:
            assert reader.stdout
            assert reader.stdout.readline() == b"ready\n"
        finally:
            reader.terminate()
    return number


def finish(number: int) -> None:
    sh(f"{VIA} job kill --signal USR1 {number}")
    sh(f"{VIA} job wait {number}", 6)


def detached() -> None:
    number = start_waiting("")
    rows = json.loads(sh(f"{VIA} ps -o json").stdout)["items"]
    assert [row["user"] for row in rows if row["job"] == number] == ["user"], rows
    report = sh(f"{VIA} top -n 1").stdout
    assert b"perl" in report, report
    finish(number)
    sh(f"{VIA} job fetch {number}")
    assert Path("result").read_text() == "done"


def restore() -> None:
    sh(f"{VIA} checkpoint {start_waiting('--portable')} --stop --to ../saved")
    number = int(sh(f"{VIA} restore ../saved").stdout)
    finish(number)
    log = sh(f"{VIA} job logs {number}").stdout
    assert log == b"ready\nend", log
    sh(f"{VIA} job fetch {number}")
    assert Path("result").read_text() == "done"


def lingering() -> None:
    """A process that outlives the command writes its result on SIGUSR1."""
    child = "trap 'echo whole >out; exit' USR1; echo half >out; while :; do sleep 1; done"
    script = f"({child}) </dev/null >/dev/null 2>&1 & until test -s out; do sleep 1; done"
    errors = sh(job(script, "--name lingering"), RUN_FAILED).stderr
    assert b"still has processes" in errors, errors
    assert Path("out").read_text() == "half\n"
    number = json.loads(sh(f"{VIA} job show lingering -o json").stdout)["job"]
    sh(f"{VIA} job kill --signal USR1 {number} && {VIA} job wait {number}")
    sh(f"{VIA} job fetch {number}")
    assert Path("out").read_text() == "whole\n"


def withheld() -> None:
    Path("results").write_text("data")
    Path(".holonignore").write_text("*.gz\nbuild/\n")
    sh(job("mkdir build; echo built >build/out"))
    done = sh(job("cat build/out; gzip results"), RUN_FAILED)
    assert done.stdout == b"built\n", done.stdout
    assert sorted(files()) == [".holonignore", "results"], files()


def policy() -> None:
    """The client never sends a request that only a node may make, so this speaks the protocol."""
    request = json.dumps({"request": "job-fetch", "job": 1, "to": "/nonexistent"}).encode()
    open_stream, data = 1, 2
    messages = [(open_stream, b'"api"'), (data, struct.pack("<II", len(request), 0) + request)]
    words = ["ssh", "lab", "clusterctl serve"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdin and server.stdout
        for kind, body in messages:
            server.stdin.write(struct.pack("<BII", kind, 1, len(body)) + body)
        server.stdin.flush()
        assert any(line.startswith(b"holon-serve ") for line in server.stdout)
        reply = b""
        while not reply.endswith(b"}"):
            header = server.stdout.read(9)
            assert len(header) == 9, reply
            kind, _, count = struct.unpack("<BII", header)
            reply += server.stdout.read(count) if kind == data else b""
    assert b"this request works only on a node" in reply, reply


def time_out(*_: object) -> None:
    raise TimeoutError


def main() -> None:
    signal.signal(signal.SIGALRM, time_out)
    failed = []
    for name in sys.argv[2:]:
        (TOP / name).mkdir(parents=True)
        os.chdir(TOP / name)
        signal.alarm(PATIENCE_S)
        try:
            globals()[name]()
        except (AssertionError, KeyError, OSError, ValueError):
            traceback.print_exc()
            failed.append(name)
    shutil.rmtree(TOP)
    assert not failed, failed


main()
