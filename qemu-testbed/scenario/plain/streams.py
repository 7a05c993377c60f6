"""streams.py CASE...: a job gets its input and descriptors, also under systemd and cron."""
import os
import sys
from pathlib import Path

from common import DIR, begin, directory, events, unit, user
from stage import eventually, sh

RUN = "clusterctl run"
ELSEWHERE = f"{RUN} --on node2 --cwd /"
SUM = "awk '{ sum += $1 } END { print sum + 0 }'"


def same_as_plain(line: str, prefix: str = RUN) -> None:
    """The line has `@` where the job begins."""
    plain, job = user(line.replace("@", "")), user(line.replace("@", f"{prefix} -- "))
    assert plain[0], line
    assert plain == job, f"{line}: {job} instead of {plain}"


def detached(line: str) -> tuple[str, str]:
    """The log of the job that a line starts, and the warnings."""
    job, warnings = user(line)
    return sh(f"clusterctl job wait {job.strip()} && clusterctl job logs {job.strip()}"), warnings


def descriptors() -> None:
    same_as_plain("@paste <(seq 2) <(seq 3 4)")
    same_as_plain("@bash -c 'echo a >&3; cat <&70' 3>three 70<<<b; cat three")
    user("echo 'echo no interpreter $1' >script; printf 'MZ\\0' >binary; chmod +x script binary")
    same_as_plain("@./script one")
    user(f"{RUN} -- ./binary", 126)
    for options in ("-d", "--on node2 --cwd /"):
        assert "descriptor 5" in user(f"{RUN} {options} -- true 5</dev/null")[1], options
    assert "descriptor 5" in user(f"{RUN} --restart exec -- true 5<script")[1], "a restart"
    assert "5<&-" in user(f"{RUN} -- true 5<>/dev/udp/127.0.0.1/9")[1], "a socket"
    assert "CPU affinity" in user(f"taskset 1 {RUN} -- true")[1], "no warning under taskset"
    user("echo 'TITLE=shop  # checked' >variables")
    output, warnings = user(f"{RUN} --env-file variables -- printenv TITLE")
    assert output == "shop  # checked\n" and "variables, line 1" in warnings, warnings


def relayed_input() -> None:
    user("seq 3 >list")
    loop = "while read x; do @echo $x; done"
    same_as_plain(f"{loop} <list", ELSEWHERE)
    same_as_plain(f"cat list | {loop}", ELSEWHERE)
    same_as_plain("seq 50000 | { @dd bs=1000 count=100 iflag=fullblock status=none | cksum; "
                  "cksum; }", ELSEWHERE)
    user(f"{ELSEWHERE} -- cat </proc/uptime")
    assert "bytes of input" in user(f"{RUN} -t -- sleep 2 <list")[1]


def detached_input() -> None:
    user("seq 4 >deck; seq 4 >/tmp/hidden-deck")
    assert detached(f"{RUN} --checkpoint-every 5m -- {SUM} <deck")[0] == "10\n"
    assert detached(f"{RUN} -d -- {SUM} </dev/null") == ("0\n", "")
    for line in (f"{RUN} --portable -- {SUM} </tmp/hidden-deck", f"{RUN} -d -- {SUM} <<<5",
                 f"(sleep 9999 & echo $! >writer) | {RUN} -d -- {SUM}; kill $(cat writer)",
                 f"{{ read x; {RUN} -d -- {SUM}; read x; [ $x = 2 ]; }} <deck"):
        log, warnings = detached(line)
        assert log == "0\n" and "does not get your standard input" in warnings, (line, warnings)
    assert "cannot repeat" in user(f"echo 1 | {RUN} --restart exec -- true")[1]
    user("rm /tmp/hidden-deck")


