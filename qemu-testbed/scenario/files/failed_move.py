"""A process maps a file during a slow move that fails. It gets its mapping, and stays where it is.

A process at home stands in for the target as the second writer, because the moment at which a
target closes its files cannot be chosen."""
import os
import select
import time
from pathlib import Path

from stage import TIMESCALE, Actor, eventually, job, process, sh

FILE = "/home/user/failed-move"
# Names the process. The runner removes it once that is in a move which its target cannot prepare.
REQUEST = "/var/tmp/failed-move-request"
# How long a mapper waits to go home, and how long after a failed move it does not try to.
WAIT_S, GRACE_S = 10 * TIMESCALE, 2 * TIMESCALE
# With this many, the target has 16 s instead of 8 s, times the time scale, which exceeds WAIT_S.
DESCRIPTORS = 4000


def refusals() -> int:
    return int(Path("/proc/sys/holon/tree/mappings_refused").read_text())


def moves(name: str) -> int:
    """A counter of node2."""
    return watcher.ask(f"int(get('/proc/sys/holon/moves/{name}'))")


def has_answered() -> bool:
    assert mapper.child.stdout
    return bool(select.select([mapper.child.stdout], [], [], 0)[0])


def is_going_home() -> bool:
    return moves("started") > started + 1


def has_failed() -> bool:
    global under_way_at
    now = time.monotonic()
    if moves("stayed") > stayed:
        return True
    under_way_at = now
    return False


writer, mapper, watcher = Actor("python3"), job("node2"), job("node2")
writer(f"put({FILE!r}, b'.'); f = open({FILE!r}, 'r+b')")
for actor in (mapper, watcher):
    actor("None")
    actor.move("node2")
mapper("import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (5000, 5000))")
mapper(f"f = open({FILE!r}, 'r+b'); null = os.open('/dev/null', os.O_RDONLY)")
mapper(f"for _ in range({DESCRIPTORS}): os.dup(null)")
started, stayed, refused = moves("started"), moves("stayed"), refusals()

asked_at = under_way_at = time.monotonic()
sh(f"echo {process(mapper.mark)['id']} >{REQUEST}.new && mv {REQUEST}.new {REQUEST}")
eventually("the move to stall", lambda: not os.path.exists(REQUEST))
mapper.begin("m = mmap.mmap(f.fileno(), 0)")
eventually("the home to refuse the mapping", lambda: refusals() > refused)
eventually("the move to fail", has_failed)
assert time.monotonic() - asked_at > WAIT_S, "the move has failed too early to test anything"

# The second writer stays until the mapper has met it after the move too.
refused = refusals()
eventually("another try", lambda: refusals() > refused or has_answered() or is_going_home())
writer("f.close()")
eventually("the wait to end", lambda: has_answered() or is_going_home())
if is_going_home():
    # That is right if slow guests have kept the writer for the whole grace period. The margin is
    # for the counter, which changes just after that period has begun.
    after_s = time.monotonic() - under_way_at
    assert after_s > GRACE_S * 3 / 4, f"it has left for home {after_s:.1f} s after the move failed"
    print(f"skipped: that it stays, because the writer took {after_s:.1f} s to close the file")
mapper.gave()
mapper("m[0] = 97; m.close(); f.close()")
writer(f"(get({FILE!r}), os.unlink({FILE!r}))", (b"a", None))
for actor in (writer, mapper, watcher):
    actor.end()
