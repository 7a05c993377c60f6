"""cases.py [NAME…]: everyday things that programs do with files together. Each runs with all actors
at home first, which shows that what it expects is right, and then with two of them moved."""
import errno
import os
import pty
import struct
import subprocess
import sys

from runner import case, main
from stage import AS_USER, BALANCED, RUN, Stage, eventually, process, sh


def together(s: Stage, code: str) -> list:
    for actor in s.all():
        actor.begin(code)
    return [actor.result() for actor in s.all()]


def is_told(s: Stage, kind: str) -> None:
    """The far actor has this event, unless this is the control. In a balanced job that depends on
    where the guard has left it."""
    if BALANCED:
        return
    its = process(s.far.mark)["id"]
    for line in (f"clusterctl events | grep -Fw {its}", f"clusterctl explain {its}"):
        assert (kind in sh(f"{line}; true")) == s.is_spread, line


@case
def memory(s: Stage) -> None:
    for path in ("/dev/shm/case", "/run/lock/case", "/tmp/case"):
        s.home(f"put({path!r}, b'a')", 1)
        s.far(f"put({path!r}, b'b', os.O_APPEND)", 1)
        s.third(f"(get({path!r}), os.unlink({path!r}))", (b"ab", None))
        s.far(f"get({path!r})", "ENOENT")


@case
def named_pipe(s: Stage) -> None:
    s.far("os.mkfifo('p')")
    s.far("put('p', b'', os.O_NONBLOCK)", "ENXIO")
    s.far("signal.alarm(1); get('p')", "EINTR")
    for reader, writer in ((s.home, s.far), (s.far, s.home), (s.third, s.far)):
        reader.begin("get('p')")
        writer("put('p', b'hi')", 2)
        reader.gave(b"hi")


@case
def locks(s: Stage) -> None:
    s.home("put('n', b'0')", 1)
    for call in ("flock", "lockf"):
        together(s, f"for _ in range(20):\n with open('lk', 'w') as f:\n"
                    f"  fcntl.{call}(f, fcntl.LOCK_EX); put('n', b'%d' % (int(get('n')) + 1))")
    s.home("get('n')", b"120")
    s.home("f = open('lk'); fcntl.flock(f, fcntl.LOCK_EX)")
    s.far("f = open('lk'); signal.alarm(1); fcntl.flock(f, fcntl.LOCK_EX)", "EINTR")
    s.home("f.close()")
    s.far("fcntl.flock(f, fcntl.LOCK_EX | fcntl.LOCK_NB)")
    s.far("f.close()")


@case
def scratch(s: Stage) -> None:
    s.far("os.mkdir('d'); f = open('d/f', 'w+b', 0); f.write(b'kept')")
    s.far("run('rm', '-r', 'd')", 0)
    s.home("os.listdir()", [])
    s.far("(os.pread(f.fileno(), 9, 0), f.close())", (b"kept", None))


@case
def told(s: Stage) -> None:
    for size in range(1, 61):
        s.all()[size % 3]("put('f', b'x', os.O_APPEND)", 1)
        assert together(s, "(os.stat('f').st_size, len(get('f')))") == [(size, size)] * 3


@case
def mappings(s: Stage) -> None:
    s.far("f = open('m', 'w+b'); f.truncate(200001); m = mmap.mmap(f.fileno(), 0); f.close()")
    s.home("f = open('m', 'rb', 0)")
    s.far("m[:] = b'a' * len(m)")
    s.home("(f.read() == b'a' * 200001, f.close())", (True, None))
    s.third("f = open('m'); m = mmap.mmap(f.fileno(), 0, prot=1); f.close(); m[0]")
    s.far("m[0] = 98; m.close()")
    s.third("m[:2]", b"ba")
    s.home("f = open('m', 'r+b', 0)")
    for text in (b"cc", b"dd"):
        s.home(f"os.pwrite(f.fileno(), {text}, 0)", 2)
        s.third("m[:2]", text)
    s.home("f.close()")
    s.third("m.close()")


