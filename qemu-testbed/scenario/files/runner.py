"""Runs cases twice: with all actors at home, which shows that a case expects the right results, and
then with two of them on other nodes."""
import time
from collections.abc import Callable

from stage import Stage, sh

Case = Callable[[Stage], None]
CASES: dict[str, Case] = {}


def case(function: Case) -> Case:
    CASES[function.__name__] = function
    return function


def main(names: list[str]) -> None:
    stage = Stage()
    for where in ("at home", "moved"):
        if where == "moved":
            stage.spread()
        for name in names or CASES:
            began = time.monotonic()
            stage.enter("/home/user")
            CASES[name](stage)
            print(f"{name}, {where}: {time.monotonic() - began:.1f} s", flush=True)
    for actor in stage.all():
        actor.end()
    sh("rm -rf /home/user/stage-* /tmp/stage-*")
