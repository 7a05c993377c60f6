"""Two processes fill and empty the largest buffers of their connection in small steps.

Each step is a round trip while they are away, so both have to return, although their home is busy.
"""
import json
import os
import subprocess

from stage import AS_USER, PATIENCE_S, eventually, sh

PROGRAM = """
import os, signal
from socket import *
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
listener = create_server(('127.0.0.1', 0))
ends = create_connection(listener.getsockname()), listener.accept()[0]
# A writer would never find the buffers full if its peer began to read before that.
counts = os.pipe(), os.pipe()
for own, end in enumerate(ends):
    end.setsockopt(SOL_SOCKET, SO_SNDBUF, 1 << 30)
    end.setsockopt(SOL_SOCKET, SO_RCVBUF, 1 << 30)
    if os.fork():
        continue
    os.write(1, b'%d\\n' % os.getpid())
    signal.sigwait([signal.SIGUSR1])
    sent = 0
    try:
        while True:
            sent += end.send(bytes(4096), MSG_DONTWAIT)
    except BlockingIOError:
        end.shutdown(SHUT_WR)
    os.write(counts[own][1], b'%d' % sent)
    wanted = int(os.read(counts[1 - own][0], 99))
    os._exit(sum(map(len, iter(lambda: end.recv(4096), b''))) != wanted)
os._exit(any([os.wait()[1] for _ in ends]))
"""


def check(job: str) -> None:
    eventually("both processes", lambda: len(sh(f"clusterctl job logs {job}").split()) == 2)
    both = [f"{job}.{pid}" for pid in sh(f"clusterctl job logs {job}").split()]
    for process in both:
        sh(f"clusterctl migrate {process} --to node2")
    sh(f"clusterctl job kill -s USR1 {job}")
    for process in both:
        sh(f"clusterctl unpin {process}")
    sh(f"clusterctl job wait --timeout {PATIENCE_S}s {job}")
    events = json.loads(sh("clusterctl events -o json"))["items"]
    returned = {it["process"] for it in events if it["type"] == "balanced" and it["to"] == "node1"}
    assert returned >= set(both), f"only {returned} of {both} have returned"


def main() -> None:
    run = [*AS_USER.split(), "clusterctl", "run", "-d", "--", "python3", "-Sc", PROGRAM]
    job = subprocess.check_output(run, text=True, cwd="/").strip()
    rivals = [subprocess.Popen(["sh", "-c", "while :; do :; done"])
              for _ in os.sched_getaffinity(0)]
    try:
        check(job)
    finally:
        for rival in rivals:
            rival.kill()
        print(sh(f"clusterctl balance; clusterctl events | tail; clusterctl job kill {job} || :"))


main()