@case
def two_writers(s: Stage) -> None:
    """Two nodes can't share a page: the second goes home, unless something keeps it."""
    maps = "m = mmap.mmap(f.fileno(), 0)"
    s.home(f"put('m', b'..'); f = open('m', 'r+b'); {maps}")
    s.far("f = open('m', 'r+b'); kept = pin()")
    s.far(maps, "ENODEV" if s.differs else None)
    is_told(s, "mapping-refused")
    s.far("kept.close()")
    s.far("maps_fixed(f.fileno())", not s.differs)
    s.far(f"{maps}; m[0] = 97")
    s.home("m[1] = 98")
    for actor in (s.home, s.far):
        actor("(m[:], m.close(), f.close())", (b"ab", None, None))
    assert ("mapping-at-home" in sh("clusterctl events")) or not s.differs
    s.comes_back(s.far)


@case
def later_writer(s: Stage) -> None:
    """Who has the mapping already goes home too, with its threads and children."""
    maps = "f = open('m', 'r+b'); m = mmap.mmap(f.fileno(), 0); f.close()"
    s.far(f"put('m', bytes(8)); {maps}")
    s.far("f = open('.aside', 'w+b'); f.truncate(1); aside = mmap.mmap(f.fileno(), 0); f.close()")
    s.far("os.unlink('.aside'); aside[0] = 7")
    s.far("def echo(at):\n while not m[0]: m[at] = 1\n m[at] = m[0]")
    s.far("if not (child := os.fork()): echo(1); os._exit(0)")
    s.far("from threading import Thread; all = [Thread(target=echo, args=[n]) for n in (2, 3, 4)]")
    s.far.begin("[thread.start() for thread in all]; echo(5)")
    eventually("all to store", lambda: s.home.ask("get('m')[1:6] == bytes([1]) * 5"))
    s.third(f"{maps}; m[0] = 9")
    s.far.gave()
    s.far("for thread in all: thread.join()")
    s.far("(os.waitpid(child, 0)[1], aside[0], aside.close())", (0, 7, None))
    for actor in (s.far, s.third):
        actor("(m[:7], m.close())", (bytes([9] * 6 + [0]), None))
    s.comes_back(s.far, s.third)
    s.home("f = open('m', 'r+b', 0)")
    s.far("with open('m', 'r+b') as f: stores_after_mprotect(f.fileno(), b'ab')")
    s.home("(f.read(2), f.close())", (b"ab", None))
    s.comes_back(s.far)


@case
def mapping_shared_with_parent(s: Stage) -> None:
    """A child that has to go home takes along who shares its memory, or stays with them."""
    maps = "mmap.mmap(os.open('m', os.O_RDWR), 0)"
    s.home("put('both', b'.'); put('m', b'.'); f = open('m', 'r+b')")
    s.far("with open('both', 'r+b') as f: both = mmap.mmap(f.fileno(), 0)")
    for byte, is_kept in ((97, True), (98, False)):
        s.far("lk = pin()" if is_kept else "lk.close()")
        child = f"lk.close(); both[0] = {byte}; os._exit(perform({maps!r}) == 'ENODEV')"
        s.far(f"if not (child := os.fork()): {child}")
        s.far("os.waitpid(child, 0)[1] != 0", is_kept and s.differs)
        s.far("(both[0], both.write_byte(0), both.seek(0))[0]", byte)
    s.far("both.close()")
    s.home("f.close()")
    s.comes_back(s.far)


@case
def named_semaphore(s: Stage) -> None:
    """One that waits for a futex stores nothing, and would never be woken."""
    name = os.path.basename(s.dir)
    s.far(f"sem = semaphore({name!r})")
    s.far.begin("(sem('wait'), sem('close'))")
    # The upper half of a semaphore counts its waiters.
    eventually("it to wait", lambda: s.home.ask(f"get('/dev/shm/sem.{name}')[4]"))
    s.home(f"sem = semaphore({name!r})")
    s.home(f"(sem('post'), sem('close'), os.unlink('/dev/shm/sem.{name}'))", (0, 0, None))
    s.far.gave((0, 0))
    s.comes_back(s.far)


