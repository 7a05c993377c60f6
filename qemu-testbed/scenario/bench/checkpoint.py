"""checkpoint.py holon|criu|memory MB: one round of `bench checkpoint`, printed as JSON.

Both tools write to the same disk and sync it. Each restores once with all of its files in the page
cache, and once with none, so it does not matter what a save leaves there.

Before and after each step whose instructions are counted, this prints a line and waits for one.
"""

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAM = "/usr/lib/holon-testbed/resident"
Figures = dict[str, float]


def run(line: str) -> str:
    return subprocess.check_output(line.split(), text=True).strip()


def meet_runner(word: str) -> None:
    print(word, flush=True)
    sys.stdin.readline()


@contextmanager
def measured(figures: Figures, step: str, log: Path | None = None) -> Iterator[None]:
    """With the program's log, this also notes its pause, which excludes the runner's work."""
    pid = program_pid() if log else None
    meet_runner(step)
    if log:
        ask(log, pid=pid)
    began = time.monotonic()
    yield
    figures[step] = time.monotonic() - began
    if log:
        figures["pause"] = ask(log, pid=pid)
    meet_runner("done")


def restores(files: list[Path]) -> Iterator[str]:
    """Prepares the page cache for each kind of restore, and yields its name."""
    buffer = bytearray(1 << 20)
    for path in files:
        with path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass
    yield "restore"
    for path in files:
        with path.open("rb") as reader:
            os.posix_fadvise(reader.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    yield "restore from disk"


def line_after(log: Path, count: int) -> float:
    end = time.monotonic() + 120
    while len(lines := log.read_text().splitlines()) <= count:
        if time.monotonic() > end:
            sys.exit("the program does not answer")
        time.sleep(0.1)
    return float(lines[count])


def program_pid() -> int:
    return int(run("pgrep -nx resident"))


def ask(log: Path, number: int = signal.SIGUSR1, pid: int | None = None) -> float:
    """Signals the program, and returns its longest pause since the previous signal."""
    count = len(log.read_text().splitlines())
    os.kill(pid or program_pid(), number)
    return line_after(log, count)


def kill() -> None:
    process = os.pidfd_open(program_pid())
    signal.pidfd_send_signal(process, signal.SIGKILL)
    select.select([process], [], [])


def log_of(job: str) -> Path:
    return Path(f"/var/log/holon/job-{job}.out")


def start_job(mb: str) -> str:
    job = run(f"clusterctl run -d --portable -- {PROGRAM} {mb}")
    line_after(log_of(job), 0)
    return job


def end_job(job: str) -> None:
    kill()
    subprocess.run(["clusterctl", "job", "wait", job], check=False)


def holon(mb: str) -> Figures:
    job = start_job(mb)
    figures: Figures = {}
    with measured(figures, "save", log_of(job)):
        run(f"clusterctl checkpoint {job} --to ../saved")
    end_job(job)
    for step in restores([Path("../saved")]):
        with measured(figures, step):
            job = run("clusterctl restore ../saved")
        ask(log_of(job))
        end_job(job)
    # This is last, or the daemon would delete the stored checkpoint during the restore.
    job = start_job(mb)
    run(f"clusterctl checkpoint {job}")
    ask(log_of(job), signal.SIGUSR2)
    figures["increment"] = json.loads(run(f"clusterctl checkpoint {job} -o json"))["new_bytes"]
    end_job(job)
    return figures


def criu(mb: str) -> Figures:
    log = Path("log")
    with log.open("w") as out:
        program = subprocess.Popen(
            [PROGRAM, mb], stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True
        )
    line_after(log, 0)
    run("mkdir first second")
    dump = f"criu dump -t {program.pid} --leave-running --track-mem"
    figures: Figures = {}
    with measured(figures, "save", log):
        size = log.stat().st_size
        run(f"{dump} -D first")
        run("sync -f first")
    ask(log, signal.SIGUSR2)
    run(f"{dump} -D second --prev-images-dir ../first")
    figures["increment"] = sum(file.stat().st_size for file in Path("second").glob("*.img"))
    program.kill()
    program.wait()
    for step in restores(list(Path("first").glob("*.img"))):
        # CRIU refuses to restore a process whose output has grown, or whose PID is in use.
        os.truncate(log, size)
        while Path(f"/proc/{program.pid}").exists():
            time.sleep(0.01)
        with measured(figures, step):
            run("criu restore -d -D first")
        ask(log)
        kill()
    return figures


def kilobytes(path: str, *names: str) -> int:
    fields = (line.split() for line in Path(path).read_text().splitlines())
    return sum(int(field[1]) for field in fields if field[0].rstrip(":") in names)


def peak_kilobytes(line: str) -> tuple[int, str]:
    """Runs a command. Returns holond's peak plus the growth of the kernel heap, and the output."""
    daemon = f"/proc/{run('systemctl show --value -p MainPID holond')}"
    Path(f"{daemon}/clear_refs").write_text("5")
    heap = ("/proc/meminfo", "SUnreclaim", "VmallocUsed")
    before = peak = kilobytes(*heap)
    command = subprocess.Popen(line.split(), stdout=subprocess.PIPE, text=True)
    while command.poll() is None:
        peak = max(peak, kilobytes(*heap))
        time.sleep(0.05)
    if command.returncode:
        sys.exit(f"`{line}` failed")
    own = kilobytes(f"{daemon}/status", "VmHWM") - kilobytes(f"{daemon}/status", "RssFile")
    return own + peak - before, command.communicate()[0].strip()


def memory(mb: str) -> Figures:
    # A daemon that has kept free memory from earlier work would hide the difference.
    run("systemctl restart holond")
    job = start_job(mb)
    save, _ = peak_kilobytes(f"clusterctl checkpoint {job} --to ../saved")
    end_job(job)
    restore, job = peak_kilobytes("clusterctl restore ../saved")
    end_job(job)
    return {"save": save, "restore": restore}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/srv") as top:
        os.mkdir(f"{top}/work")
        os.chdir(f"{top}/work")
        os.sync()
        side = {"holon": holon, "criu": criu, "memory": memory}[sys.argv[1]]
        print(json.dumps(side(sys.argv[2])))
