"""Signals, groups and sessions of a family that is spread over three nodes."""
import ctypes
import errno
import os
import signal
import struct
import threading
from typing import Any

# A real-time signal is queued, so a duplicate shows. The other one follows it on the same path.
SIGNAL, LAST = signal.SIGRTMIN + 1, signal.SIGRTMIN + 2
PATIENCE_S = 20
NOBODY = 4_000_000
libc = ctypes.CDLL(None, use_errno=True)
ids = {"top": os.getpid()}


def checked(result: int) -> int | str:
    return errno.errorcode[ctypes.get_errno()] if result < 0 else result


def take(seconds: int = PATIENCE_S) -> tuple[str, int, bool, int] | None:
    """The sender, si_code, whether si_uid is right, and the value. libc would hide SI_TKILL."""
    info, wanted = ctypes.create_string_buffer(128), struct.pack("Q", 1 << SIGNAL - 1)
    if libc.syscall(128, wanted, info, struct.pack("qq", seconds, 0), 8) < 0:
        return None
    code, pid, uid, value = struct.unpack_from("8xi4xiIq", info)
    return name_of(pid), code, uid == os.getuid(), value


def name_of(pid: int) -> str:
    return {number: name for name, number in ids.items()}.get(pid, "another")


def place(pid: int) -> tuple[str, str]:
    return name_of(os.getpgid(pid)), name_of(os.getsid(pid))


def evaluate(code: str) -> Any:
    try:
        return eval(code, globals() | ids)
    except OSError as error:
        return errno.errorcode[error.errno or 0]


PIPES = {name: (os.pipe(), os.pipe())
         for name in ("left", "child", "right", "nephew", "thread", "loner")}


def serve(name: str) -> None:
    (orders, _), (_, replies) = PIPES[name]
    while True:
        known, code = eval(os.read(orders, 4096))
        ids.update(known)
        os.write(replies, repr(evaluate(code)).encode())


def fork(name: str) -> int:
    if not (pid := os.fork()):
        serve(name)
    return pid


def start_thread() -> int | None:
    thread = threading.Thread(target=serve, args=["thread"])
    thread.start()
    return thread.native_id


def ask(name: str, code: str) -> Any:
    if name == "top":
        return evaluate(code)
    (_, orders), (replies, _) = PIPES[name]
    os.write(orders, repr((ids, code)).encode())
    return eval(os.read(replies, 4096))


def show(name: str, code: str, *receivers: str) -> None:
    print(f"{name}: {code} = {ask(name, code)}", *(ask(it, "take()") for it in receivers))


def move(name: str, node: str) -> None:
    print("move", ids[name], node)
    input()


def single_receivers() -> None:
    for name in ("top", "right", "nephew"):
        show("child", f"os.kill({name}, SIGNAL)", name)
        show("left", f"checked(libc.sigqueue({name}, SIGNAL, ctypes.c_long(7 << 40)))", name)
        show("child", f"checked(libc.tgkill({name}, {name}, SIGNAL))", name)
        show("child", f"os.kill({name}, 0), place({name})")
    show("top", "os.kill(left, SIGNAL)", "left")
    show("child", "checked(libc.tgkill(right, thread, SIGNAL))", "thread")
    for code in ("os.kill(top, 99)", "os.kill(NOBODY, 0)", "os.killpg(NOBODY, 0)", "os.kill(1, 0)",
                 "os.getpgid(NOBODY)", "checked(libc.tgkill(top, thread, 0))",
                 "checked(libc.syscall(129, top, SIGNAL, bytes(128)))",
                 "checked(libc.syscall(129, top, SIGNAL, None))"):
        show("child", code)


def groups() -> None:
    for name in ("left", "child", "right", "nephew"):
        show(name, "name_of(os.getppid()), name_of(os.getpgrp()), place(0)")
    show("child", "os.kill(0, SIGNAL), take(0)", "top", "left", "right", "nephew", "loner")
    show("right", "os.killpg(top, SIGNAL), take(0)", "top", "left", "child", "nephew", "loner")
    show("left", "os.waitpid(-top, os.WNOHANG), os.waitid(os.P_PGID, top, os.WEXITED | os.WNOHANG)")
    show("child", "os.setpgid(0, 0), place(0)")
    show("nephew", "os.killpg(child, SIGNAL), place(child)", "child")
    show("child", "os.setpgid(0, top), place(0)")
    show("loner", "os.setsid(), place(0)")
    show("top", "os.killpg(loner, SIGNAL), place(loner)", "loner")
    os.kill(0, LAST)
    for name in ("top", "left", "child", "right", "nephew"):
        show(name, "bool(signal.sigtimedwait([LAST], PATIENCE_S)), take(0)")


def parent_death() -> None:
    move("child", "node3")
    show("child", "name_of(os.getppid()), place(0), libc.prctl(1, SIGNAL)")
    show("child", "os.kill(0, SIGNAL), take(0)", "top", "left", "right", "nephew")
    show("top", "os.kill(left, signal.SIGKILL), os.waitpid(left, 0)[1]", "child")
    show("child", "os.getppid() == left, place(0)")


signal.pthread_sigmask(signal.SIG_BLOCK, [SIGNAL, LAST])
for parent, name in (("top", "left"), ("left", "child"), ("top", "right"), ("right", "nephew"),
                     ("top", "loner")):
    ids[name] = ask(parent, f"fork({name!r})")
ids["thread"] = ask("right", "start_thread()")
try:
    for name, node in (("left", "node2"), ("right", "node2"), ("right", "node3"),
                       ("loner", "node2")):
        move(name, node)
    single_receivers()
    groups()
    parent_death()
finally:
    ask("right", "os.kill(nephew, 9), os.kill(child, 9)")
    for name in ("left", "right", "loner"):
        evaluate(f"os.kill({name}, 9)")
