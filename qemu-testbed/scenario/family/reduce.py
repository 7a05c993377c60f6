"""Removes the calls of a family that its failure does not need."""

import re
from collections.abc import Callable, Iterator

from members import BIRTHS, MOVES

NAME = re.compile(r"\b[fm]\d+\b|(?:disk|shm)/\w+|@\w+|port\d+")
# Calls that change nothing.
LOOKS = {"stat", "poll", "pread", "load", "copy_out", "epoll_wait", "is_armed", "ids", "ids_of",
         "signals"}
STRUCTURE = {*BIRTHS, *MOVES}


def verb(line: str) -> str:
    return line.split()[1]


def related(calls: list[str]) -> list[str]:
    """The calls on the descriptors, mappings and files from which those of the last one stem."""
    names, size = set(NAME.findall(calls[-1])), -1
    while size != len(names):
        size = len(names)
        for line in calls:
            if names.intersection(found := NAME.findall(line)):
                names.update(found)
    return [it for it in calls[:-1] if verb(it) in STRUCTURE or names & set(NAME.findall(it))]


def guesses(calls: list[str]) -> Iterator[Callable[[list[str]], list[str]]]:
    """A trial takes seconds, so the large cuts that usually succeed come first."""
    defining = STRUCTURE | {"open", "listen", "connect", "accept", "send", "receive", "mmap"}
    first = {name: line for line in reversed(calls) for name in NAME.findall(line)}
    yield related
    yield lambda now: [it for it in now[:-1] if verb(it) in defining or it in first.values()]
    yield lambda now: [it for it in now[:-1] if verb(it) not in LOOKS]
    yield lambda now: [it.replace(" race ", " move ") for it in now[:-1]]


def reduce(calls: list[str], attempt: Callable[[list[str]], list[str] | None]) -> list[str]:
    """The last call is the one that fails. `attempt` returns the calls that were not void, up to
    the same failure, or None if that has not happened."""
    for guess in guesses(calls):
        if (fewer := [*guess(calls), calls[-1]]) != calls:
            calls = attempt(fewer) or calls
    size = max(len(calls) // 4, 1)
    while size:
        end = len(calls) - 1
        while end > 0:
            start = max(end - size, 0)
            calls = attempt(calls[:start] + calls[end:]) or calls
            end = min(start, len(calls) - 1)
        size //= 2
    return calls
