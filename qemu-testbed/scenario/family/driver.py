"""Compares random families of processes in a balanced job with the same calls outside a job.

The balancer is paused, and each move that a family asks for is attempted with the balancer's
checks. Seeds that fail are grouped by their first differing call, and the shortest of each group
is reduced. The calls that are printed then can be given to --replay.
"""

import argparse
import ctypes
import os
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from generate import KINDS, generate
from members import CONSTANTS, HANG_S, HUNG, MOVES, VOID, Founder, Request, Run, pause
from reduce import reduce, verb

# Between nodes, readiness, signals and exits arrive shortly after the call that has caused them.
# These calls only look for them, and are repeated for so long.
PATIENT, PATIENCE_S = {"epoll_wait", "signals", "ids", "ids_of"}, 6.0
END = "p0 end"
Calls = list[tuple[str, str]]


@dataclass
class Failure:
    title: str
    # The calls up to the one that differs, with their plain results.
    calls: Calls
    actual: str
    # For each call, the caller's node before and after it, or what has become of the move.
    notes: list[str]
    seconds: float
    events: list[str] = field(default_factory=list)

    def key(self) -> str:
        """The call and what differs in its results, without the numbers that vary."""
        line, expected = self.calls[-1]
        same = set(expected.split()) & set(self.actual.split())
        plain, job = (" ".join(word for word in it.split() if word not in same)
                      for it in (expected, self.actual))
        plain, job = (re.sub(r"=\w+|\b[fp]\d+", "", it) for it in (plain, job))
        plain, job = (re.sub(r"\b\d+\b", "N", it).strip() for it in (plain, job))
        words = line.split()
        return f"{words[1]}{f' {words[3]}' if words[1] == 'vfork' else ''}: {job} for {plain}"

    def show(self) -> str:
        rows = [f"  {line:<58} {note:<14} {result * (verb(line) not in MOVES)}".rstrip()
                for (line, result), note in zip(self.calls, self.notes, strict=True)]
        replay = "; ".join(line for line, _ in self.calls)
        return "\n".join([f"{self.title}:", *rows,
                          f"  but in the job, after {self.seconds:.1f} s: {self.actual}",
                          *(f"  event: {it}" for it in dict.fromkeys(self.events)),
                          f"  --replay '{replay}'"])


def say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def is_early(run: Run, line: str, result: str) -> bool:
    """Whether a call has changed nothing, and may only have come before some news."""
    name = verb(line)
    if result.endswith("unready") or name in PATIENT and not result.startswith(HUNG):
        return True
    if name == "wait":
        return result in ("0", "ECHILD")
    # Only `wait` tells that a dead member has released its locks.
    is_held = result == "EAGAIN" or result == "1"
    return name in ("lock", "flock") and is_held and bool(run.unreaped)


def repeat(run: Run, line: str, expected: str) -> str:
    ready = re.search(r"ready=(\d+)", expected)
    attempt, end = 0, time.monotonic() + PATIENCE_S
    while True:
        is_last = time.monotonic() > end
        result = run.call(line, int(ready[1]) if ready else -1)
        if result == expected or is_last or not is_early(run, line, result):
            return result
        pause(attempt := attempt + 1)


class Lane(threading.local):
    """Each thread has a founder outside a job, and one in a job of its own."""

    def __init__(self) -> None:
        self.founders: dict[bool, Founder] = {}


