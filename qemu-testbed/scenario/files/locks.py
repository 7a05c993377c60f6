"""Cases for processes that move with file locks, writable shared mappings, and mappings of deleted
files. Usage as for cases.py."""
import sys

from runner import case, main
from stage import SOAK, Stage, assert_refused, eventually

ROUTE = ("node3", "node1", "node2")
WAY_BACK = ("node1", "node3", "node2") if SOAK else ()

HELPERS = """
import threading, time
from fcntl import F_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_RDLCK, F_SETLK, F_SETLKW, F_UNLCK, F_WRLCK
def take(kind, file, waits=False):
    if kind == 'flock':
        return fcntl.flock(file, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
    commands = (F_SETLK, F_SETLKW) if kind == 'posix' else (F_OFD_SETLK, F_OFD_SETLKW)
    lock(file.fileno(), commands[waits], F_WRLCK, 0, 10)
def can_take(kind):
    with open(kind, 'r+b') as file:
        try:
            take(kind, file)
        except BlockingIOError:
            return False
    return True
def in_thread(function, *arguments):
    results = []
    thread = threading.Thread(target=lambda: results.append(function(*arguments)), daemon=True)
    thread.start()
    return lambda: thread.join() or results[0]
def shown(pid, file):
    lines = get(f'/proc/{pid}/fdinfo/{file.fileno()}').decode().splitlines()
    return [line for line in lines if line.startswith('lock:')]
def listed(name):
    rows = (line.split() for line in get('/proc/locks').decode().splitlines())
    inode = f':{os.stat(name).st_ino}'
    return [(it[1], int(it[4])) for it in rows if it[5].endswith(inode)]
KINDS = ('flock', 'posix', 'ofd')
"""

RIVAL = """
is_over = False
def rival():
    taken = set()
    while not is_over:
        taken.update(filter(can_take, KINDS))
        time.sleep(0.002)
    return taken
taken = in_thread(rival)
"""


def begin(s: Stage) -> None:
    for actor in s.all():
        actor(HELPERS)
    s.home("for kind in KINDS: put(kind, b'.')")


@case
def no_rival_gets_a_held_lock(s: Stage) -> None:
    begin(s)
    s.far("held = {kind: open(kind, 'r+b', 0) for kind in KINDS}")
    s.far("for kind in KINDS: take(kind, held[kind]); held[kind].seek(1)")
    s.home(RIVAL)
    s.tour(*ROUTE, *WAY_BACK)
    s.home("is_over = True")
    s.home("taken()", set())
    s.far("[(it.tell(), os.readlink(f'/proc/self/fd/{it.fileno()}')) for it in held.values()]",
          [(1, f"{s.dir}/{kind}") for kind in ("flock", "posix", "ofd")])
    # They are still its own: it can take them again, and release a part.
    s.far("for kind in KINDS: take(kind, held[kind])")
    s.far("_ = lock(held['posix'].fileno(), F_SETLK, F_UNLCK, 0, 4)")
    s.tour("node1", "node2")
    s.third("with open('posix', 'r+b') as f: found = lock(f.fileno(), F_GETLK, F_WRLCK, 0, 0)")
    s.third("found[2:]", (4, 6))
    # Closing any descriptor of the file releases a POSIX lock, but no other.
    s.far("for kind in KINDS: open(kind).close()")
    s.third("list(filter(can_take, KINDS))", ["posix"])
    s.far("for file in held.values(): file.close()")
    s.third("all(map(can_take, KINDS))", True)


@case
def waits_continue(s: Stage) -> None:
    begin(s)
    for actor in (s.home, s.far):
        actor("held = {kind: open(kind, 'r+b') for kind in KINDS}")
    s.home("for kind in KINDS: take(kind, held[kind])")
    s.far("waits = [in_thread(take, kind, held[kind], True) for kind in KINDS]")
    s.tour(*ROUTE)
    s.home("for file in held.values(): file.close()")
    s.far("[wait() for wait in waits]", [None] * 3)
    s.tour("node1")
    s.home("any(map(can_take, KINDS))", False)
    s.far("for file in held.values(): file.close()")
    eventually("the locks to be free", lambda: s.home.ask("all(map(can_take, KINDS))"))
    s.tour("node2")


@case
def each_process_keeps_its_own(s: Stage) -> None:
    begin(s)
    s.far("f = open('posix', 'r+b'); _ = lock(f.fileno(), F_SETLK, F_WRLCK, 20, 1)")
    s.far("done, tell = os.pipe()")
    s.far("child = os.fork() or (take('posix', f), os.write(tell, b'.'), time.sleep(1000))")
    s.far("os.read(done, 1)", b".")
    s.tour(*ROUTE)
    s.far("take('posix', f)", "EAGAIN")
    if s.is_spread:
        assert_refused(s.far, s.far.ask("child"), "a process outside the tree also has it open")
    s.far("os.kill(child, 9); _ = os.waitpid(child, 0)")
    s.home("can_take('posix')", True)
    s.home("with open('posix', 'r+b') as f: found = lock(f.fileno(), F_GETLK, F_WRLCK, 0, 0)")
    s.home("found[2:]", (20, 1))
    s.far("f.close(); os.close(done); os.close(tell)")