@case
def stores_under_lock(s: Stage) -> None:
    s.home("put('m', b'.'); put('lk', b''); f = open('m', 'rb', 0); lk = open('lk')")
    s.far("with open('m', 'r+b') as f: m = mmap.mmap(f.fileno(), 0)")
    # It says nothing until it has heard from home: that would send the page.
    s.far("os.mkfifo('p'); p = open('p', 'r+b', 0)")
    for byte in b"abc":
        s.far("lk = open('lk'); fcntl.flock(lk, fcntl.LOCK_EX)")
        s.far.begin(f"m[0] = {byte}; lk.close(); p.read(1)")
        s.home("fcntl.flock(lk, fcntl.LOCK_EX) or os.pread(f.fileno(), 1, 0)", bytes([byte]))
        s.home("(fcntl.flock(lk, fcntl.LOCK_UN), put('p', b'.'))", (None, 1))
        s.far.gave()
    s.far("m.close(); p.close()")
    s.home("f.close(); lk.close()")


@case
def truncated_mapping(s: Stage) -> None:
    s.far("f = open('m', 'w+b'); f.truncate(1); m = mmap.mmap(f.fileno(), 0, mmap.MAP_PRIVATE)")
    s.far("m[0] = 1; f.truncate(0); f.truncate(1); f.close()")
    s.far("(m[0], m.close())", (0, None))


@case
def busy_directory(s: Stage) -> None:
    """Its names change too often for a grant, and its rights are lent all the same."""
    churn = "for n in range(30): put('d/f', b''); os.unlink('d/f')"
    s.far("os.mkdir('d')")
    for changer in s.all():
        s.far(churn)
        changer("os.chmod('d', 0o600)")
        s.far("os.stat('d/.')", "EACCES")
        changer("os.chmod('d', 0o700)")
        s.far(churn)
        changer("put('d/f', b'x')", 1)
        s.far("(os.listdir('d/.'), get('d/f'), os.unlink('d/f'))", (["f"], b"x", None))
        s.far("identity('d')", s.home.ask("identity('d')"))
    s.far(f"{churn}\ncalls = lambda: int(get('/proc/sys/holon/tree/calls')); before = calls()")
    s.far("for n in range(100): os.mkdir(f'd/{n}')")
    # The kernel looks a name up before it makes it.
    calls = s.far.ask("calls() - before")
    assert not s.differs or 100 <= calls < 270, f"{calls} calls went home"


@case
def stores_beside_writes(s: Stage) -> None:
    s.far("put('m', b'.'); fd = os.open('m', os.O_RDWR | os.O_APPEND); m = mmap.mmap(fd, 1)")
    s.far("if not (child := os.fork()):\n while True: m[0] = 97")
    s.far("while m[0] != 97: pass")
    s.far("sum(os.write(fd, b'b') for _ in range(40))", 40)
    s.far("os.kill(child, 9); os.waitpid(child, 0); m.close(); os.close(fd); os.sync()")
    s.home("get('m')", b"a" + b"b" * 40)


@case
def started(s: Stage) -> None:
    for _ in range(5):
        s.far("_ = put('x', get('/bin/true'))")
        s.home("run('./x')", 0)
    s.home("f = open('x', 'wb', 0); f.write(get('/bin/sleep'))")
    s.far("run('./x', '0')", "ETXTBSY")
    s.home("f.close()")
    s.far("child = os.posix_spawn('./x', ['x', '999'], {})")
    s.home("put('x', b'')", "ETXTBSY")
    s.far("os.kill(child, 9); os.waitpid(child, 0)")
    s.home("put('x', b'')", 0)


