"""control.py: job control in a plain interactive shell acts on a job, and the other way round."""
import os
import sys

from common import DIR, directory
from shell import CTRL_C, CTRL_D, CTRL_Z, Shell, await_state, move, rows
from stage import eventually, sh

RUN = "clusterctl run --"


def await_job(shell: Shell, state: str) -> None:
    """Waits until the shell says this of its current job."""
    eventually(f"the shell to say {state}", lambda: state in shell.run("jobs %%", "(?s).*"))


def stopping(shell: Shell) -> None:
    """Ctrl-Z stops the command wherever it runs, with a terminal of its own or without."""
    for line in (f"{RUN} sleep 9201", f"{RUN} sleep 9201 | cat", f"sh -c '{RUN} sleep 9201; :'",
                 "clusterctl run --on node2 --cwd / -- sleep 9201"):
        shell.start(line, "sleep 9201")
        for node in ("", "node3"):
            move("sleep 9201", *node.split())
            shell.run(CTRL_Z, "Stopped")
            await_state("sleep 9201", "stopped")
            shell.run("bg")
            await_state("sleep 9201", "sleeping")
            shell.run("kill -TSTP %%")
            await_state("sleep 9201", "stopped")
            await_job(shell, "Stopped")
            shell.start("fg", "sleep 9201")
        shell.run(CTRL_C)
        await_state("sleep 9201")


def blocked_output(shell: Shell) -> None:
    """Ctrl-Z gives a prompt even if nothing reads the relayed output, as with a pager."""
    shell.start("clusterctl run --on node2 --cwd / -- yes | sleep 9208", "yes")
    # Once all buffers on the way are full, the report of the stop cannot reach the client either.
    states: list[str] = []

    def stays_asleep() -> bool:
        states.append(rows("yes")[0]["state"])
        return states[-5:] == ["sleeping"] * 5

    eventually("the output to be blocked", stays_asleep)
    shell.run(CTRL_Z, "Stopped")
    await_state("yes", "stopped")
    shell.start("fg", "yes")
    shell.run(CTRL_C)
    await_state("yes")


def background(shell: Shell) -> None:
    """A job in the background runs until it reads, and never takes the shell's input."""
    shell.run(f"{RUN} sleep 9202 &")
    await_state("sleep 9202", "sleeping")
    shell.run("jobs %%", "Running")
    shell.run("kill %%; wait %%; echo status $?", "status 143")
    for output in ("", ">reversed"):
        shell.run(f"{RUN} rev {output} & wait %%; echo status $?", "status 149")
        shell.start("fg", "rev")
        shell.type("stressed\n")
        shell.run(CTRL_D, "" if output else "desserts")
    assert (DIR / "reversed").read_text() == "desserts\n"


def from_the_job(shell: Shell) -> None:
    """The shell learns when the command stops, continues or ends for another reason."""
    shell.run(f"{RUN} sh -c 'kill -TSTP $$; echo went $((1 + 1))'", "Stopped")
    shell.run("fg", "went 2")
    shell.run(f"{RUN} sleep 9203 &")
    await_state("sleep 9203", "sleeping")
    job = rows("sleep 9203")[0]["job"]
    for signal, state in (("STOP", "Stopped"), ("CONT", "Running"), ("STOP", "Stopped")):
        sh(f"clusterctl job kill -s {signal} {job}")
        await_job(shell, state)
    sh(f"clusterctl job kill -s KILL {job}")
    eventually("the client to exit", lambda: not sh("pgrep -fx 'clusterctl run .*9203' || :"))
    shell.run("jobs")


def interrupt(shell: Shell) -> None:
    """Ctrl-C ends a loop, and not only its present command."""
    for output in ("", ">/dev/null"):
        shell.start(f"bash -c 'for i in 1 2; do {RUN} sleep 9204 {output}; done'", "sleep 9204")
        shell.interrupt()


def nested_shell(shell: Shell) -> None:
    """A shell in the job controls its own jobs, also away from home."""
    shell.run(f"{RUN} dash -i")
    for node in ("", "node2"):
        move("dash -i", *node.split())
        shell.start("sleep 9205")
        shell.run(CTRL_Z, "Stopped")
        shell.start("fg", "sleep 9205")
        shell.interrupt()
    shell.run("exit 4")
    shell.run("echo status $?", "status 4")


def hangup(_: Shell) -> None:
    """Closing the terminal ends the job in the foreground, but not the one under nohup."""
    shell = Shell.plain(DIR)
    shell.run(f"nohup {RUN} sh -c 'sleep 9206; echo done' &")
    await_state("sleep 9206", "sleeping")
    shell.run(f"{RUN} dash -i")
    shell.start("sleep 9207")
    os.close(shell.fd)
    os.waitpid(shell.client, 0)
    await_state("sleep 9207")
    sh("pkill -fx 'sleep 9206'")
    eventually("the job to go on", lambda: "done" in (DIR / "nohup.out").read_text())


if __name__ == "__main__":
    with directory():
        outer = Shell.plain(DIR)
        for case in (stopping, blocked_output, background, from_the_job, interrupt, nested_shell,
                     hangup):
            print(case.__name__, file=sys.stderr, flush=True)
            case(outer)
        outer.end()
