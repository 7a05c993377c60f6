"""Checks the reduction against a failure that needs four known calls."""

from reduce import reduce

NEEDED = ["p0 fork p1", "p1 open f1 shm/a O_RDWR", "p1 move node2", "p1 mmap f1 m2 0 MAP_SHARED"]
trials = 0


def attempt(calls: list[str]) -> list[str] | None:
    global trials
    trials += 1
    return calls if set(NEEDED) <= {it.replace("race", "move") for it in calls} else None


def others(n: int) -> list[str]:
    unrelated = [f"p1 pipe f{n}0 f{n}1 0", f"p1 write f{n}1 1 1", f"p1 close f{n}0", "p1 ids"]
    return [*unrelated, f"p1 seek f1 {n} SEEK_SET", f"p1 fork p{n}"]


family = [it for n, line in enumerate(NEEDED, 3) for it in (*others(n), *others(n + 4), line)]
reduced = reduce([it.replace("move", "race") for it in family], attempt)
assert reduced == NEEDED, reduced
assert trials < len(family) / 2, trials