def signals() -> None:
    """A job under nohup survives a hangup, and any other signal reaches it."""
    script = "trap 'echo alarm' ALRM; trap 'exit 7' RTMIN; echo ready; while :; do sleep 0.2; done"
    client = begin(f"exec nohup {RUN} -- bash -c \"{script}\"")
    assert client.stdout
    assert client.stdout.readline() == "ready\n"
    sh(f"kill -HUP {client.pid}; kill -ALRM {client.pid}")
    assert client.stdout.readline() == "alarm\n"
    sh(f"kill -34 {client.pid}")
    assert client.wait() == 7
    user(f"{RUN} -- sh -c 'kill -34 $$'", 128 + 34)


def keyrings() -> None:
    """What one job puts into its session keyring, the job of another user does not find."""
    code = "import ctypes; call = ctypes.CDLL(None).syscall; print({} > 0)"
    add = code.format('call(248, b\\"user\\", b\\"secret\\", b\\"x\\", 1, -3)')
    search = code.format('call(250, 10, -3, b\\"user\\", b\\"secret\\", 0)')
    assert user(f'{RUN} -- python3 -S -c "{add}"')[0] == "True\n"
    assert sh(f'{RUN} --cwd / --uid nobody -- python3 -S -c "{search}"') == "False\n"


def root_directory() -> None:
    """A job would not have the files of a caller under chroot."""
    top, parts = DIR / "root", ("", "proc", "run")
    top.mkdir()
    for part in parts:
        sh(f"mount --bind --make-private /{part} {top}/{part}")
    said = sh(f"chroot {top} {RUN} -- true 2>&1; echo status $?")
    sh(f"umount -R {top}")
    assert "separate root directory" in said and "status 125" in said, said


def prepare_build() -> str:
    """Returns a build whose compilers wait for each other, so that some have to be placed."""
    user("cp /bin/dash cc1; rm -f began.*; printf '%s\\n' 'all: 1 2 3 4' '1 2 3 4:' "
         "'\t@./cc1 -c \":>began.$@; until [ -e began.1 -a -e began.2 -a -e began.3 -a -e began.4 "
         "]; do sleep 0.3; done; echo built $@\"' >Makefile")
    return f"flock lock {RUN} -- make -j4"


def placements() -> int:
    return sum(it["type"] == "placed" for it in events())


def assert_built(output: str, placed_before: int) -> None:
    assert all(f"built {it}" in output for it in range(1, 5)), output
    assert placements() > placed_before, events()[-10:]


def systemd() -> None:
    before = placements()
    assert_built(unit(f"nightly-{os.urandom(4).hex()}", prepare_build()), before)
    # A process that outlives the command keeps its output.
    late = "(until [ -e go ]; do sleep 0.2; done; echo late && :>gone) &"
    line = f"{RUN} -- sh -c '{late}'; :>go; until [ -e gone ]; do sleep 0.2; done; sleep 2"
    assert "late" in unit(f"forking-{os.urandom(4).hex()}", line)


def cron() -> None:
    """cron passes the output to sendmail, which is replaced here."""
    before, table, mailer = placements(), Path("/etc/cron.d/plain"), Path("/usr/sbin/sendmail")
    assert not mailer.exists()
    mailer.write_text(f"#!/bin/sh\ncat >{DIR}/part && mv {DIR}/part {DIR}/mail\n")
    mailer.chmod(0o755)
    table.write_text(f"@reboot user cd {DIR} && {prepare_build()}\n")
    sh("rm -f /run/crond.reboot; mkdir -p /var/spool/cron/crontabs; "
       "systemd-run -q --collect --unit plain-cron /usr/sbin/cron -f")
    try:
        eventually("cron's mail", (DIR / "mail").exists)
    finally:
        sh(f"systemctl stop plain-cron; rm {table} {mailer}")
    assert_built((DIR / "mail").read_text(), before)


CASES = {it.__name__: it for it in (descriptors, relayed_input, detached_input, signals, keyrings,
                                    root_directory, systemd, cron)}
if __name__ == "__main__":
    failures = []
    with directory():
        for word in sys.argv[1:] or CASES:
            try:
                CASES[word]()
            except AssertionError as error:
                failures.append(f"{word}: {error!r}")
    assert not failures, "\n".join(failures)
