"""Every difference that the probe may find between a job and the plain command.

The keys are the rows of the table in docs/reference/inheritance.md. Each has the patterns of the
probe's fields that may differ, by the condition under which they may: an option of `run`, the way
in which it was started, `moved` or `always`. Several words must all hold.

As a program, it compares the keys with the page whose path is its argument.
"""
import fnmatch
import re
import sys
from pathlib import Path

STREAMS = "fd.[012].*"
DIFFERENCES: dict[str, dict[str, str]] = {
    "Environment": {
        "always": "env._ env.HOLON_* env.PATH env.PYTHON_CPU_COUNT env.PARALLEL_LSCPU "
                  "env.PYTEST_XDIST_AUTO_NUM_WORKERS",
        "--env": "env.ADDED", "--env-file": "env.ADDED", "--uid": "env.HOME env.USER env.LOGNAME "
        "env.SHELL", "--via": "env.*"},
    "OOM score": {"--queue": "/proc/self/oom_score_adj"},
    "Working directory": {"--cwd": "/proc/self/cwd"},
    "Files": {"portable": "path.*", "--on": "path./tmp/*"},
    "User, groups and login UID": {"--via": "/proc/self/loginuid"},
    "Resource limits": {"--via": "limit-*"},
    "Confinement": {"portable": "NoNewPrivs:", "--via": "NoNewPrivs:",
                    "--may-leave": "Seccomp: Seccomp_filters:"},
    "Standard input": {"-d": "fd.0.* input", "--on": "fd.0.*", "--via": "fd.0.*", "-t": "input"},
    "Standard output and error": {"-d": "fd.[12].*", "--on": "fd.[12].*", "--via": "fd.[12].*",
                                  "unit": "fd.[12].*"},
    "Other descriptors": {"-d": "fd.[3-9].*", "--on": "fd.[3-9].*", "--via": "fd.[3-9].*",
                          "--uid": "fd.[3-9].*"},
    "Terminal": {"-t": f"{STREAMS} has-terminal in-foreground",
                 "-d shell": "has-terminal in-foreground",
                 "shell-pipeline": "has-terminal in-foreground"},
    "Process group and session": {"always": "leads-group leads-session"},
    "PID and parent": {"always": "Pid: NSpid: parent"},
    "Namespaces": {"always": "/proc/self/ns/ipc /proc/self/ns/mnt /proc/self/ns/pid* "
                             "/proc/self/ns/uts",
                   "moved": "/proc/self/ns/*", "--on": "host", "--addr": "/proc/self/ns/net",
                   "--may-leave": "/proc/self/ns/net host"},
    "Cgroup": {"always": "/proc/self/cgroup"},
    "Session keyring, audit session": {"always": "keyring /proc/self/sessionid"},
    "CPU affinity, NUMA policy, real-time priority": {},
    "Capabilities, securebits": {},
    "Time slice and other tuning": {"odd": "slice"},
    "What a fork does not pass on": {"odd": "scheduling-flags parent-death subreaper"},
}
# These differ between any two starts of the plain command. `environ` is also reported by entries.
VARYING = ("SigQ: /proc/self/auxv /proc/self/environ env.INVOCATION_ID env.JOURNAL_STREAM "
           "env.SYSTEMD_EXEC_PID env.MEMORY_PRESSURE_WATCH env.SSH_C* env.XDG_SESSION_ID")


def matches(field: str, patterns: str) -> bool:
    return any(fnmatch.fnmatchcase(field, it) for it in patterns.split())


def explain(field: str, conditions: set[str]) -> str | None:
    """The row that permits a difference in this field."""
    for row, cases in DIFFERENCES.items():
        for words, patterns in cases.items():
            if set(words.split()) <= conditions | {"always"} and matches(field, patterns):
                return row
    return None


def check_reference(text: str) -> None:
    """Fails unless the list has exactly the rows that say more than "Inherited."."""
    table = text.split("| state | in a job |\n|---|---|\n")[1].split("\n\n")[0]
    rows = dict(re.findall(r"^\| (.+?) \| (.+) \|$", table, re.MULTILINE))
    differing = {state for state, result in rows.items() if result != "Inherited."}
    assert differing == set(DIFFERENCES), differing ^ set(DIFFERENCES)


if __name__ == "__main__":
    check_reference(Path(sys.argv[1]).read_text())
