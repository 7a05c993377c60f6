"""Runs a suite outside a job and in jobs, and fails if an outcome differs. Run it as root on node1.

docs/internals/testing.md describes the runs. The counts go to standard output and the
problems to standard error. Each result is also appended to /var/tmp/compare.log as soon as it is
known. That file is lost with the cluster, so each problem comes with its last lines.
"""

import argparse
import random
import re
import signal
import sys
import threading
import time
import tomllib
import traceback
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import verdict
from session import JobWorker, MoveError, Worker
from verdict import Result

HOME, OTHERS = "node1", ["node2", "node3"]
TIMESCALE = tomllib.loads(Path("/etc/holon/nodes.toml").read_text())["holon"]["timescale"]
TEST_LIMIT_S = 30 * TIMESCALE
# A run with moves repeats its tests until this many moves have succeeded, or gives up.
MOVES_MIN, REFUSALS_MAX = 4, 60
# After this many refusals in a row, a test has probably left state behind that cannot move.
REFUSALS_PER_WORKER = 4
HOME_SHARE_PER_MOVE = 1 / 10
CONTEXT_LINES, CONTEXT_WIDTH = 8, 300


class Run:
    """The results of one pass over the tests. A worker that hangs or crashes is replaced."""

    def __init__(self, name: str, args: argparse.Namespace, outside: dict[str, str]) -> None:
        self.name, self.args, self.outside = name, args, outside
        self.random = random.Random(f"{name} {args.seed}")
        self.results: list[Result] = []
        self.has_failed = False
        self.moves, self.node = 0, HOME
        self.refusals: Counter[str] = Counter()
        self.recent_refusals: list[str] = []
        self.recent_lines: deque[str] = deque(maxlen=CONTEXT_LINES)
        self.running = "no test"

    def log(self, text: str) -> None:
        line = f"{time.strftime('%T')} {self.name} {text}"
        self.recent_lines.append(line[:CONTEXT_WIDTH])
        self.args.log.write(f"{line}\n")

    def select(self, tests: list[str]) -> list[str]:
        part, parts = map(int, self.args.part.split("/"))
        tests = [it for it in tests[part - 1::parts] if re.search(self.args.only, it)]
        if not self.args.only and not self.args.every_test:
            tests = verdict.sample(self.name, tests, self.args.seed)
        assert tests, "no test is selected"
        return tests

    def start(self) -> Worker:
        if self.name == "outside":
            return Worker(self.args.suite, TEST_LIMIT_S)
        return JobWorker(self.args.suite, TEST_LIMIT_S, self.name == "balanced")

    def execute(self) -> None:
        tests: list[str] = []
        while not tests or len(self.results) < len(tests):
            with closing(self.start()) as worker:
                tests, self.recent_refusals = tests or self.select(worker.tests), []
                if not isinstance(worker, JobWorker):
                    all(self.test(worker, it) for it in tests[len(self.results):])
                elif self.name == "away":
                    self.away(worker, tests[len(self.results):])
                else:
                    self.under_moves(worker, tests)

    def test(self, worker: Worker, test: str) -> bool:
        """Returns whether the worker is still usable."""
        began_away, began, moves = worker.is_away(), time.monotonic(), self.moves
        self.running = test
        outcome, details = worker.run(test)
        self.running = f"no test, after {test}"
        ended_away = worker.is_away()
        if outcome != "pass" and self.name != "outside":
            places = [("at home", "away")[it] for it in (began_away, ended_away)]
            details += (f"\nIt began {places[0]} and ended {places[1]} at {time.strftime('%T')}, "
                        f"after {time.monotonic() - began:.1f} s and {self.moves - moves} moves.")
        result = Result(test, outcome, details, began_away, ended_away)
        if self.name != "outside":
            self.report(verdict.compare(self.name, [result], self.outside, self.args.differences))
        self.results.append(result)
        self.log(f"{time.monotonic() - began:.2f} {tuple(result)}")
        return outcome not in ("hang", "crash")

    def move(self, worker: JobWorker, node: str) -> bool:
        first = self.running
        try:
            refusal = worker.move(node)
        except MoveError as error:
            refusal = str(error)
            self.report([f"{refusal}The move began in {first}, and ended in {self.running}."])
        self.log(f"move {node} {refusal!r}")
        if refusal is None:
            self.moves += 1
            self.recent_refusals = []
        else:
            self.recent_refusals.append(refusal)
            names = re.findall(r"\((?:R\d+ )?([a-z-]+)\)", refusal)
            self.refusals[names[-1] if names else "other"] += 1
        return refusal is None

    def away(self, worker: JobWorker, tests: list[str]) -> None:
        for index, test in enumerate(tests):
            while not worker.is_away():
                if self.is_stuck():
                    assert index > 0, f"a new worker cannot move: {self.recent_refusals}"
                    return
                if self.move(worker, OTHERS[0]):
                    worker.wait_until_away()
            if not self.test(worker, test):
                return

    def under_moves(self, worker: JobWorker, tests: list[str]) -> None:
        hurry, at_home = threading.Event(), 0
        with ThreadPoolExecutor(1) as pool:
            moving = pool.submit(self.move_later, worker, hurry, 0.5)
            try:
                while len(self.results) < len(tests) or self.needs_moves():
                    # Tests are so much faster at home that most would run there between two moves.
                    if moving.done() or at_home > len(tests) * HOME_SHARE_PER_MOVE:
                        hurry.set()
                        took = moving.result()
                        if self.is_stuck() and len(self.results) < len(tests):
                            break
                        hurry, at_home = threading.Event(), 0
                        moving = pool.submit(self.move_later, worker, hurry, took)
                    if not self.test(worker, tests[len(self.results) % len(tests)]):
                        break
                    at_home += not self.results[-1].ended_away
            finally:
                worker.is_finished = True
                hurry.set()
            moving.result()

    def is_stuck(self) -> bool:
        """Whether a new worker has to continue, because this one no longer moves."""
        return len(self.recent_refusals) >= REFUSALS_PER_WORKER

    def needs_moves(self) -> bool:
        return self.moves < MOVES_MIN and self.refusals.total() < REFUSALS_MAX

    def move_later(self, worker: JobWorker, hurry: threading.Event, last_took: float) -> float:
        """Moves the worker to a random node after a random pause, and returns the move's duration.

        Pauses in proportion to the moves leave the tests time to run on a host of any speed.
        """
        hurry.wait(self.random.uniform(0, 2 * last_took))
        # A balanced job returns home often enough by itself.
        nodes = [HOME, *OTHERS] if self.name == "moves" and worker.is_away() else OTHERS
        target = self.random.choice([it for it in nodes if it != self.node])
        began = time.monotonic()
        if not worker.is_finished and self.move(worker, target):
            self.node = target
        return time.monotonic() - began

    def report(self, problems: list[str]) -> None:
        """Prints them at once, because a scenario that takes too long is ended by a power cut."""
        for problem in problems:
            context = "\n  ".join(["The log ends with:", *self.recent_lines])
            print(f"{self.name}: {problem}\n{context}\n", file=sys.stderr, flush=True)
            self.has_failed = True

    def check(self) -> list[str]:
        if self.name == "outside":
            return verdict.check_outside(self.results)
        if self.name == "away":
            return verdict.check_away(self.results, not self.args.every_test)
        if self.moves < MOVES_MIN:
            return [f"only {self.moves} moves have succeeded: {self.recent_refusals[-3:]}"]
        return []

    def summary(self) -> str:
        counts = Counter(it.outcome for it in self.results)
        counts["began away"] = sum(it.began_away for it in self.results)
        counts["ended away"] = sum(it.ended_away for it in self.results)
        counts["moves"] = self.moves
        counts.update({f"refused ({why})": count for why, count in self.refusals.items()})
        return ", ".join(f"{count} {what}" for what, count in counts.items() if count)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", nargs="+", help="cpython MODULE..., or stressors GROUP...")
    parser.add_argument("--seed", default="1")
    parser.add_argument("--part", default="1/1", metavar="K/N", help="run every Nth test")
    parser.add_argument("--only", default="", metavar="REGEX", help="run the matching tests")
    parser.add_argument("--every-test", action="store_true", help="do not sample in any run")
    parser.add_argument("--runs", nargs="*", choices=verdict.RUNS, default=verdict.RUNS)
    args = parser.parse_args()
    args.log = open("/var/tmp/compare.log", "a", buffering=1)
    args.differences = verdict.parse(Path(__file__).with_name("differences.md").read_text())
    outside: dict[str, str] = {}
    # Some tests need this signal, which the workers would ignore if the caller does.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    has_failed = False
    for name in ["outside", *args.runs]:
        run, began = Run(name, args, outside), time.monotonic()
        try:
            run.execute()
        except Exception:
            # The other runs can still find differences.
            run.report([f"the run is incomplete: {traceback.format_exc()}"])
        outside = outside or {it.test: it.outcome for it in run.results}
        print(f"{name}: {run.summary()} in {time.monotonic() - began:.0f} s", flush=True)
        run.report(run.check())
        has_failed |= run.has_failed
        if not outside:
            break
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