class Driver:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.lane, self.began = options, Lane(), time.monotonic()
        self.founders: list[Founder] = []
        self.seen: Counter[str] = Counter()
        self.stays: Counter[str] = Counter()
        self.spent: Counter[str] = Counter()

    def begin(self, is_job: bool, limit_s: float = HANG_S) -> Run:
        if is_job not in self.lane.founders:
            founder = Founder(self.options.program, self.options.user, is_job)
            self.lane.founders[is_job] = founder
            self.founders.append(founder)
        return Run(self.lane.founders[is_job], limit_s)

    def finish(self, run: Run) -> None:
        if not run.close():
            self.founders.remove(self.lane.founders.pop(bool(run.founder.job)))
            run.founder.close()

    def plainly(self, lines: Iterable[str]) -> Calls:
        run = self.begin(False, 10)
        try:
            calls = [(line, run.call(line)) for line in (*(it for it in lines if it != END), END)]
        finally:
            self.finish(run)
        return [it for it in calls if it[1] != VOID]

    def compare(self, title: str, calls: Calls, kinds: dict[str, str],
                limit_s: float = HANG_S) -> Failure | None:
        run, notes = self.begin(not self.options.plain, limit_s), []
        try:
            for index, (line, expected) in enumerate(calls):
                who, name, *words = line.split()
                member, began = run.living.get(who), time.monotonic()
                before = member.slot if member else 0
                result = run.call(line) if name in MOVES else repeat(run, line, expected)
                seconds, after = time.monotonic() - began, member.slot if member else 0
                self.spent[name] += round(seconds * 1000)
                if name in MOVES:
                    notes.append(result)
                    continue
                notes.append(f"node{before + 1}" + f" to {after + 1}" * (after != before))
                if result != expected:
                    failure = Failure(title, calls[:index + 1], result, notes, seconds)
                    failure.events = events(run)
                    if HUNG not in result and name != "end":
                        run.limit_s = PATIENCE_S
                        run.call(END)
                    return failure
                self.seen["calls"] += 1
                self.seen["returns"] += bool(before and not after and "moved" in run.moves)
                if before and {"send", "receive"} & {name, *words} and result.startswith("1 "):
                    fd = words[1] if name == "receive" else words[-1]
                    self.seen[kinds.get(fd, "")] += 1
            return None
        finally:
            self.finish(run)
            self.seen["moves"] += run.moves.count("moved")
            self.stays.update(it for it in run.moves if it != "moved")

    def has_time(self, share: float = 1) -> bool:
        return bool(time.monotonic() - self.began < self.options.seconds * share)

    def try_seed(self, seed: int) -> Failure | None:
        if not self.has_time(self.options.share):
            return None
        run, began = self.begin(False), time.monotonic()
        try:
            family = generate(seed, run.call)
        finally:
            self.finish(run)
        self.spent["plain runs"] += round((time.monotonic() - began) * 1000)
        failure = self.compare(f"seed {seed}", family.calls, family.kind)
        self.seen["seeds"] += 1
        if failure:
            again = self.plainly(line for line, _ in family.calls)
            assert again == family.calls, f"plain runs differ in {failure.show()}"
            say(f"seed {seed} fails at call {len(failure.calls)}: {failure.key()}")
            if self.options.verbose:
                say(failure.show())
        return failure

    def replay(self, text: str) -> Failure | None:
        calls = self.plainly(filter(None, map(str.strip, text.split(";"))))
        failure = self.compare("replay", calls, {})
        say(failure.show() if failure else f"passes: {text}")
        return failure

    def shrink(self, failure: Failure) -> None:
        best, (last, expected) = failure, failure.calls[-1]
        # A call that fails only after it has waited for a return would make each trial as slow.
        is_slow = failure.seconds > 2 * PATIENCE_S

        def attempt(lines: list[str]) -> list[str] | None:
            nonlocal best
            if not self.has_time() or not any(verb(it) in MOVES for it in lines):
                return None
            calls = self.plainly(lines)
            results = [result for line, result in calls if line == last]
            if not results or any(HUNG in result for _, result in calls):
                return None
            if results[-1].split()[0] != expected.split()[0] and expected[0].isupper():
                return None
            found = self.compare(failure.title, calls, {}, PATIENCE_S if is_slow else HANG_S)
            if not found or found.calls[-1][0] != last:
                return None
            if found.key() != failure.key() and not (is_slow and HUNG in found.actual):
                return None
            best = found
            return [line for line, _ in found.calls]

        reduce([line for line, _ in failure.calls], attempt)
        best.title += f" ({failure.key()}), {len(best.calls)} of {len(failure.calls)} calls"
        best.title += "" if self.has_time() else ", when the time was over"
        say(best.show())

    def each(self, work: Callable, items: Iterable) -> list:
        return list(self.pool.map(work, items))

    def search(self) -> list[Failure | None]:
        """A seed's moves may all be refused, so further ones make up for kinds that are missing."""
        found = self.each(self.try_seed, self.options.seeds)
        for step in range(1, 4) if self.options.complete else ():
            first = (max(self.options.seeds) // len(KINDS) + step) * len(KINDS)
            missing = [first + index for index, it in enumerate(KINDS) if not self.seen[it]]
            found += self.each(self.try_seed, missing)
        return found

    def run(self) -> list[str]:
        """Returns what has gone wrong."""
        options = self.options
        with ThreadPoolExecutor(options.lanes) as self.pool:
            problems = [it.key() for it in self.each(self.replay, options.replay) if it]
            groups: dict[str, list[Failure]] = {}
            for failure in filter(None, self.search()):
                groups.setdefault(failure.key(), []).append(failure)
            self.report()
            seen = self.seen.copy()
            for key, group in groups.items():
                problems.append(f"{key}: {', '.join(it.title for it in group)}")
            shortest = [min(it, key=lambda one: len(one.calls)) for it in groups.values()]
            self.each(self.shrink, sorted(shortest, key=lambda it: it.seconds))
        if seen["seeds"] < len(options.seeds):
            problems.append(f"there was time for only {seen['seeds']} seeds")
        if options.seeds and not options.plain and not seen["moves"]:
            problems.append("no process has moved")
        if options.complete:
            problems += [f"never seen away from home: {it}"
                         for it in ("returns", *KINDS) if not seen[it]]
        return problems

    def report(self) -> None:
        def listed(counts: Iterable[tuple[str, int]]) -> str:
            return ", ".join(f"{name} {count}" for name, count in counts)

        totals = listed((it, self.seen[it]) for it in ("seeds", "calls", "moves", "returns"))
        say(f"after {time.monotonic() - self.began:.0f} s: {totals}")
        say(f"passed away from home: {listed((it, self.seen[it]) for it in KINDS)}")
        say(f"moves not made: {listed(self.stays.most_common())}")
        say(f"most milliseconds: {listed(self.spent.most_common(8))}")


def events(run: Run) -> list[str]:
    """What the cluster has noted about the members of a run, other than moves that succeeded."""
    if not run.founder.job:
        return []
    names = {f"{run.founder.job}.{pid}": name for name, pid in run.pids.items() if name != "p0"}
    rows = Request(request="events", follow=False).reply()["items"]
    return [" ".join([names[row["process"]],
                      *(str(row[it]) for it in ("type", "reason", "object") if row.get(it))])
            for row in rows if row.get("process") in names and row["type"] != "migrate-done"]


def seeds(text: str) -> list[int]:
    spans = [part.split("-") for part in text.split(",")]
    return [seed for span in spans for seed in range(int(span[0]), int(span[-1]) + 1)]


def replays(path: str) -> list[str]:
    """A line that is indented continues the one before it."""
    lines = Path(path).read_text().replace("\n ", " ").splitlines()
    return [it for it in lines if it and not it.startswith("#")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--seeds", type=seeds, default=[], help="such as 0-99,120")
    add("--replay", action="append", default=[], metavar="CALLS", help="separated by semicolons")
    add("--replay-file", dest="replay", action="extend", type=replays, help="several such lists")
    add("--complete", action="store_true", help="fail unless each rare case has occurred")
    add("--seconds", type=float, default=900, help="begin no seed or reduction after this time")
    add("--share", type=float, default=1, help="the part of that time in which seeds may begin")
    add("--lanes", type=int, default=4, help="how many families run at once")
    add("--verbose", action="store_true", help="also show each failure before it is reduced")
    add("--plain", action="store_true", help="compare two runs outside a job; needs no cluster")
    add("--program", default="/usr/lib/holon-testbed/family-static")
    add("--user", default="user")
    options = parser.parse_args()
    os.umask(0o22)
    ctypes.CDLL(None).prctl(CONSTANTS["PR_SET_CHILD_SUBREAPER"], 1, 0, 0, 0)
    driver = Driver(options)
    if not options.plain:
        assert Request(request="balance-pause", paused=True).reply()["reply"] == "done"
    try:
        problems = driver.run()
    finally:
        for founder in driver.founders:
            founder.close()
        if not options.plain:
            Request(request="balance-pause", paused=False).reply()
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
