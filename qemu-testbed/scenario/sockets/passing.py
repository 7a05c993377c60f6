"""Cases for open files of the home that processes pass to each other, or leave to a daemon. Usage
as for files/cases.py."""
import sys

from runner import case, main
from stage import DEFAULT_RUN, Actor, Stage, process

HELPERS = """
from socket import *
def connected(path):
    client = socket(AF_UNIX)
    client.connect(path)
    return client
def listener(path):
    server = socket(AF_UNIX)
    server.bind(path)
    server.listen()
    return server
def send(end, fd):
    send_fds(end, [b'.'], [fd])
def receive(end):
    return recv_fds(end, 1, 1)[1][0]
def batch(text):
    'An unlinked file in /dev/shm with its mapping, as a worker of PyTorch makes it.'
    fd = os.open(name := f'/dev/shm/batch-{os.getpid()}', os.O_RDWR | os.O_CREAT | os.O_EXCL)
    os.ftruncate(fd, 65536)
    memory = mmap.mmap(fd, 0)
    os.unlink(name)
    memory[:] = text * 65536
    return fd, memory
def send_batch(end, text):
    fd, memory = batch(text)
    with memory:
        send(end, fd)
    os.close(fd)
def receive_batch(end):
    with mmap.mmap(fd := receive(end), 0) as memory:
        os.close(fd)
        return bytes(set(memory[:]))
"""


def connect(receiver: Actor, sender: Actor, path: str = "sock") -> None:
    """Gives both actors an end `unix` of a connection."""
    for actor in (receiver, sender):
        actor(HELPERS)
    receiver(f"server = listener({path!r})")
    sender(f"unix = connected({path!r})")
    receiver("unix = server.accept()[0]; server.close()")


def has_stayed(s: Stage) -> bool:
    return not s.is_spread or process(s.far.mark)["node"] == "node2"


def unbalanced(s: Stage) -> Actor:
    """An actor that the guard does not take home."""
    actor = Actor("clusterctl run --no-balance -- python3")
    actor(f"os.chdir({s.dir!r})")
    if s.is_spread:
        actor.move("node2")
    return actor


@case
def a_passed_file_has_one_position(s: Stage) -> None:
    for receiver, path in ((s.home, "first"), (s.third, "second")):
        connect(receiver, s.far, path)
        s.far("fd = os.open('data', os.O_RDWR | os.O_CREAT | os.O_TRUNC); os.write(fd, b'ab')")
        s.far("send(unix, fd); os.write(fd, b'cd')")
        receiver("fd = receive(unix); os.write(fd, b'ef')")
        s.far("os.writev(fd, [b'g', b'h']), os.lseek(fd, 1, 0), os.read(fd, 2)", (2, 1, b"bc"))
        receiver("os.read(fd, 2), fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND)", (b"de", 0))
        s.far("os.write(fd, b'i'), os.pread(fd, 99, 0)", (1, b"abcdefghi"))
        s.far("fcntl.flock(fd, fcntl.LOCK_EX)")
        receiver("fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB), os.lseek(fd, 3, 0)", (None, 3))
        assert has_stayed(s)
        s.tour("node1")
        s.far("os.read(fd, 1), os.close(fd)", (b"d", None))
        receiver("os.read(fd, 1), os.close(fd)", (b"e", None))
        s.home("with open('data') as file: fcntl.flock(file, fcntl.LOCK_EX)")
        s.tour("node2")


@case
def a_splice_and_appends_keep_to_the_shared_position(s: Stage) -> None:
    connect(s.home, s.far)
    s.far("fd = os.open('data', os.O_RDWR | os.O_CREAT); source, sink = os.pipe()")
    s.far("if not (child := os.fork()): os._exit(os.splice(source, fd, 9))")
    s.far("while get(f'/proc/{child}/stat').split()[2] != b'S': os.sched_yield()")
    s.far("send(unix, fd), os.write(sink, b'ab'), os.waitpid(child, 0)[1] >> 8", (None, 2, 2))
    s.home("fd = receive(unix); os.write(fd, b'cd')")
    s.far("memory = mmap.mmap(os.open('data', os.O_RDONLY), 4, prot=mmap.PROT_READ); memory[0]")
    s.far("os.write(fd, b'e'), os.lseek(fd, 0, 0), os.write(fd, b'A')", (1, 0, 1))
    s.far("memory[:], os.pwritev(fd, [b'f'], -1, os.RWF_APPEND)", (b"Abcd", 1))
    s.home("os.lseek(fd, 0, os.SEEK_CUR), get('data'), os.close(fd)", (6, b"Abcdef", None))
    s.far("memory.close(); os.close(fd); os.close(source); os.close(sink)")


