"""compare.py: a probe reports the same in a job as without one, but for the listed differences.

Runs as root on node1.
"""
import os
import re
import shlex
import sys
import time
from collections.abc import Callable

import login
from common import DIR, begin, directory, unit, user
from differences import DIFFERENCES, VARYING, explain, matches
from shell import CTRL_Z, Shell, await_state
from stage import AS_USER, eventually, sh

ABOUT = "/usr/lib/holon-testbed/about"
Report = dict[str, str]
FILES = "<deck 5<deck"
CALLER = "prlimit --nofile=500 nice nohup"

# A value for each option of `run`. Those that share an entry are tried together. A unit test in
# same.rs fails if one is missing.
OPTIONS = [
    "--env ADDED=1 --env-file variables --cwd /usr --memory 200M --cpus 1 --name probe",
    "--balance --node-cpus --trace trace.json --trace-interval 1s --restart exec --accept-loss",
    "--no-balance --all-cpu-features --on node2 --cwd /usr",
    "--on node2 --cwd /usr --detach",
    "--tty",
    "--tty --detach",
    "--addr 10.77.0.77/24 --reset-connections",
    "--portable --carry /home/user/.ssh",
    "--checkpoint-every 5m --hold-output --tandem",
    "--may-leave",
    "--queue",
    "--via user@127.0.0.1",
    "--uid user",
]
IMPLIED = {"--detach": "-d", "--queue": "-d", "--tty": "-t", "--portable": "-d portable",
           "--checkpoint-every": "-d portable", "--may-leave": "-d portable"}

problems: list[str] = []
explained: set[str] = set()


def parse(text: str, number: int = 0) -> Report:
    lines = re.findall(rf"^{number} (\S+)[ \t]*(.*?)[ \r]*$", text, re.MULTILINE)
    assert ("end", "") in lines, f"no report {number} in {text!r}"
    report = dict(lines)
    # Whether the two signals of the C library are ignored depends on how a parent was spawned.
    report["SigIgn:"] = f"{int(report['SigIgn:'], 16) & ~(3 << 31):x}"
    return report


def compare(plain: Report, job: Report, words: str) -> None:
    conditions = set(words.split())
    conditions.update(*(IMPLIED.get(it, "").split() for it in words.split()))
    for field in sorted(plain.keys() | job.keys()):
        if plain.get(field) == job.get(field) or matches(field, VARYING):
            continue
        if row := explain(field, conditions):
            explained.add(row)
        else:
            problems.append(f"{words}: {field} is {job.get(field)}, not {plain.get(field)}")


def log_of(output: str) -> str:
    """Waits for the detached job whose number is in the output, and returns its log."""
    job = re.findall(r"^(\d+)\r*$", output, re.MULTILINE)[0]
    return sh(f"clusterctl job wait {job} && clusterctl job logs {job}")


def in_shell(shell: Shell, line: str) -> str:
    shell.type(f"{line}\n")
    return shell.expect("ready:").replace("\x1b[?2004l\r", "")


def starters(shell: Shell) -> dict[str, Callable[[str], str]]:
    """The ways to start a command, each of which returns its output."""
    def ssh(command: str) -> str:
        return sh(shlex.join([*login.SSH, f"cd {DIR}; {command}"]) + " </dev/null")

    properties = ("Nice=5", "IOSchedulingClass=idle", "CPUSchedulingPolicy=idle",
                  "OOMScoreAdjust=-100", "TimerSlackNSec=77777", "UMask=0027")
    return {
        "shell": lambda it: in_shell(shell, it),
        "shell-pipeline": lambda it: in_shell(shell, f"{it} | cat"),
        "pipeline": lambda it: user(f"echo data | {it} 4<deck 7>>more | cat")[0],
        "nohup": lambda it: user(f"nohup {it} <deck & wait $!")[0],
        "nice": lambda it: user(f"nice -n 19 ionice -n 7 chrt -b 0 {it}")[0],
        "odd": lambda it: user(f"{ABOUT} odd {it}")[0],
        "ssh": ssh,
        "unit": lambda it: unit(f"probe-{os.urandom(4).hex()}", it, *properties),
    }


