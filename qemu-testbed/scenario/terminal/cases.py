"""cases.py CASE...: an interactive shell and its jobs move while somebody types."""
import sys
import termios
from pathlib import Path

from shell import BASH, CTRL_C, CTRL_D, CTRL_Z, DIR, ESCAPE, Shell, assert_on, await_state, move
from stage import ROUTE, eventually, sh

WAITING = Path("/var/tmp/servers-waiting")


def jobs() -> None:
    """The shell moves with a background job, a stopped one and one in the foreground."""
    shell = Shell()
    name = shell.run("tty", r"/dev/pts/\d+")
    shell.run("sleep 9101 &")
    shell.start("echo | sleep 9102", "sleep 9102")
    shell.run(CTRL_Z, "Stopped")
    for node in ("node2", "node3", "node1", "node2"):
        shell.start("sleep 9103")
        move(BASH, node)
        shell.interrupt()
        shell.run("jobs", r"Running +sleep 9101 &\s+.*Stopped +echo \| sleep 9102")
        shell.run("tty", name)
        await_state("sleep 9102", "stopped")
        shell.start("fg %2", "sleep 9102")
        shell.run(CTRL_Z, "Stopped")
        assert_on(node)
    shell.run("bg %2; kill %1 %2; wait %2; echo status $?; wait", "status 143")
    shell.end()


def background() -> None:
    """The terminal stops background jobs, and signals only the foreground job."""
    shell = Shell()
    move(BASH, "node2")
    shell.run("rev & wait %1; echo status $?", "status 149")
    shell.start("fg", "rev")
    shell.type("stressed\n")
    shell.expect("desserts")
    shell.run(CTRL_D)
    shell.run("(trap '' TTIN; cat) & wait %1", "Input/output error")
    shell.run("mkfifo go done; ( (: <go; cat <&2; : >done) & ); : >go; : <done",
              "Input/output error")
    shell.run("stty tostop & wait %1; echo status $?", "status 150")
    # bash restores the settings after `fg`.
    shell.run("fg; stty tostop")
    shell.run("expr 6 '*' 707 & wait %1; echo status $?", "status 150")
    shell.run("fg; stty -tostop", "4242")
    shell.start("dash -c 'trap \"stty size\" WINCH; sleep 9104 & wait; kill $!'", "sleep 9104")
    termios.tcsetwinsize(shell.fd, (40, 120))
    assert "40 120" in shell.expect("ready:")
    shell.start("dash -i")
    shell.expect("ready:")
    shell.start("sleep 9105")
    shell.interrupt()
    shell.run("exit")
    assert_on("node2")
    shell.end()


def scattered() -> None:
    """A part of a pipeline runs on another node than the rest, with the shell at home or not."""
    shell = Shell()
    for node in ("node1", "node2"):
        move(BASH, *{node} - {"node1"})
        shell.start("cat -u | sed -u s/stressed/desserts/", "cat -u")
        move("cat -u", "node3")
        shell.run(CTRL_Z, "Stopped")
        shell.run("bg; wait %1; echo status $?", "status 149")
        shell.start("fg", "cat -u")
        shell.type("stressed\n")
        shell.expect("desserts")
        assert_on("node3", "cat -u")
        shell.interrupt()
    shell.end()


def hangup() -> None:
    """The death of the session's leader hangs up the foreground job of a nested, moved shell."""
    shell = Shell()
    shell.run("tmux new -d 'PS1=ready: exec dash -is'")
    shell.run("tmux send 'dash -i' Enter")
    await_state("dash -i", "sleeping")
    move("dash -i", "node2")
    shell.run("tmux send 'sleep 9110' Enter")
    await_state("sleep 9110", "sleeping")
    shell.run("tmux set remain-on-exit on; pkill -KILL -fx 'dash -is'")
    await_state("sleep 9110")
    shell.run("tmux kill-server")
    shell.end()


def editor() -> None:
    shell = Shell()
    shell.type("vim.basic -u NONE -N text\n")
    shell.expect("[New]")
    for node in ROUTE:
        shell.type(f"o{node}{ESCAPE}")
        move(BASH, node)
        shell.type(":w\r")
        shell.expect("written")
    shell.run(CTRL_Z, "Stopped")
    move(BASH, "node3")
    shell.type("fg\n")
    shell.expect("node1")
    shell.run("oend" + ESCAPE + ":wq")
    assert (DIR / "text").read_text().split() == [*ROUTE, "end"]
    assert_on("node3")
    shell.end()


def multiplexer() -> None:
    """The server of tmux stays with its terminals. Its client and the shell in its pane move."""
    shell = Shell()
    shell.run("tmux new -d 'PS1=ready: exec dash -i'")
    shell.run("tmux attach")
    move(BASH, "node2")
    shell.start("sleep 9106")
    move("dash -i", "node3")
    shell.type(CTRL_C)
    await_state("sleep 9106")
    shell.type("echo status=$?\n")
    shell.expect("status=130")
    shell.start("sleep 9107")
    shell.type("\x02d")
    shell.expect("detached")
    shell.expect("ready:")
    assert_on("node3", "sleep 9107")
    # dash does not pass the hangup on, so it takes the exit of the session's leader to do that.
    shell.run("tmux kill-server")
    await_state("sleep 9107")
    assert_on("node2")
    shell.run("script -qec tty /dev/null", "/dev/pts/")
    assert_on("node1")
    shell.end()


def drain() -> None:
    """node2 has a shell with a stopped job, and the stopped command of a shell at home."""
    shells = {}
    for command, root in (("sleep 9108", BASH), ("sleep 9109", "sleep 9109")):
        shells[command] = shell = Shell()
        shell.start(command)
        move(root, "node2")
        shell.run(CTRL_Z, "Stopped")
    WAITING.touch()
    eventually("node2 to be off", lambda: not WAITING.exists(), 600)
    for command, shell in shells.items():
        await_state(command, "stopped")
        shell.start("fg", command)
        shell.interrupt()
        shell.end()


CASES = {it.__name__: it
         for it in (jobs, background, scattered, editor, multiplexer, hangup, drain)}
if __name__ == "__main__":
    sh(f"rm -rf {DIR}; install -d -o user {DIR}")
    for word in sys.argv[1:]:
        print(word, file=sys.stderr, flush=True)
        CASES[word]()
    sh(f"rm -r {DIR}")
