"""Cases for processes that move with anonymous shared memory, memfds and System V segments. Usage
as for cases.py."""
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from runner import case, main
from stage import ROUTE, Stage, assert_refused, eventually, process, sh

LARGE = 64 << 20

# A child keeps checking and advancing a counter that is spread over the memory `m`.
COUNTER = """
import time
words = memoryview(m).cast('q')
def place(count):
    return 512 * (count * 37 % (len(words) // 512 - 1) + 1)
if not (child := os.fork()):
    count = 0
    while not words[1]:
        if words[0] != count or words[place(count)] != count:
            os._exit(1)
        count += 1
        words[0] = words[place(count)] = count
        time.sleep(0.01)
    os._exit(0)
def stop():
    words[1] = 1
    status = os.waitpid(child, 0)[1]
    words.release()
    return status
"""

SYSV = """
libc = c_library()
libc.shmat.restype = ctypes.c_long
def attachments():
    status = ctypes.create_string_buffer(112)
    return libc.shmctl(segment, 2, status) or struct.unpack_from('q', status, 88)[0]
def attach():
    return (ctypes.c_char * 8192).from_address(libc.shmat(segment, None, 0))
def maps(name):
    return get('/proc/self/maps').count(name)
"""


def at_home(s: Stage) -> None:
    if process(s.far.mark)["node"] != "node1":
        s.tour("node1")


def counter(name: str) -> int:
    return int(Path(f"/proc/sys/holon/tree/{name}").read_text())


def map_a_file_on_node2(s: Stage) -> None:
    at_home(s)
    s.tour("node2")
    s.far("put('file', b'home')", 4)
    s.far("with open('file', 'r+b') as file: m = mmap.mmap(file.fileno(), 0)")


def count_on_tour(s: Stage, name: bytes) -> None:
    s.far(COUNTER)
    for node in ROUTE:
        s.tour(node)
        seen = s.far.ask("words[0]")
        eventually("the child to count on", lambda: s.far.ask("words[0]") > seen)  # noqa: B023
        s.far(f"get('/proc/self/maps').count({name!r})", 1)
    s.far("stop()", 0)


@case
def large_anonymous_memory(s: Stage) -> None:
    at_home(s)
    s.far(f"m = mmap.mmap(-1, {LARGE}); m[-4:] = b'last'")
    count_on_tour(s, b"/dev/zero (deleted)")
    s.far("m[-4:]", b"last")
    s.far("m[-1] = 1; m.madvise(mmap.MADV_REMOVE)")
    s.far("m[-4:]", bytes(4))
    s.far("m.close()")


@case
def stores_beyond_two_gibibytes(s: Stage) -> None:
    map_noreserve = 0x4000
    s.far(f"m = mmap.mmap(-1, 3 << 30, mmap.MAP_SHARED | {map_noreserve})")
    assert process(s.far.mark)["node"] == "node1"
    s.tour("node2")
    s.far("m[-4:] = b'last'")
    s.tour("node3")
    s.far("m[-4:], m.close()", (b"last", None))


@case
def a_memfd_is_created_and_opened_again_at_home(s: Stage) -> None:
    s.far("fd = os.memfd_create('m'); os.ftruncate(fd, 4); m = mmap.mmap(fd, 0)")
    s.comes_back(s.far)
    s.far("m[:] = b'away'")
    s.far("get(f'/proc/self/fd/{fd}')", b"away")
    assert process(s.far.mark)["node"] == "node1"
    s.far("m.close(); os.close(fd)")


@case
def memfd_with_its_descriptor(s: Stage) -> None:
    at_home(s)
    s.far("fd = os.memfd_create('pool', os.MFD_ALLOW_SEALING); os.ftruncate(fd, 1 << 20)")
    s.far("m = mmap.mmap(fd, 0); _ = fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)")
    count_on_tour(s, b"/memfd:pool (deleted)")
    s.far("m[100:102] = b'ab'; _ = os.pwrite(fd, b'cd', 102)")
    s.far("os.pread(fd, 4, 100), m[100:104]", (b"abcd", b"abcd"))
    s.far("os.ftruncate(fd, 1)", "EPERM")
    s.far("with mmap.mmap(fd, 0) as second: second[104] = 101")
    s.far("fcntl.fcntl(fd, fcntl.F_GET_SEALS) == fcntl.F_SEAL_SHRINK, m[104]", (True, 101))
    s.far("m.close(); os.close(fd)")


@case
def stores_of_an_exited_child_move_with_the_descriptor(s: Stage) -> None:
    at_home(s)
    s.far("fd = os.memfd_create('m'); os.ftruncate(fd, 4)")
    s.tour("node2")
    s.far("if not (child := os.fork()): m = mmap.mmap(fd, 0); m[:] = b'last'; os._exit(0)")
    s.far("os.waitpid(child, 0)[1]", 0)
    s.tour("node3")
    s.far("os.pread(fd, 4, 0), os.close(fd)", (b"last", None))


@case
def the_source_of_a_move_is_no_second_writer(s: Stage) -> None:
    if not s.differs:
        return
    open_and_map = "with open('file', 'r+b') as file: m = mmap.mmap(file.fileno(), 0)"
    set_stream = "clusterctl run --on node2 -- sysctl -q holon.postcopy.stream="
    at_home(s)
    s.far("put('file', b'home')", 4)
    s.far(open_and_map)
    # Without the background fetch, the old address space stays on the source.
    sh(f"{set_stream}0")
    try:
        s.tour("node2")
        s.far("m.close()")
        s.far(open_and_map)
        s.far("m[:] = b'away'; m.close()")
        assert process(s.far.mark)["node"] == "node2"
    finally:
        sh(f"{set_stream}1")
    s.home("get('file')", b"away")