@case
def the_home_maps_a_file_from_another_node(s: Stage) -> None:
    worker = unbalanced(s)
    connect(s.home, worker)
    worker("fd, memory = batch(b'x'); memory.close(); send(unix, fd); os.close(fd)")
    s.home("receive_batch(unix)", b"x")
    worker.end()
    connect(s.home, s.far, "second")
    s.far("fd, memory = batch(b'y'); send(unix, fd); os.close(fd)")
    s.home("memory = mmap.mmap(fd := receive(unix), 0); memory[0] = 0; os.close(fd)")
    s.far("memory[:2], memory.close()", (b"\0y", None))
    s.home("memory.close()")
    s.comes_back(s.far)


@case
def a_tree_stays_while_it_passes_files_within_itself(s: Stage) -> None:
    s.far(HELPERS)
    s.far("server = listener('sock')")
    s.far("""if not (child := os.fork()):
 end = connected('sock')
 while text := end.recv(1): send_batch(end, text)
 os._exit(0)""")
    s.far("unix = server.accept()[0]; server.close()")
    s.far("b''.join(unix.send(bytes([it])) and receive_batch(unix) for it in range(65, 91))",
          b"ABCDEFGHIJKLMNOPQRSTUVWXYZ")
    assert has_stayed(s)
    for node in ("node3", "node1"):
        s.far("unix.send(b'z'), unix.recv(1, MSG_PEEK)", (1, b"."))
        s.tour(node)
        s.far("receive_batch(unix)", b"z")
        s.comes_back(s.far)
    s.far("unix.close(), os.waitpid(child, 0)[1]", (None, 0))


@case
def a_file_in_flight_keeps_its_position(s: Stage) -> None:
    s.far(HELPERS)
    s.far("server = listener('sock'); near = connected('sock'); unix = server.accept()[0]")
    s.far("put('data', b'abcdef'); fd = os.open('data', os.O_RDONLY)")
    s.far("for _ in range(3): send(near, fd)")
    s.far("os.read(fd, 1), os.close(fd)", (b"a", None))
    for node, text in (("node3", b"b"), ("node1", b"c"), ("node2", b"d")):
        s.far("os.read(fd := receive(unix), 1), os.close(fd)", (text, None))
        s.tour(node)
    s.far("for end in (server, near, unix): end.close()")


@case
def a_daemon_shares_the_position_with_its_parent(s: Stage) -> None:
    actor = unbalanced(s)
    actor("os.mkfifo('go'); fd = os.open('data', os.O_RDWR | os.O_CREAT); os.write(fd, b'a')")
    actor("""if not (child := os.fork()):
 os.setsid()
 if not os.fork(): os.write(fd, get('go')); put('go', b'')
 os._exit(0)""")
    actor("os.waitpid(child, 0)[1]", 0)
    if s.is_spread:
        actor.move("node1")
    actor("os.write(fd, b'b'), put('go', b'c'), get('go'), os.write(fd, b'd')", (1, 1, b"", 1))
    actor("mmap.mmap(fd, 0)[:]", b"abcd")
    actor.end()


@case
def calls_store_to_a_file_with_a_second_writer(s: Stage) -> None:
    s.home("put('m', b'..'); os.mkfifo('pipe'); writer = open('m', 'r+b', 0)")
    s.far("libc = c_library(); file = open('m', 'r+b'); text = os.open('pipe', os.O_RDWR)")
    s.home("put('pipe', b'abcd')", 4)
    s.far("at = ctypes.c_long(libc.mmap(None, 1, 1, mmap.MAP_SHARED, file.fileno(), None))")
    s.far("libc.mprotect(at, 1, 3), libc.read(text, at, 2), libc.munmap(at, 1)", (0, 2, 0))
    s.home("writer.read()", b"ab")
    s.comes_back(s.far)
    s.far("maps_fixed(file.fileno()), file.close(), os.close(text)", (True, None, None))
    s.home("writer.close()")
    s.comes_back(s.far)


@case
def rare_calls_give_the_result_of_the_home(s: Stage) -> None:
    s.far(HELPERS)
    s.far("source, sink = os.pipe(); os.write(sink, b'.')")
    s.far("put('data', b'ab'); fd = os.open('data', os.O_RDONLY)")
    s.far("os.preadv(fd, [bytearray(2)], 0, os.RWF_NOWAIT)", 2)
    s.comes_back(s.far)
    s.far("os.makedirs('closed/open'); os.chdir('closed/open'); os.chmod('..', 0)")
    s.far("listener('sock').close(), os.chmod('..', 0o700)", (None, None))
    s.comes_back(s.far)
    s.far(f"os.chdir({s.dir!r})")
    connect(s.home, s.far)
    s.far("send(unix, source)")
    s.home("got = receive(unix); spare = os.pipe()")
    s.home("c_library().tee(got, spare[1], 1, 0)", 1)
    s.far("for it in (source, sink, fd): os.close(it)")
    s.comes_back(s.far)


main(sys.argv[1:], start=DEFAULT_RUN)