@case
def terminal(s: Stage) -> None:
    ours, its = pty.openpty()
    script = "echo ready; read x; read y </dev/tty; echo got-$y >/dev/tty # asks"
    child = subprocess.Popen([*AS_USER.split(), *RUN.split(), "sh", "-c", script],
                             stdin=its, stdout=its, stderr=its, cwd=s.dir)
    os.close(its)
    with open(ours, "r+b", 0) as screen:
        assert b"ready" in screen.readline()
        if s.is_spread:
            sh(f"clusterctl migrate {process('# asks')['id']} --to node2")
        screen.write(b"go\nyes\n")
        assert any(b"got-yes" in line for line in screen)
        assert child.wait() == 0
    s.far("get('/dev/tty')", "ENXIO")


@case
def two_kinds_of_terminal(s: Stage) -> None:
    """/dev/tty is the home's terminal for the shell, and a local one below `script`, which gets a
    devpts of its own for that."""
    ours, its = pty.openpty()
    inner = ("unshare -Urm sh -ec 'busybox mount -t devpts -o ptmxmode=666 pts /dev/pts; "
             "busybox mount -o bind /dev/pts/ptmx /dev/ptmx; "
             "script -qec \"echo inner >/dev/tty\" /dev/null </dev/null'")
    script = (f"echo ready; read x; for n in 1 2 3; do {inner} && echo outer >/dev/tty || exit; "
              "done # nested")
    child = subprocess.Popen([*AS_USER.split(), *RUN.split(), "sh", "-c", script],
                             stdin=its, stdout=its, stderr=its, cwd=s.dir)
    os.close(its)
    with open(ours, "r+b", 0) as screen:
        assert b"ready" in screen.readline()
        if s.is_spread:
            sh(f"clusterctl migrate {process('# nested')['id']} --to node2")
        screen.write(b"go\n")
        for word in 3 * [b"inner", b"outer"]:
            assert any(word in line for line in screen)
        assert child.wait() == 0


@case
def rotated(s: Stage) -> None:
    s.far("f = open('log', 'ab', 0); f.write(b'one')")
    s.home("os.truncate('log', 0)")
    s.far("f.write(b'two')", 3)
    s.home("os.rename('log', 'log.1'); put('log', b'')")
    s.tour("node3", "node2")
    s.far("f.write(b'three'); f.close()")
    s.home("(get('log'), get('log.1'))", (b"", b"twothree"))


@case
def rotated_under_a_busy_writer(s: Stage) -> None:
    s.far.begin("with open('log', 'ab', 0) as f:\n while not os.path.exists('end'): f.write(b'x')")
    s.home("put('log', b'', 0)", 0)
    for _ in range(20):
        s.home("while len(get('log')) < 3: pass")
        s.home("(set(get('log')), os.truncate('log', 0))", ({120}, None))
    s.home("put('end', b'')", 0)
    s.far.gave()


@case
def nameless(s: Stage) -> None:
    s.far("fd = os.open('.', os.O_TMPFILE | os.O_RDWR, 0)")
    for size, node in enumerate(("node3", "node1", "node2"), 1):
        s.far("os.write(fd, b'x')", 1)
        s.tour(node)
        s.far(f"(os.ftruncate(fd, {size}), mapped(fd) == crc32(b'x' * {size}))", (None, True))
    s.far("os.link(f'/proc/self/fd/{fd}', 'f', src_dir_fd=0); os.close(fd)")
    s.home("os.stat('f').st_size", 3)


@case
def exclusive(s: Stage) -> None:
    made = together(s, """[perform(f"put('{n}', b'x', os.O_EXCL)") for n in range(40)]""")
    assert all(sorted(map(str, tries)) == ["1", "EEXIST", "EEXIST"] for tries in zip(*made)), made
    together(s, "with open('log', 'ab', 0) as f: [f.write(b'%d\\n' % n) for n in range(200)]")
    s.home("sorted(map(int, get('log').split()))", sorted(3 * list(range(200))))


