"""Drives an interactive shell in a job through a pseudo-terminal."""
import json
import os
import pty
import re
import select
import termios
from pathlib import Path

from stage import AS_USER, PATIENCE_S, eventually, sh

DIR = Path("/home/user/terminals")
BASH = "bash --norc -i"
CTRL_C, CTRL_D, CTRL_Z, ESCAPE = "\x03", "\x04", "\x1a", "\x1b"


def rows(command: str) -> list[dict]:
    found = json.loads(sh("clusterctl ps -o json"))["items"]
    return [row for row in found if row["command"] == command]


def await_state(command: str, *states: str) -> None:
    eventually(f"{command} to be {states}",
               lambda: tuple(row["state"] for row in rows(command)) == states)


def move(command: str, *nodes: str) -> None:
    eventually(f"one {command}", lambda: len(rows(command)) == 1)
    process = rows(command)[0]["id"]
    for node in nodes:
        sh(f"clusterctl migrate {process} --to {node}")


def assert_on(node: str, command: str = BASH) -> None:
    assert {row["node"] for row in rows(command)} == {node}, sh("clusterctl ps; clusterctl events")


class Shell:
    def __init__(self, options: str = "") -> None:
        self.connect(f"run {options} -- {BASH}", DIR)
        self.expect("ready:")

    @classmethod
    def plain(cls, directory: Path) -> "Shell":
        """A shell outside any job."""
        shell = cls.__new__(cls)
        shell.execute(BASH, directory)
        shell.expect("ready:")
        return shell

    def connect(self, words: str, directory: Path) -> None:
        """Runs clusterctl on a new terminal."""
        self.execute(f"clusterctl {words}", directory)

    def execute(self, command: str, directory: Path) -> None:
        self.client, self.fd = pty.fork()
        if self.client == 0:
            os.chdir(directory)
            termios.tcsetwinsize(0, (31, 97))
            line = f"{AS_USER} {command}".split()
            environment = {"TERM": "vt100", "PS1": "ready:", "HOME": str(DIR), "LANG": "C.UTF-8"}
            os.execvpe(line[0], line, {**os.environ, **environment})
        self.unread = b""

    def type(self, text: str) -> None:
        os.write(self.fd, text.encode())

    def expect(self, text: str) -> str:
        """Returns the output before the text."""
        while text.encode() not in self.unread:
            is_ready = select.select([self.fd], [], [], PATIENCE_S)[0]
            assert is_ready, f"no {text!r} in {self.unread!r}\n{sh('clusterctl ps')}"
            self.unread += os.read(self.fd, 65536)
        before, _, self.unread = self.unread.partition(text.encode())
        return before.decode(errors="replace")

    def run(self, keys: str, pattern: str = "") -> str:
        """Types a line or a control character, and returns the match in the output."""
        self.type(keys if len(keys) == 1 else keys + "\n")
        output = self.expect("ready:")
        found = re.search(pattern, output)
        assert found, f"{keys!r}: no {pattern!r} in {output!r}"
        return found[0]

    def start(self, line: str, command: str = "") -> None:
        self.type(line + "\n")
        await_state(command or line, "sleeping")

    def interrupt(self) -> None:
        self.run(CTRL_C)
        self.run("echo status $?", "status 130")

    def end(self) -> None:
        self.type("exit 3\n")
        assert os.waitstatus_to_exitcode(os.waitpid(self.client, 0)[1]) == 3
        os.close(self.fd)
