"""save.py [CASE...]: a checkpoint is consistent, and neither it nor its failure disturbs a job."""
import ctypes
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from stage import AS_USER, PATIENCE_S, eventually, sh

TOP = Path("/home/user/checkpoint-save")
FILE = TOP / "job.ckpt"
CTL = f"{AS_USER} clusterctl"
PROGRAM = "/usr/lib/holon-testbed/snapshot"
started: list[str] = []


class Job:
    def __init__(self, words: str, directory: Path = TOP) -> None:
        self.number = sh(f"cd {directory} && {CTL} {words}").strip()
        started.append(self.number)
        self.expect("ready")

    def show(self) -> dict:
        return json.loads(sh(f"{CTL} job show {self.number} -o json"))

    def expect(self, word: str) -> None:
        def has_said() -> bool:
            state, log = self.show()["state"], sh(f"{CTL} job logs {self.number}")
            assert word in log or state == "running", f"job {self.number} is {state}: {log}"
            return word in log
        eventually(word, has_said)

    def cgroup(self) -> Path:
        return next(Path("/sys/fs/cgroup/user.slice").rglob(f"holon-job-{self.number}.*"))

    def save(self, options: str = "") -> dict:
        saved = json.loads(sh(f"{CTL} checkpoint {self.number} --to {FILE} {options} -o json"))
        print(saved, flush=True)
        return saved

    def is_refused(self, reason: str, options: str = f"--to {FILE}") -> None:
        status, said = subprocess.getstatusoutput(f"{CTL} checkpoint {self.number} {options}")
        assert status and reason in said, said
        assert self.show()["state"] == "running"

    def begin_stop(self) -> subprocess.Popen:
        """Returns while the memory of the frozen job is being written."""
        client = subprocess.Popen(f"{CTL} checkpoint {self.number} --to {FILE} --stop".split())
        while not any(it.stat().st_size > 1 << 20 for it in TOP.glob("*.part-*")):
            assert client.poll() is None
            time.sleep(0.002)
        return client

    def finish(self) -> None:
        sh(f"{CTL} job kill {self.number} --signal USR1")
        self.expect("intact")
        sh(f"{CTL} job wait {self.number} --timeout {PATIENCE_S}s")


def run(options: str = "--portable", command: str = f"{PROGRAM} 16") -> Job:
    directory = TOP / str(len(started))
    sh(f"{AS_USER} mkdir {directory}")
    return Job(f"run -d --on node1 --no-balance {options} -- {command}", directory)


def python(code: str) -> str:
    return f"""python3 -ISuc 'import os, time; {code}; print("ready"); time.sleep(600)'"""


def cached_share() -> float:
    """How much of the saved file is in the page cache."""
    cachestat, whole, counts = 451, (ctypes.c_uint64 * 2)(), (ctypes.c_uint64 * 5)()
    with FILE.open("rb") as file:
        assert ctypes.CDLL(None).syscall(cachestat, file.fileno(), whole, counts, 0) == 0
    return counts[0] * 4096 / FILE.stat().st_size


def both_finish(job: Job) -> None:
    job.finish()
    Job(f"restore {FILE}").finish()


def repeated() -> None:
    job = run(command=f"{PROGRAM} 4")
    for _ in range(200 if "SOAK" in os.environ else 8):
        job.save()
    both_finish(job)


def busy() -> None:
    """The job rewrites all its pages many times while they are being saved."""
    job = run(command=f"{PROGRAM} 32 5")
    saved = job.save()
    assert saved["total_bytes"] < 40 << 20 and saved["pause_us"] < saved["total_us"] * 0.6, saved
    assert cached_share() < 0.25
    both_finish(job)


def tight() -> None:
    """A copy of all its pages would exceed the job's limit."""
    job = run("--portable --memory 60M", f"{PROGRAM} 32 10")
    job.save()
    assert cached_share() > 0.75
    assert "oom 0\n" in (job.cgroup() / "memory.events").read_text()
    both_finish(job)


def moved() -> None:
    job = run("")
    sh(f"{CTL} migrate {job.number} --to node2")
    job.save()
    sh(f"{CTL} migrate {job.number} --to node2")
    both_finish(job)


def swapped() -> None:
    def evicted() -> int:
        return int(Path("/proc/sys/holon/swap/pages_evicted").read_text())

    job, before = run(command=f"{PROGRAM} 16 600000"), evicted()
    eventually("the eviction", lambda: sh("sysctl -w holon.swap.force_pages=1000")
               and evicted() > before + 1000)
    job.save()
    both_finish(job)


def stop() -> None:
    job = run("--portable -t --restart exec")
    job.save("--stop")
    assert cached_share() < 0.25
    assert job.show()["state"] == "ended", job.show()
    Job(f"restore {FILE}").finish()


def full_disk() -> None:
    small, image = TOP / "small", TOP / "image"
    sh(f"mkfs.ext4 -qF {image} 12M")
    job = run()
    # On ext4, the memory bypasses the page cache.
    sources = ["-t tmpfs -o size=4m tmpfs", str(image)]
    if not os.path.exists("/dev/loop-control"):
        print("skipping the full ext4, because this kernel has no loop devices", file=sys.stderr)
        sources.pop()
    for source in sources:
        sh(f"mount -m {source} {small} && chown user {small}")
        try:
            for option in ("", "--stop"):
                job.is_refused("No space left", f"--to {small}/job.ckpt {option}")
            assert set(os.listdir(small)) <= {"lost+found"}
        finally:
            sh(f"umount -l {small}")
    job.finish()


def secrets() -> None:
    run(command=python("import ctypes; ctypes.CDLL(None).prctl(4, 0)")).is_refused("not dumpable")
    run(command=python('os.open("/etc/shadow", os.O_PATH)')).is_refused("/etc/shadow")
    run(command=f"{PROGRAM} 4").save()
    assert Path("/etc/shadow").read_bytes()[:100] not in FILE.read_bytes()


def job_killed() -> None:
    job = run(command=f"{PROGRAM} 32")
    kill = job.cgroup() / "cgroup.kill"
    client = job.begin_stop()
    kill.write_text("1")
    assert client.wait() and not FILE.exists()


def daemon_killed() -> None:
    job = run(command=f"{PROGRAM} 32")
    daemon = int(sh("systemctl show -P MainPID holond"))
    client = job.begin_stop()
    os.kill(daemon, signal.SIGKILL)
    assert client.wait() and not FILE.exists()
    eventually("holond", lambda: "snapshot" in subprocess.getoutput(f"{CTL} ps"))
    job.save()
    both_finish(job)


CASES = (repeated, busy, tight, moved, swapped, stop, full_disk, secrets, job_killed, daemon_killed)
for case in [globals()[name] for name in sys.argv[1:]] or CASES:
    print(case.__name__, file=sys.stderr, flush=True)
    sh(f"{AS_USER} mkdir -p {TOP}")
    try:
        case()
    finally:
        while started:
            number = started.pop()
            subprocess.getoutput(f"{CTL} job kill {number} --signal KILL; {CTL} job wait {number}")
        shutil.rmtree(TOP)