def by_starter() -> None:
    shell = Shell.plain(DIR)
    shell.run("export -n PS1; HOME=/home/user; stty iutf8 -ixon erase ^H")
    probe = f"{ABOUT} around 1"
    for name, start in starters(shell).items():
        plain = parse(start(probe))
        compare(plain, parse(start(f"clusterctl run -- {probe}")), name)
        if name != "shell-pipeline":
            compare(plain, parse(log_of(start(f"clusterctl run -d -- {probe}"))), f"{name} -d")
    # This needs the ssh account, so it is not in control.py.
    shell.start("clusterctl --via user@127.0.0.1 run -- sleep 9209 >/dev/null", "sleep 9209")
    shell.run(CTRL_Z, "Stopped")
    await_state("sleep 9209", "stopped")
    shell.start("fg", "sleep 9209")
    shell.interrupt()
    shell.end()


def by_option() -> None:
    probe = f"{ABOUT} around 1"
    plain = parse(user(f"{CALLER} {probe} {FILES}")[0])
    for options in OPTIONS:
        line = f"{CALLER} clusterctl run {options} -- {probe} {FILES}"
        if "--uid" in options:
            reference = sh(f"cd {DIR}; {CALLER} {AS_USER} {probe} {FILES}")
            compare(parse(reference), parse(sh(f"cd {DIR}; {line}")), options)
            continue
        output = user(line)[0]
        is_detached = any("-d" in IMPLIED.get(it, "") for it in options.split())
        report = parse(log_of(output) if is_detached else output)
        compare(plain, report, options)
        if "--on" not in options and "--tty" not in options:
            assert report["input"] == "cards", f"{options}: {report['input']!r}"


def moved() -> None:
    probe = f"{ABOUT} around 2"
    plain = parse(user(f"{ABOUT} odd {ABOUT} around 1 {FILES}")[0])
    plain["/proc/self/cmdline"] = "\0".join([*probe.split(), ""]).encode().hex()
    for options, move in (("", "migrate"), ("-d", "migrate"), ("--portable", "job move")):
        client = begin(f"{ABOUT} odd clusterctl run --name moved {options} -- {probe} {FILES}")
        assert client.stdout
        output = client.stdout.readline()
        if options:
            eventually("the first report", lambda: "0 end" in sh("clusterctl job logs moved"))
        else:
            while not output.endswith("0 end\n"):
                line = client.stdout.readline()
                assert line, output
                output += line
        sh(f"clusterctl {move} moved --to node2 && clusterctl job kill -s URG moved")
        output += client.stdout.read()
        assert client.wait() == 0
        output = log_of(output) if options else output
        compare(plain, parse(output), f"odd {options}")
        compare(plain, parse(output, 1), f"odd moved {options}")


def main() -> None:
    with directory(), login.account():
        sh("usermod -s /bin/bash user")
        sh(f"install -o user -m 600 {login.KEY} ~user/.ssh/id_ed25519")
        user("echo cards >deck; echo ADDED=2 >variables; : >/tmp/about; "
             "printf 'StrictHostKeyChecking no\\nKexAlgorithms curve25519-sha256\\n' "
             ">~/.ssh/config; chmod 600 ~/.ssh/config")
        for part in (by_starter, by_option, moved):
            began = time.monotonic()
            try:
                part()
            except AssertionError as error:
                problems.append(f"{part.__name__}: {error}")
                # What the part has left behind may also fail the cleanup, which would hide this.
                print(problems[-1], file=sys.stderr)
            print(f"{part.__name__}: {time.monotonic() - began:.0f} s", file=sys.stderr)
        sh("rm -rf /tmp/about ~user/.local/state/holon")
    stale = {row for row, cases in DIFFERENCES.items() if cases} - explained
    assert not problems, "\n".join(["", *problems])
    assert not stale, f"these never differed: {stale}"


if __name__ == "__main__":
    main()