@case
def long_appends(s: Stage) -> None:
    """Nobody comes between the pieces of one."""
    s.enter("/tmp")
    for size, times in ((150_001, 12), (1 << 20, 2)):
        for byte, actor in enumerate(s.all()):
            record = f"bytes([{byte}]) * {size}"
            actor.begin(f"sum(put('{size}', {record}, os.O_APPEND) for _ in range({times}))")
        for actor in s.all():
            actor.gave(size * times)
        s.home(f"data = get('{size}')")
        s.home(f"all = [data[n:n + {size}] for n in range(0, len(data), {size})]")
        s.home("[one.count(one[0]) for one in all]", [size] * times * 3)
    s.far("data = os.urandom(2_500_000); _ = put('long', data)")
    s.home("crc32(get('long'))", s.far.ask("crc32(data)"))
    for actor in s.all():
        actor("data = all = None")


@case
def full(s: Stage) -> None:
    s.far("(os.mkdir('m'), put('m/below', b''), os.listdir('m'))", (None, 0, ["below"]))
    sh(f"mount -t tmpfs -o size=64k,noexec small {s.dir}/m")
    s.far("(os.listdir('m'), os.statvfs('m').f_blocks)", ([], 16))
    s.far("put('m/a', bytes(99999))", 65536)
    s.far("put('m/b', b'x')", "ENOSPC")
    s.far("(os.unlink('m/a'), put('m/b', b'x'))", (None, 1))
    s.far("os.rename('m/b', 'b')", "EXDEV")
    s.far("run('m/b')", "EACCES")
    s.far("os.rmdir('m')", "EBUSY")
    sh(f"umount -l {s.dir}/m")
    s.far("os.listdir('m')", ["below"])
    s.far("import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (10, -1))")
    s.far("put('f', bytes(99))", 10)
    s.far("put('f', b'x', os.O_APPEND)", "EFBIG")
    s.far("os.truncate('f', 11)", "EFBIG")
    s.far("resource.setrlimit(resource.RLIMIT_FSIZE, (-1, -1))")


@case
def read_only_mount(s: Stage) -> None:
    sh(f"mkdir {s.dir}/roots && mount -m --bind -o ro {s.dir}/roots {s.dir}/m")
    s.far("os.mkdir('m/d')", "EROFS")
    s.far("c_library().access(b'm', os.W_OK | os.X_OK), ctypes.get_errno()", (-1, errno.EACCES))
    sh(f"umount -l {s.dir}/m")


@case
def slow(s: Stage) -> None:
    s.far("with open('f', 'wb', 0) as f: [f.write(b'x') for _ in range(1000)]")
    is_told(s, "file-slow")


@case
def database(s: Stage) -> None:
    together(s, "import _sqlite3; db = _sqlite3.connect('db', timeout=300, isolation_level=None)")
    s.home("_ = db.execute('create table t as select 0 as n')")
    together(s, "for _ in range(10): db.execute('update t set n = n + 1')")
    s.far("db.execute('select * from t, pragma_integrity_check').fetchall()", [(30, "ok")])
    together(s, "db.close()")


@case
def many_names(s: Stage) -> None:
    s.enter("/tmp")
    s.home("put('0', b''); [os.link('0', str(n)) for n in range(1, 20000)]")
    s.far("sorted(map(int, os.listdir())) == list(range(20000))", True)
    s.far("[os.path.exists(str(n)) for n in (19999, 20000, 20001)]", [True, False, False])
    s.third("os.rename('19999', '20001')")
    s.far("[os.path.exists(str(n)) for n in (19999, 20000, 20001)]", [False, False, True])
    s.far("scan = os.scandir(); seen = [next(scan).name for _ in range(3000)]")
    s.tour("node3", "node2")
    s.far("sorted(seen + [entry.name for entry in scan]) == sorted(os.listdir())", True)
    s.far("put('x' * 256, b'')", "ENAMETOOLONG")


