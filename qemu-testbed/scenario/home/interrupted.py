"""A job that has unread data in a named pipe, and a child that exits at SIGUSR2.

The job prints a numbered line each second. At SIGUSR1 it checks the pipe and the child's exit
status, prints "ok", and exits with status 7.
"""
import os
import signal
import sys
import threading
import time

PIPE = "/tmp/interrupted"
GRACE_S = 3


def child() -> None:
    """Exits just before a thread, a timer or a blocked signal could end the process instead."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    os.kill(os.getpid(), signal.SIGTERM)
    exiting = threading.Event()

    def crash() -> None:
        exiting.wait()
        time.sleep(GRACE_S)
        os.write(1, b"a thread has outlived its process\n")
        os.abort()

    threading.Thread(target=crash).start()
    while not signal.sigtimedwait([signal.SIGUSR2], 1):
        pass
    exiting.set()
    signal.alarm(GRACE_S)
    os._exit(5)


def main() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])
    pid = os.fork()
    if pid == 0:
        child()
    os.mkfifo(PIPE)
    pipe = os.open(PIPE, os.O_RDWR)
    os.write(pipe, b"own")
    count = 0
    while not signal.sigtimedwait([signal.SIGUSR1], 1):
        count += 1
        os.write(1, b"%d\n" % count)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 5
    assert os.read(pipe, 100) == b"own"
    os.unlink(PIPE)
    print("ok")
    sys.exit(7)


main()
