"""What the comparisons of `clusterctl run` with the plain command share."""
import contextlib
import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

from stage import AS_USER, PATIENCE_S, eventually, sh

DIR = Path("/home/user/plain")
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": "/home/user", "LANG": "C.UTF-8"}


def begin(line: str) -> subprocess.Popen[str]:
    """Starts a line of bash as the user, without a terminal."""
    return subprocess.Popen([*AS_USER.split(), "bash", "-c", line], cwd=DIR, env=ENVIRONMENT,
                            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                            stderr=subprocess.PIPE, text=True, start_new_session=True)


def user(line: str, status: int = 0) -> tuple[str, str]:
    """Runs such a line, and returns its stdout and stderr."""
    process = begin(line)
    output, errors = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == status, f"{line}: {process.returncode}: {output} {errors}"
    return output, errors


def unit(name: str, line: str, *properties: str) -> str:
    """Runs a line of bash in a unit, and returns what the journal has of it."""
    words = " ".join(f"-p {it}" for it in ("User=user", f"WorkingDirectory={DIR}", *properties))
    script = shlex.quote(f"{line}; echo unit-ended $?".replace("$", "$$"))
    sh(f"systemd-run -q --collect --wait --unit {name} {words} bash -c {script}")
    read = f"journalctl -o cat _SYSTEMD_UNIT={name}.service"
    eventually(f"the journal of {name}", lambda: "unit-ended" in sh(read))
    output = sh(read)
    assert "unit-ended 0" in output, output
    return output


def events() -> list[dict]:
    return json.loads(sh("clusterctl events -o json"))["items"]


@contextlib.contextmanager
def directory() -> Iterator[None]:
    sh(f"rm -rf {DIR}; install -d -o user -g user {DIR}")
    yield
    sh(f"rm -r {DIR}")