@case
def move_at_end_of_listing(s: Stage) -> None:
    """After each move, the first read of a newly opened ext4 directory is at its end."""
    names = ["a", "b", "c"]
    for node in ("node3", "node1", "node2"):
        s.home(f"os.mkdir('{node}'); [put('{node}/' + name, b'') for name in {names}]")
        s.far(f"fd = os.open('{node}', os.O_RDONLY); os.listdir(fd); os.lseek(fd, 0, os.SEEK_END)")
        s.tour(node)
        # listdir() starts at the descriptor's position, and rewinds it afterwards.
        s.far("os.listdir(fd)", [])
        s.far("sorted(os.listdir(fd))", names)
        s.far(f"[name for name in 'abcd' if os.path.exists('{node}/' + name)]", names)
        s.far("os.close(fd)")


@case
def renamed_directory(s: Stage) -> None:
    s.far("os.makedirs('a/b/c'); os.chdir('a/b/c')")
    s.home("os.mkdir('x'); os.rename('a/b', 'x/y')")
    s.far("(os.getcwd(), os.listdir('../..'))", (f"{s.dir}/x/y/c", ["y"]))
    s.third("os.listdir('x/y/c')", [])
    s.home("os.rename('x/y', 'a/z')")
    s.third("os.rename('a/z', 'z')")
    s.far("os.getcwd()", f"{s.dir}/z/c")


@case
def removed_directory(s: Stage) -> None:
    for remover in s.all():
        for removal in ("os.rmdir(d)", "os.mkdir(d + 'x'); os.rename(d + 'x', d)"):
            s.far(f"os.mkdir(d := '{s.dir}/d'); os.chdir(d); _ = os.stat('.')")
            remover(f"d = '{s.dir}/d'; {removal}; os.makedirs(d, exist_ok=True)")
            s.far("os.getcwd()", "ENOENT")
            s.far("(os.stat('.').st_nlink, os.rmdir(d))", (0, None))
    s.far(f"os.chdir({s.dir!r})")


@case
def watches(s: Stage) -> None:
    modify, attrib, closed, away, to, create, delete, gone = 2, 4, 8, 64, 128, 256, 512, 1024
    for watcher, changer in ((s.far, s.home), (s.far, s.third), (s.far, s.far), (s.home, s.far)):
        watcher(f"fd = watch('.', {modify | closed | away | to | create | delete})")
        changer("put('a', b'x'); os.rename('a', 'b'); os.unlink('b')")
        wanted = [(what, b"a") for what in (create, modify, closed, away)]
        watcher("events(fd)", wanted + [(to, b"b"), (delete, b"b")])
    s.far(f"put('a', b''); fd = watch('a', {modify | attrib | gone})")
    s.home("put('a', b'x', os.O_APPEND); os.unlink('a')")
    s.far("events(fd)[:3]", [(modify, b""), (attrib, b""), (gone, b"")])
    s.far(f"os.mkdir('d'); fd = watch('d', {gone})")
    s.home("os.rmdir('d')")
    s.far("events(fd)[:1]", [(gone, b"")])


@case
def rights(s: Stage) -> None:
    s.far("get('/etc/shadow')", "EACCES")
    s.far("os.link('/etc/shadow', 'x')", "EPERM")
    s.far("put('/etc/x', b'')", "EACCES")
    s.far("os.rmdir('/etc/passwd')", "EACCES")
    s.far("os.unlink('/etc/holon')", "EACCES")
    sh(f"echo a >{s.dir}/f")
    s.far("f = open('f')")
    # The owner, user 1000, the group, the mask, others.
    entries = [(1, 6, -1), (2, 0, 1000), (4, 4, -1), (16, 4, -1), (32, 4, -1)]
    acl = struct.pack("I", 2) + b"".join(struct.pack("HHi", *entry) for entry in entries)
    os.setxattr(f"{s.dir}/f", "system.posix_acl_access", acl)
    s.far("get('f')", "EACCES")
    s.far("(f.read(), f.close())", ("a\n", None))
    s.far("os.setxattr('.', 'system.posix_acl_default', os.getxattr('f', os.listxattr('f')[0]))")
    s.far("(put('g', b''), os.getxattr('g', 'system.posix_acl_access'))", (0, acl))


main(sys.argv[1:])
