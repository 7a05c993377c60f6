"""Cases for cached pages, names and mount flags. Usage as for cases.py."""
import sys

from runner import case, main
from stage import Stage, eventually, sh

PAGE = 4096


def recalls() -> int:
    return int(sh("cat /proc/sys/holon/tree/recalls"))


@case
def opener_waits_for_all_dirty_pages(s: Stage) -> None:
    """The pages are scattered, so that writing them back takes many round trips."""
    count, step = 3000, 2 * PAGE
    udp = "import _socket; udp = _socket.socket(_socket.AF_INET, _socket.SOCK_DGRAM)"
    s.enter("/tmp")
    s.home(f"{udp}; udp.bind(('10.77.0.1', 0))")
    address = s.home.ask("udp.getsockname()")
    s.far(f"{udp}; os.mkfifo('p'); p = open('p', 'r+b', 0); f = open('m', 'w+b')")
    s.far(f"f.truncate({count * step}); m = mmap.mmap(f.fileno(), 0); f.close()")
    # A datagram bypasses Holon, whereas a reply on standard output would flush the pages first.
    s.far.begin(f"m[::{step}] = b'a' * {count}; udp.sendto(b'.', {address}); p.read(1)")
    s.home("udp.recv(1)", b".")
    s.home(f"get('m')[::{step}].count(b'a')", count)
    s.home("put('p', b'.')", 1)
    s.far.gave()
    s.far("m.close(); p.close(); udp.close()")
    s.home("udp.close(); os.unlink('m')")


@case
def killed_mapper_loses_no_store(s: Stage) -> None:
    count, step = 500, 2 * PAGE
    s.home(f"_ = put('m', bytes({count * step})); f = open('m', 'rb', 0)")
    s.far("if not (child := os.fork()):\n m = mmap.mmap(os.open('m', os.O_RDWR), 0)\n"
          f" m[::{step}] = b'a' * {count}; os.kill(os.getpid(), 9)")
    s.far("os.waitpid(child, 0)[1]", 9)
    s.home(f"(f.read()[::{step}].count(b'a'), f.close())", (count, None))


@case
def own_write_shows_in_mapping(s: Stage) -> None:
    s.far("_ = put('m', b'.'); fd = os.open('m', os.O_RDWR); m = mmap.mmap(fd, 0, prot=1)")
    s.far("[n for n in range(30) if os.pwrite(fd, bytes([n]), 0) and m[0] != n]", [])
    s.far("m.close(); os.close(fd)")


@case
def brief_mapping_at_home(s: Stage) -> None:
    """On tmpfs a store changes no time stamp, and the mapping is gone before it can be polled."""
    s.enter("/dev/shm")
    s.home("_ = put('m', b'0'); fd = os.open('m', os.O_RDWR)")
    s.far("with open('m') as f: m = mmap.mmap(f.fileno(), 0, prot=1)")
    for byte in b"123":
        s.far("before = m[0]")
        s.home(f"with mmap.mmap(fd, 1) as m: m[0]; m[0] = {byte}")
        eventually("the store to show", lambda: s.far.ask("m[0] != before"))
        s.far("m[0]", byte)
    s.far("m.close()")
    s.home(f"os.close(fd); os.unlink('m'); os.rmdir({s.dir!r})")


@case
def append_flag_on_overlay(s: Stage) -> None:
    sh(f"cd {s.dir} && mkdir l u w m && chown user u && "
       "mount -t overlay -o lowerdir=l,upperdir=u,workdir=w overlay m")
    s.far(f"f = open('m/x', 'a+b', 0); f.write(b'a' * {PAGE}); m = mmap.mmap(f.fileno(), 0)")
    s.far("m[0] = 66; m.flush(); m.close(); fcntl.fcntl(f, fcntl.F_SETFL, 0)")
    s.far("(os.pwrite(f.fileno(), b'C', 1), f.close())", (1, None))
    s.home("(get('m/x')[:3], len(get('m/x')))", (b"BCa", PAGE))
    sh(f"umount -l {s.dir}/m")


@case
def unwanted_events_cost_nothing(s: Stage) -> None:
    create = 256
    writes = "with open('f', 'wb', 0) as f: [f.write(b'x') for _ in range(200)]"
    for is_closed in (True, False):
        s.far(f"fd = watch('.', {create})" + "; os.close(fd)" * is_closed)
        before = recalls()
        s.home(writes)
        assert recalls() - before < 20, f"{recalls() - before} recalls for 200 writes"
    s.home("put('g', b'')", 0)
    s.far("events(fd)", [(create, b"g")])
    s.far("fd = watch('.', 2)")
    s.home("put('g', b'x', os.O_APPEND)", 1)
    s.far("events(fd)", [(2, b"g")])


@case
def open_file_follows_renames(s: Stage) -> None:
    name = "os.readlink(f'/proc/self/fd/{f.fileno()}')"
    s.far("_ = put('a', b'x'); os.mkdir('d'); f = open('a')")
    for changer, old, new in ((s.home, "a", "b"), (s.third, "b", "d/c"), (s.far, "d/c", "e")):
        changer(f"os.rename({old!r}, {new!r})")
        s.far(f"({name}, os.path.exists({old!r}))", (f"{s.dir}/{new}", False))
    s.home("os.unlink('e')")
    s.far(f"({name}, f.read(), f.close())", (f"{s.dir}/e (deleted)", "x", None))


@case
def nosymfollow_mount(s: Stage) -> None:
    sh(f"mount -m -t tmpfs -o nosymfollow links {s.dir}/m")
    s.far("_ = put('m/a', b''); os.symlink('a', 'm/l')")
    for _ in range(2):
        s.far("get('m/l')", "ELOOP")
        s.far("os.readlink('m/l')", "a")
    sh(f"umount -l {s.dir}/m")


@case
def append_only_file(s: Stage) -> None:
    s.far("put('a', b'x')", 1)
    sh(f"chattr +a {s.dir}/a")
    try:
        s.far("f = open('a', 'a+b')")
        s.far("mmap.mmap(f.fileno(), 0)", "EACCES")
        s.far("f.close()")
    finally:
        sh(f"chattr -a {s.dir}/a")


@case
def stat_does_not_automount(s: Stage) -> None:
    point = f"{s.dir}/auto"
    is_mounted = f"grep -c '^lazy {point} ' /proc/mounts; true"
    sh(f"systemd-mount -q --automount=yes -t tmpfs lazy {point}")
    try:
        s.far("stat.S_ISDIR(os.lstat('auto').st_mode)", True)
        assert sh(is_mounted) == "0\n"
        s.far("put('auto/a', b'x')", 1)
        assert sh(is_mounted) == "1\n"
    finally:
        sh(f"umount -l {point}; systemctl stop $(systemd-escape -p {point}).automount")


@case
def syncfs_reports_failed_writes(s: Stage) -> None:
    """The image is sparse, and the tmpfs below it has no room for its blocks."""
    sh(f"cd {s.dir} && mount -m -t tmpfs -o size=2m small t && "
       "mkfs.ext4 -qF -O ^has_journal t/image 32M && mount -m t/image m && chown user m")
    try:
        s.far("f = open('m/f', 'wb', 0); libc = c_library()")
        s.far("libc.syncfs(f.fileno())", 0)
        s.far("f.write(b'x' * (3 << 20))", 3 << 20)
        s.far("(libc.syncfs(f.fileno()), f.close())", (-1, None))
    finally:
        sh(f"umount -l {s.dir}/m {s.dir}/t")


main(sys.argv[1:])
