"""Runs cases twice: with all actors at home, which shows that a case expects the right results, and
then with two of them on other nodes. Balanced jobs get only the second run."""
import time
from collections.abc import Callable

from stage import BALANCED, RUN, SOAK, Stage, sh

Case = Callable[[Stage], None]
CASES: dict[str, Case] = {}
CONTROL_PARTS = 3


def case(function: Case) -> Case:
    CASES[function.__name__] = function
    return function


def run(stage: Stage, name: str, where: str) -> None:
    began = time.monotonic()
    stage.enter("/home/user")
    CASES[name](stage)
    print(f"{name}, {where}: {time.monotonic() - began:.1f} s", flush=True)


def run_balanced(stage: Stage, names: list[str]) -> None:
    """Each case starts away from home, wherever the guard has left the actors before."""
    stage.spread()
    stayed = 0
    for name in names:
        run(stage, name, "balanced")
        stage.enter("/home/user")
        stayed += stage.spread_again()[0]
    assert stayed >= len(names) // 5, f"only {stayed} cases ran to their end away from home"


def select(words: list[str]) -> list[str]:
    """The named cases, or all. `--rest K/N NAME...` gives every Nth of those that are not named."""
    if words[:1] != ["--rest"]:
        return words or list(CASES)
    (part, parts), named = map(int, words[1].split("/")), set(words[2:])
    assert named <= set(CASES), f"{named - set(CASES)} are unknown"
    return [name for name in CASES if name not in named][part - 1::parts]


def main(words: list[str], pins: bool = False, start: str = RUN) -> None:
    """With `pins`, the balancer cannot move an actor during the run at home. If the words begin
    with `--seed N`, that run has only the part of the cases that the seed chooses."""
    controls = slice(None)
    if words[:1] == ["--seed"]:
        if not SOAK:
            controls = slice(int(words[1]) % CONTROL_PARTS, None, CONTROL_PARTS)
        words = words[2:]
    stage, names = Stage(start), select(words)
    if BALANCED:
        run_balanced(stage, names)
    else:
        pinned = (stage.far, stage.third) if pins else ()
        for actor in pinned:
            actor("home_pin = pin().detach()")
        for name in names[controls]:
            run(stage, name, "at home")
        for actor in pinned:
            actor("os.close(home_pin)")
        stage.spread()
        for name in names:
            run(stage, name, "moved")
    for actor in stage.all():
        actor.end()
    sh("rm -rf /home/user/stage-* /tmp/stage-*")