@case
def a_lock_taken_right_after_a_move_is_kept(s: Stage) -> None:
    begin(s)
    s.far("""
f = open('posix', 'r+b')
def check():
    lost = 0
    while not is_over:
        take('posix', f)
        time.sleep(0.05)
        # An OFD query conflicts with the caller's own POSIX lock.
        lost += lock(f.fileno(), fcntl.F_OFD_GETLK, F_WRLCK, 0, 10)[0] == F_UNLCK
        lock(f.fileno(), F_SETLK, F_UNLCK, 0, 0)
        time.sleep(0.01)
    return lost
is_over = False
lost = in_thread(check)
""")
    s.tour("node3", "node2", "node3", "node2")
    s.far("is_over = True")
    s.far("lost()", 0)
    s.far("f.close()")


COUNTER = """
f = open('m', 'w+b')
f.truncate(1 << 20)
fcntl.flock(f, fcntl.LOCK_EX)
m = memoryview(mmap.mmap(f.fileno(), 0)).cast('q')
if not (child := os.fork()):
    count = 0
    while not m[1]:
        if m[0] != count or m[512 * (count % 255 + 1)] != count:
            os._exit(1)
        count += 1
        m[0] = m[512 * (count % 255 + 1)] = count
        time.sleep(0.01)
    os._exit(0)
"""


@case
def writable_mapping_loses_no_store(s: Stage) -> None:
    begin(s)
    s.far(COUNTER)
    eventually("a store", lambda: s.far.ask("m[0]"))
    s.tour(*ROUTE, *WAY_BACK)
    s.far("f'{os.getcwd()}/m\\n'.encode() in get('/proc/self/maps')", True)
    s.home("with open('m') as f: take('flock', f)", "EAGAIN")
    s.far("m[1] = 1")
    s.far("os.waitpid(child, 0)[1]", 0)
    s.home("struct.unpack_from('q', get('m'))[0]", s.far.ask("m[0]"))
    s.far("del m; f.close()")


@case
def a_tree_that_keeps_forking_takes_its_mapping_along(s: Stage) -> None:
    begin(s)
    s.far("with open('m', 'w+b') as f: f.truncate(1); m = mmap.mmap(f.fileno(), 0)")
    s.far("held = open('flock'); take('flock', held); is_over = False")
    s.far("def forks():\n    while not is_over: os.system('sleep 0.1')")
    s.far("forked = in_thread(forks)")
    s.tour("node1", "node3", "node1", "node2")
    s.far("is_over = True; forked(); m.close(); held.close()")


@case
def another_writer_keeps_a_mapping_in_place(s: Stage) -> None:
    if not s.is_spread:
        return
    s.tour("node1")
    s.home("f = open('m', 'w+b'); _ = f.truncate(1)")
    s.far("with open('m', 'r+b') as f: m = mmap.mmap(f.fileno(), 0)")
    assert_refused(s.far, s.far.ask("os.getpid()"), "a process outside the tree can write to")
    s.home("f.close()")
    s.tour("node2")
    s.far("m.close()")


@case
def proc_shows_the_locks(s: Stage) -> None:
    """A child has no surrogate, so the job's init stands in for it in /proc/locks."""
    begin(s)
    s.tour("node1")
    s.far("held = {kind: open(kind, 'r+b', 0) for kind in KINDS}")
    s.far("for kind in KINDS: take(kind, held[kind])")
    # These are more than one reply of the home holds.
    s.far("for at in range(400): lock(held['posix'].fileno(), F_SETLK, F_RDLCK, 20 + 2 * at, 1)")
    s.far("put('child', b''); theirs, ready = open('child', 'r+b', 0), os.pipe()")
    s.far("if not (child := os.fork()): take('flock', theirs); take('posix', theirs); "
          "os.write(ready[1], b'.'); os.close(2); signal.pause()")
    s.far("os.read(ready[0], 1)", b".")
    # After a return, an flock may name any process that has the file open.
    s.far("_ = os.dup2(ready[0], theirs.fileno())")
    own, child = s.far.ask("os.getpid(), child")
    state = ("[shown('self', it) for it in held.values()], shown(child, theirs), "
             "shown(child, held['posix']), [listed(it)[:1] for it in KINDS]")
    before = s.far.ask(state)
    assert [len(it) for it in (*before[0], *before[1:3])] == [1, 401, 1, 2, 0], before
    assert before[3] == [[("FLOCK", own)], [("POSIX", own)], [("OFDLCK", -1)]], before[3]
    for node in "node2", "node3", "node1":
        s.tour(node)
        s.far(state, before)
        found = s.far.ask("sorted(listed('child'))")
        owners = (child, 1) if s.is_spread and node != "node1" else (child,)
        assert [kind for kind, pid in found if pid in owners] == ["FLOCK", "POSIX"], found
    s.far("os.kill(child, 9); os.waitpid(child, 0); theirs.close(); _ = list(map(os.close, ready))")
    s.tour("node2")
    s.far("fcntl.flock(held['flock'], fcntl.LOCK_UN), shown('self', held['flock'])", (None, []))
    s.far("for it in held.values(): it.close()")


@case
def mapping_of_a_deleted_file(s: Stage) -> None:
    s.home("put('lib', b'a' * 9000)", 9000)
    s.far("with open('lib') as f: m = mmap.mmap(f.fileno(), 0, mmap.MAP_PRIVATE)")
    s.far("m[0] = 98")
    s.home("put('new', b'z' * 9000) and os.rename('new', 'lib')")
    s.tour(*ROUTE)
    s.far("m[:] == b'b' + b'a' * 8999, b'/lib (deleted)' in get('/proc/self/maps')", (True, True))
    s.far("m.close()")


main(sys.argv[1:])