@case
def opening_a_mapped_file_again_keeps_its_pages(s: Stage) -> None:
    if not s.differs:
        return
    map_a_file_on_node2(s)
    before = counter("recalls")
    for byte in range(20):
        s.far(f"m[0] = {byte}")
        s.far("get('file')[0]", byte)
    assert counter("recalls") - before < 10
    s.far("m.close()")


@case
def unmapping_a_second_mapping_keeps_the_pages(s: Stage) -> None:
    """Each new backend of PostgreSQL maps a segment that the others have mapped, too."""
    if not s.differs:
        return
    map_a_file_on_node2(s)
    before = counter("recalls")
    for byte in range(20):
        s.far(f"with open('file', 'r+b') as f, mmap.mmap(f.fileno(), 0) as two: two[0] = {byte}")
        s.far("m[0]", byte)
    assert counter("recalls") - before < 10
    s.home("get('file')", b"\x13ome")
    s.far("m.close()")


@case
def a_writer_that_comes_during_the_move_is_noticed_without_a_store(s: Stage) -> None:
    if not s.differs:
        return
    at_home(s)
    s.far("put('file', b'home')", 4)
    s.far("with open('file', 'r+b') as file: m = mmap.mmap(file.fileno(), 0)")
    s.far("child = os.fork() or signal.pause()")
    before = counter("served")
    with ThreadPoolExecutor() as pool:
        moving = pool.submit(s.far.move, "node2", may_stay=True)
        # The target's requests follow the count of the writers.
        eventually("the preparation", lambda: counter("served") > before + 10 or moving.done())
        s.home("fd = os.open('file', os.O_RDWR)")
        moving.result()
    eventually("it to be at home", lambda: process(s.far.mark)["node"] == "node1")
    s.home("os.close(fd)")
    s.far("os.kill(child, 9); _ = os.waitpid(child, 0); m.close()")


@case
def a_removed_segment_lives_while_it_is_attached(s: Stage) -> None:
    at_home(s)
    s.far(SYSV)
    s.far("segment = libc.shmget(0, 8192, 0o600); m = attach(); _ = libc.shmctl(segment, 0, None)")
    s.far("m = memoryview(m).cast('B')")
    count_on_tour(s, b"/SYSV00000000 (deleted)")
    # This takes it home, where the other node's attachment ends a moment later.
    eventually("one attachment", lambda: s.far.ask("attachments()") == 1)
    s.tour("node2")
    s.far("libc.shmdt(m.obj), maps(b'/SYSV')", (0, 0))
    eventually("the segment to be destroyed", lambda: s.far.ask("attachments()") == -1)


@case
def a_new_attachment_at_home_brings_the_others_back(s: Stage) -> None:
    at_home(s)
    s.far(SYSV)
    s.far("""
segment = libc.shmget(0, 8192, 0o600)
os.mkfifo('attach')
def stays():
    get('attach')
    m = attach()
    put('seen', m[:3])
    while m[:3] != b'end':
        signal.sigtimedwait([], 0.05)
    put('seen', b'end')
    os._exit(0)
""")
    # An orphan in a session of its own is not part of the tree.
    s.far("middle = os.fork() or os._exit(0 if os.setsid() or os.fork() else stays())")
    s.far("os.waitpid(middle, 0)[1]", 0)
    s.far("m = attach()")
    s.tour("node2")
    s.far("m[:3] = b'one'")
    s.home("put('attach', b'')", 0)
    eventually("the first store", lambda: s.home.ask("get('seen')") == b"one")
    s.far("m[:3] = b'end'")
    eventually("the second store", lambda: s.home.ask("get('seen')") == b"end")
    assert process(s.far.mark)["node"] == "node1"
    s.far("libc.shmdt(m), libc.shmctl(segment, 0, None)", (0, 0))


@case
def objects_are_created_at_home(s: Stage) -> None:
    at_home(s)
    s.tour("node2")
    s.far(SYSV)
    s.far("queue = libc.msgget(0, 0o600)")
    assert process(s.far.mark)["node"] == "node1"
    s.far("libc.msgctl(queue, 0, None)", 0)


@case
def locked_memory_of_a_process_that_stays_does_not_move(s: Stage) -> None:
    if not s.is_spread:
        return
    at_home(s)
    s.far(f"m = mmap.mmap(-1, {LARGE})")
    lock = "c_library().mlock(ctypes.byref(ctypes.c_char.from_buffer(m)), 1)"
    s.far(f"if not (child := os.fork()): m[0] = 1 + {lock}; signal.pause()")
    eventually("the child to lock a page", lambda: s.far.ask("m[0]"))
    assert_refused(s.far, s.far.ask("child"), "a process outside the tree also uses")
    s.far("os.kill(child, 9); _ = os.waitpid(child, 0); m.close()")


@case
def a_shared_memfd_stays_while_it_accepts_seals(s: Stage) -> None:
    """The home's kernel would grant a seal against writes despite a mapping on another node."""
    if not s.is_spread:
        return
    at_home(s)
    s.far("fd = os.memfd_create('m', os.MFD_ALLOW_SEALING); os.ftruncate(fd, 4)")
    s.far("m = mmap.mmap(fd, 0); child = os.fork() or signal.pause()")
    s.far("m.close()")
    assert_refused(s.far, s.far.ask("child"), "a process outside the tree also uses")
    s.far("fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_WRITE)", "EBUSY")
    s.far("fcntl.fcntl(fd, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SEAL)", 0)
    moved = s.far.move_relative(s.far.ask("child"), "node3")
    assert moved.returncode == 0, moved.stderr
    s.far("os.kill(child, 9); _ = os.waitpid(child, 0); os.close(fd)")


main(sys.argv[1:])
