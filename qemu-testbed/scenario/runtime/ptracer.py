"""Under Yama, a process that has moved can be read by exactly those whom it has permitted that."""
from stage import Actor

FAMILY = """
libc, word, PR_SET_PTRACER = c_library(), ctypes.c_long(7), 0x59616d61
def can_read(pid):
    own, theirs = ((ctypes.c_ulong * 2)(ctypes.addressof(word), 8) for _ in range(2))
    return libc.process_vm_readv(pid, own, 1, theirs, 1, 0) == 8
def child(*tracers):
    ready, report = os.pipe()
    if not (pid := os.fork()):
        for tracer in tracers:
            libc.prctl(PR_SET_PTRACER, tracer, 0, 0, 0)
        os.close(report)
        signal.pause()
    os.close(report)
    os.read(ready, 1)
    return pid
def read_by_sibling():
    if not (pid := os.fork()):
        os._exit(sum(can_read(it) << at for at, it in enumerate(children)))
    return os.waitpid(pid, 0)[1] >> 8
other = child()
children = [child(-1), child(os.getpid()), other, child(other), child(-1, 0)]
"""

actor = Actor("clusterctl run --no-balance -- python3")
actor(FAMILY)
actor("read_by_sibling()", 0b11)
for node in "node2", "node1":
    actor.move(node)
    actor("read_by_sibling()", 0b11)
actor("for pid in children: os.kill(pid, signal.SIGKILL)")
actor.end()
