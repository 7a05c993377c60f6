"""Compares the outcomes in a job with those outside, allowing for the manual's differences."""

import random
import re
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import NamedTuple

RUNS = ("away", "moves", "balanced")


class Result(NamedTuple):
    test: str
    # One of "pass", "skip", "fail", "hang" and "crash".
    outcome: str
    details: str = ""
    began_away: bool = False
    ended_away: bool = False


class Difference(NamedTuple):
    pattern: str
    runs: list[str]


def parse(page: str) -> list[Difference]:
    """Reads the table of differences in docs/reference/differences.md."""
    table = page.split("| difference | runs | tests |\n|---|---|---|\n")[1]
    differences = []
    for row in takewhile(bool, table.splitlines()):
        _, cell, tests = row.strip("| ").split(" | ")
        runs, patterns = cell.split(", "), re.findall("`(.+?)`", tests)
        if not patterns or not set(runs) <= set(RUNS):
            raise ValueError(f"a row needs test names in backquotes and runs from {RUNS}: {row}")
        differences += [Difference(pattern, runs) for pattern in patterns]
    return differences


def sample(run: str, tests: list[str], seed: str) -> list[str]:
    """The tests of a run. Each run in a job gets another third, in the original order."""
    if run not in RUNS:
        return tests
    shuffled = random.Random(seed).sample(tests, len(tests))
    chosen = set(shuffled[RUNS.index(run)::len(RUNS)])
    return [it for it in tests if it in chosen]


def compare(run: str, results: list[Result], outside: dict[str, str],
            differences: list[Difference]) -> list[str]:
    """Returns a message for each outcome that is not acceptable."""
    patterns = [it.pattern for it in differences if run in it.runs]
    problems = []
    for test, outcome, details, *_ in results:
        is_listed = outcome in ("fail", "skip") and any(fnmatchcase(test, it) for it in patterns)
        expected = outside.get(test, "not run")
        if outcome != expected and not is_listed:
            problems.append(f"{test}: {outcome}, but {expected} outside a job\n{details}")
    return problems


def check_outside(results: list[Result]) -> list[str]:
    """A test that does not work without Holon would compare as equal, and show nothing."""
    problems = [f"{it.test}: {it.outcome}\n{it.details}"
                for it in results if it.outcome not in ("pass", "skip")]
    if 2 * sum(it.outcome == "pass" for it in results) <= len(results):
        problems.append("no more than half of the tests have passed")
    return problems


def check_away(results: list[Result], is_sample: bool = False) -> list[str]:
    """A test may return home for a system call, but each has to begin on the other node."""
    problems = [f"{it.test} began at home" for it in results if not it.began_away]
    stayed = sum(it.ended_away for it in results)
    # A sample may consist mostly of the tests that return.
    if stayed <= len(results) // (8 if is_sample else 2):
        problems.append(f"only {stayed} of {len(results)} tests have stayed away from home")
    return problems
