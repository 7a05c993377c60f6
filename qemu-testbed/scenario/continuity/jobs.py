"""Jobs that print a line after each step, and take the next one when they get SIGWINCH."""
import contextlib
import json
import os
from pathlib import Path

from stage import AS_USER, PATIENCE_S, eventually, sh

HERE = Path(__file__).resolve().parent
CTL = f"{AS_USER} env HOME=/home/user PATH=/home/user/.local/bin:/usr/bin clusterctl"
started: list[str] = []


class Job:
    def __init__(self, directory: Path, words: str) -> None:
        self.number = sh(f"cd {directory} && {CTL} {words}").strip()
        started.append(self.number)
        self.expect("ready")

    def show(self) -> dict:
        return json.loads(sh(f"clusterctl job show {self.number} -o json"))

    def log(self) -> str:
        return sh(f"clusterctl job logs {self.number}")

    def expect(self, text: str) -> None:
        def has_said() -> bool:
            log = self.log()
            assert "Traceback" not in log, log
            return text in log
        eventually(f"job {self.number} prints {text}", has_said)

    def step(self, text: str) -> None:
        sh(f"clusterctl job kill {self.number} --signal WINCH")
        self.expect(text)

    def move_on(self) -> None:
        node = "node3" if self.show()["home"] == "node2" else "node2"
        print(sh(f"{CTL} job move {self.number} --to {node}"), end="", flush=True)

    def wait(self) -> str:
        sh(f"clusterctl job wait {self.number} --timeout {PATIENCE_S}s")
        return self.log()


def run(directory: Path, script: str, options: str = "") -> Job:
    # A portable job cannot see the script, and a drain would carry files named in an argument.
    name, _, arguments = script.partition(" ")
    os.environ["PROGRAM"] = (HERE / name).read_bytes().hex()
    command = """python3 -uISc 'import os; exec(bytes.fromhex(os.getenv("PROGRAM")))'"""
    return Job(directory, f"run -d --on node1 {options} -- {command} {arguments}")


@contextlib.contextmanager
def drained():
    try:
        print(sh("clusterctl drain node1 --carry"), flush=True)
        yield
    finally:
        sh("clusterctl uncordon node1")


def play(cases, leftovers: str) -> None:
    for case in cases:
        try:
            case()
            print(f"{case.__name__}: ok", flush=True)
        except BaseException:
            print(sh("clusterctl ps; clusterctl events | tail"))
            print(sh("".join(f"clusterctl job logs {number}; " for number in started) + ":"))
            raise
        finally:
            while started:
                number = started.pop()
                sh(f"clusterctl job kill {number} --signal KILL 2>&1; :")
                # A write-back into a removed directory fails, and its node then keeps the results.
                sh(f"clusterctl job wait {number} --timeout {PATIENCE_S}s 2>&1; :")
            sh(f"rm -rf {leftovers}")
