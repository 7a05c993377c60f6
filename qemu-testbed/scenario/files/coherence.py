"""Cases for cached pages, names and mount flags. Usage as for cases.py."""
import ctypes
import errno
import itertools
import os
import select
import struct
import sys

from runner import case, main
from stage import PATIENCE_S, Stage, eventually, job, sh

PAGE = 4096


def recalls() -> int:
    return int(sh("cat /proc/sys/holon/tree/recalls"))


def mount_ext4(s: Stage) -> None:
    sh(f"cd {s.dir} && mkfs.ext4 -qF image 8M && mount -m image m && chown user m")


def total(path: str, key: str) -> int:
    """Adds up the values of a key in a cgroup's memory.stat or io.stat."""
    with open(path) as file:
        words = file.read().replace("=", " ").split()
    return sum(int(value) for word, value in itertools.pairwise(words) if word == key)


@case
def opener_waits_for_all_dirty_pages(s: Stage) -> None:
    """The pages are scattered, so that writing them back takes many round trips."""
    count, step = 3000, 2 * PAGE
    udp = "udp = node_socket()"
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
    if "overlay" not in sh("modprobe -q overlay; cat /proc/filesystems"):
        print("skipped, because this kernel has no overlayfs")
        return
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
def links_pipes_and_mappings_follow_renames(s: Stage) -> None:
    s.home("put('a', b'x'); os.link('a', 'twin'); os.mkfifo('p')")
    s.far("fds = [os.open('a', os.O_RDONLY), os.open('p', os.O_RDWR)]")
    s.far("m = mmap.mmap(fds[0], 0, prot=1)")
    s.home("os.rename('a', 'b'); os.rename('p', 'q'); os.rename('twin', 'other')")
    s.far("[os.readlink(f'/proc/self/fd/{fd}') for fd in fds]", [f"{s.dir}/b", f"{s.dir}/q"])
    s.far(f"b'{s.dir}/b' in get('/proc/self/maps').split()", True)
    s.far("for fd in fds: os.close(fd)")
    s.tour("node3", "node2")
    s.far("(m[:], m.close())", (b"x", None))


@case
def protections_of_the_home_apply(s: Stage) -> None:
    """The runner has turned them off on node2. Level 1 meets new names, and level 2 cached ones."""
    sh(f"cd {s.dir} && mkdir -m 1777 all && mkdir -m 1775 group && chgrp user group && "
       "for d in all group; do : >$d/f; mkfifo $d/p; chmod 666 $d/?; done && "
       "ln -s .. all/l && chown -h nobody all/? group/?")
    usual = sh("cd /proc/sys && grep . fs/protected_* | tr : = | xargs")
    try:
        for level in (1, 0, 2):
            sh(f"cd /proc/sys/fs && echo {level} | tee protected_regular protected_fifos && "
               f"echo {min(level, 1)} | tee protected_symlinks protected_hardlinks")
            for path, least in (("all/f", 1), ("all/p", 1), ("group/f", 2), ("group/p", 2)):
                s.far(f"os.close(os.open({path!r}, os.O_RDWR | os.O_CREAT))",
                      "EACCES" if level >= least else None)
            sh(f"cd {s.dir} && ln -s .. all/new{level} && chown -h nobody all/new{level}")
            s.far(f"os.close(os.open('all/new{level}/', os.O_NOFOLLOW))",
                  "EACCES" if level else None)
            s.far("bool(os.stat('all/l'))", "EACCES" if level else True)
            s.far("bool(os.lstat('all/l') and os.stat('all/l/all')), get('all/f')", (True, b""))
            s.far("os.link('all/p', 'x') or os.unlink('x')", "EPERM" if level else None)
    finally:
        sh(f"sysctl -qw {usual}")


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


@case
def storage_manager_can_deny_truncation(s: Stage) -> None:
    pre_content_class, mark_add, pre_access, deny = 8, 1, 1 << 20, 2
    libc = ctypes.CDLL(None, use_errno=True)
    group = libc.fanotify_init(pre_content_class, os.O_RDONLY)
    if group < 0:
        assert ctypes.get_errno() == errno.ENOSYS
        print("skipped: this kernel has no fanotify")
        return
    mount_ext4(s)
    try:
        s.home("put('m/f', b'ab')", 2)
        path = f"{s.dir}/m/f".encode()
        assert libc.fanotify_mark(group, mark_add, ctypes.c_uint64(pre_access), -1, path) == 0
        s.far("fd = os.open('m/f', os.O_RDWR)")
        s.far.begin("os.ftruncate(fd, 1)")
        assert select.select([group], [], [], PATIENCE_S)[0], "there is no pre-content event"
        fd = struct.unpack_from("IBBHQi", os.read(group, PAGE))[-1]
        os.write(group, struct.pack("iI", fd, deny))
        os.close(fd)
        s.far.gave("EPERM")
        s.far("os.close(fd)")
    finally:
        os.close(group)
        sh(f"umount -l {s.dir}/m")


@case
def pipe_buffers_count_against_the_user(s: Stage) -> None:
    """Above fs.pipe-user-pages-soft, a user's new pipes get two pages."""
    s.home(f"""os.mkfifo('p'); hogs = list(os.pipe())
while fcntl.fcntl(hogs[-1], fcntl.F_GETPIPE_SZ) > {2 * PAGE}:
 perform('fcntl.fcntl(hogs[-1], fcntl.F_SETPIPE_SZ, 1 << 20)'); hogs += os.pipe()""")
    s.far("p = open('p', 'r+b', 0)")
    s.home("with open('p', 'r+b', 0) as p: size = fcntl.fcntl(p, fcntl.F_GETPIPE_SZ)")
    s.home("for fd in hogs: os.close(fd)")
    s.far("p.close()")
    s.home("size", 2 * PAGE)


@case
def job_is_charged_for_handles_and_reads(s: Stage) -> None:
    """It needs a new job: the I/O controller has to be enabled when the job starts."""
    if not s.differs:
        return
    links, size, users = 500, 1 << 20, "/sys/fs/cgroup/user.slice/user-1000.slice"
    accounting = "systemctl set-property --runtime user-1000.slice IOAccounting="
    mount_ext4(s)
    sh(f"{accounting}yes")
    try:
        s.home(f"put('m/f', b'x' * {size}); [os.symlink('f', f'm/{{n}}') for n in range({links})]")
        sh(f"dd of={s.dir}/m/f oflag=nocache conv=notrunc,fdatasync count=0 status=none")
        eventually("the I/O controller", lambda: os.path.exists(f"{users}/io.stat"))
        other = job("node2")
        line = other.ask(f"os.chdir('{s.dir}/m') or get('/proc/self/cgroup').decode()")
        memory = f"/sys/fs/cgroup{line.split(':')[2].strip()}/memory.stat"
        other.move("node2")
        other("None")
        slab, read = total(memory, "slab_unreclaimable"), total(f"{users}/io.stat", "rbytes")
        other(f"all(os.lstat(str(n)) for n in range({links})), len(get('f'))", (True, size))
        eventually("the handles to be charged",
                   lambda: total(memory, "slab_unreclaimable") > slab + 200 * links)
        eventually("the reads to be charged",
                   lambda: total(f"{users}/io.stat", "rbytes") >= read + size)
        other.end()
    finally:
        sh(f"umount -l {s.dir}/m; {accounting}no")


main(sys.argv[1:])
