"""Cases for the requests that holonfs saves: batched lookups, renames without lookups, and closes
without a reply. Usage as for cases.py."""
import sys

from runner import case, main
from stage import Stage

IN_CLOSE_WRITE, IN_MOVED_FROM, IN_MOVED_TO = 0x8, 0x40, 0x80
HEADERS = 100
HELPERS = """
def counter(name):
    return int(get(f'/proc/sys/holon/tree/{name}'))
def save(path, data=b'.'):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
    os.write(fd, data)
    os.close(fd)
def requests(call, *args):
    fd = os.open('/proc/sys/holon/tree/calls', os.O_RDONLY)
    before = int(os.pread(fd, 32, 0))
    call(*args)
    after = int(os.pread(fd, 32, 0))
    os.close(fd)
    return after - before
"""


def teach(s: Stage) -> None:
    for actor in s.all():
        actor(HELPERS)


@case
def saving_takes_two_round_trips_and_renaming_one(s: Stage) -> None:
    """A lease may have to be renewed at any time, so the majority of the attempts counts."""
    teach(s)
    counts = s.far.ask("[(requests(save, 'new', bytes([n])), requests(os.rename, 'new', 'old'))"
                       " for n in range(7)]")
    assert not s.differs or counts.count((2, 1)) > len(counts) // 2, counts
    s.home("(os.listdir(), get('old'))", (["old"], bytes([6])))


@case
def rename_of_a_name_that_leads_elsewhere_now(s: Stage) -> None:
    """The file keeps a link all the time, and is not renamed."""
    teach(s)
    for replaced, kept in (("a", "b"), ("b", "a")):
        s.far("save('a', b'a'); save('b', b'b')")
        s.home(f"os.link('{replaced}', 'c'); os.unlink('{replaced}'); save('{replaced}', b'new')")
        s.far("os.rename('a', 'b')")
        for actor in s.all():
            wanted = (["b", "c"], b"new" if kept == "b" else b"a", replaced.encode())
            actor("(sorted(os.listdir()), get('b'), get('c'))", wanted)
        s.far("os.unlink('b'); os.unlink('c')")


@case
def rename_between_links_of_one_file(s: Stage) -> None:
    teach(s)
    s.far("save('a')")
    s.home("os.link('a', 'b'); os.unlink('a')")
    s.far("os.rename('a', 'a')", "ENOENT")
    s.far("os.rename('b', 'a')")
    s.home("os.listdir()", ["a"])
    s.far("fd = os.open('a', os.O_RDONLY)")
    s.home("os.link('a', 'c')")
    s.far("os.rename('a', 'c')")
    s.far("(os.readlink(f'/proc/self/fd/{fd}'), os.close(fd))", (f"{s.dir}/a", None))
    s.home("sorted(os.listdir())", ["a", "c"])


@case
def rename_onto_a_name_that_the_node_has_not_seen(s: Stage) -> None:
    teach(s)
    s.far("save('file'); os.mkdir('dir')")
    s.home("os.mkdir('empty'); os.makedirs('full/x'); save('other')")
    s.far("os.rename('file', 'empty')", "EISDIR")
    s.far("os.rename('dir', 'other')", "ENOTDIR")
    s.far("os.rename('dir', 'full')", "ENOTEMPTY")
    s.far("os.rename('file', 'x' * 256)", "ENAMETOOLONG")
    s.far("os.rename('dir', 'empty'); os.rename('file', 'other')")
    s.far("sorted(os.listdir())", ["empty", "full", "other"])


@case
def close_comes_before_later_changes(s: Stage) -> None:
    teach(s)
    s.home(f"fd = watch('.', {IN_CLOSE_WRITE | IN_MOVED_FROM | IN_MOVED_TO})")
    s.far("for n in range(10): save('a'); os.rename('a', 'b')")
    s.home("events(fd)", [(IN_CLOSE_WRITE, b"a"), (IN_MOVED_FROM, b"a"), (IN_MOVED_TO, b"b")] * 10)


@case
def close_comes_before_pipe_data(s: Stage) -> None:
    teach(s)
    for n in range(5):
        s.far(f"save('{n}', get('/usr/bin/true'))")
        s.home(f"(os.chmod('{n}', 0o755), run('./{n}'))", (None, 0))


@case
def many_closes_at_once(s: Stage) -> None:
    """They are confirmed in between, or enough of them would fill the home's queue."""
    teach(s)
    s.far("fds = [os.open('a', os.O_WRONLY | os.O_CREAT, 0o644) for _ in range(200)]")
    confirmations = s.far.ask("requests(list, map(os.close, fds))")
    assert not s.differs or 3 <= confirmations < 20, confirmations


@case
def lookups_are_batched_and_stay_coherent(s: Stage) -> None:
    teach(s)
    s.home(f"for n in range({HEADERS}): save(f'{{n}}.h', bytes([n]))")
    s.far("before = counter('lookups')")
    s.far(f"[n for n in range({HEADERS // 2}) if get(f'{{n}}.h') != bytes([n])]", [])
    lookups = s.far.ask("counter('lookups') - before")
    assert not s.differs or lookups < HEADERS // 5, f"{lookups} single lookups"
    # These have been looked up ahead. The first two changes leave the directory as it is.
    s.home("save('90.h', b'longer'); os.chmod('91.h', 0)")
    s.far("get('90.h')", b"longer")
    s.far("get('91.h')", "EACCES")
    s.home("os.unlink('92.h'); os.rename('93.h', '94.h')")
    s.far("[os.path.exists('92.h'), os.path.exists('93.h'), get('94.h')]",
          [False, False, bytes([93])])


main(sys.argv[1:])
