"""Everything that the module forwards works at home, and gives the same result on another node."""
import os
import subprocess
from pathlib import Path

from stage import ACTOR, DEFAULT_RUN, Actor

PING_GROUPS = Path("/proc/sys/net/ipv4/ping_group_range")


class RootActor(Actor):
    """It leads a session, so that it can get a controlling terminal."""

    def __init__(self) -> None:
        self.mark, self.node, self.code = os.urandom(8).hex(), "", ""
        self.child = subprocess.Popen(
            f"{DEFAULT_RUN} python3 {ACTOR} {self.mark}".split(), cwd="/",
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self("if os.getsid(0) != os.getpid(): os.setsid()")


def compare() -> None:
    actor = RootActor()
    actor(f"sys.path.append({str(Path(__file__).resolve().parent)!r})")
    actor("import forwarded_probes; prober = forwarded_probes.Prober()")
    home = actor.ask("prober.run(is_away=False)")
    actor.move("node2")
    away = actor.ask("prober.run(is_away=True)")
    actor.end()
    wrong = [f"{name}: {result!r} at home, {away[name]!r} away" for name, result in home.items()
             if isinstance(result, str) or result != away[name]]
    assert not wrong, "\n".join(wrong)
    print(f"{len(home)} probes agree")


usual = PING_GROUPS.read_text()
PING_GROUPS.write_text("0 0")
try:
    compare()
finally:
    PING_GROUPS.write_text(usual)
