"""checkpoint.py holon|criu|memory MB: one round of `bench checkpoint`, printed as JSON.

Both tools write to the same disk and sync it, and restore from the page cache.
"""

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PROGRAM = "/usr/lib/holon-testbed/resident"
Figures = dict[str, float]


def run(line: str) -> str:
    return subprocess.check_output(line.split(), text=True).strip()


def timed(*lines: str) -> float:
    began = time.monotonic()
    for line in lines:
        run(line)
    return time.monotonic() - began


def line_after(log: Path, count: int) -> float:
    end = time.monotonic() + 120
    while len(lines := log.read_text().splitlines()) <= count:
        if time.monotonic() > end:
            sys.exit("the program does not answer")
        time.sleep(0.1)
    return float(lines[count])


def ask(log: Path, number: int = signal.SIGUSR1) -> float:
    """Signals the program, and returns its longest pause since the previous signal."""
    count = len(log.read_text().splitlines())
    os.kill(int(run("pgrep -nx resident")), number)
    return line_after(log, count)


def kill() -> None:
    process = os.pidfd_open(int(run("pgrep -nx resident")))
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
    log = log_of(job)
    ask(log)
    figures = {"save": timed(f"clusterctl checkpoint {job} --to ../saved"), "pause": ask(log)}
    end_job(job)
    began = time.monotonic()
    job = run("clusterctl restore ../saved")
    figures["restore"] = time.monotonic() - began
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
    ask(log)
    size, dump = log.stat().st_size, f"criu dump -t {program.pid} --leave-running --track-mem"
    figures = {"save": timed(f"{dump} -D first", "sync -f first"), "pause": ask(log)}
    ask(log, signal.SIGUSR2)
    run(f"{dump} -D second --prev-images-dir ../first")
    figures["increment"] = sum(file.stat().st_size for file in Path("second").glob("*.img"))
    program.kill()
    program.wait()
    # CRIU refuses to restore a process whose output has grown.
    os.truncate(log, size)
    figures["restore"] = timed("criu restore -d -D first")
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
