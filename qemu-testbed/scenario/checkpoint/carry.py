"""Portable jobs that carry local directories.

Runs as root on node1. The arguments name the cases.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

TOP = "/home/user/carried"
# The program does its first half, and then waits for SIGUSR1.
LEDGER = "python3 -S ledger.py 12 0 7"
DIGESTS = "find . -type f ! -name '*.ckpt' -exec cksum {} + | sort"


def sh(line, directory="/", status=0):
    """Runs a command as the ordinary user, and returns all of its output."""
    user = "setpriv --reuid user --regid user --init-groups --reset-env sh -ec"
    command = [*user.split(), f"exec 2>&1; cd {directory}; {line}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == status, f"{line}: status {done.returncode}: {done.stdout}"
    return done.stdout.strip()


def on(node, line):
    return sh(f"clusterctl run --on {node} -- sh -ec {shlex.quote(line)} </dev/null")


def has(text, part):
    assert part in text, f"expected {part!r} in {text!r}"


def same(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def eventually(what, condition):
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.5)


def show(job):
    return json.loads(sh(f"clusterctl job show {job} -o json"))


def copies(job):
    return [row["copy_on"] for row in show(job)["carried"]]


def fresh(name):
    path = Path(TOP, name)
    sh(f"rm -rf {path}; mkdir -p {path}; cp {Path(__file__).parent}/ledger.py {path}")
    return path


def start(directory, options="--portable"):
    # A move is refused while the balancer is moving the process.
    job = sh(f"clusterctl run -d --no-balance {options} -- {LEDGER} 2>/dev/null", directory)
    eventually("the first half", lambda: "step 6" in sh(f"clusterctl job logs {job}"))
    return job


@contextlib.contextmanager
def killing(job):
    try:
        yield job
    finally:
        sh(f"clusterctl job kill {job} -s KILL || true")


def move(job, node):
    print(sh(f"clusterctl job move {job} --to {node}"), file=sys.stderr)


def finish(job, status=0):
    line = f"clusterctl job kill {job} -s USR1 >/dev/null; clusterctl job wait {job}"
    said = sh(line, status=status)
    same(sh(f"clusterctl job logs {job}"), OUTPUT)
    return said


def is_delivered(said, further=""):
    """The second half replaces and removes files of the first, and only `further` follows that."""
    report = r"[^;]* a write-back replaced \d+ files? and removed 4 files \(parts/[^;]*; [^;]*"
    assert re.fullmatch(report + further, said) and "clusterctl files recover" in said, said


def kept_items(job, kind):
    items = json.loads(sh("clusterctl files list -o json"))["items"]
    return [it for it in items if it["job"] == int(job) and it["kind"] == kind]


def write_back():
    """The new home has other files at the same path, which the job neither sees nor changes."""
    work = fresh("written")
    on("node2", f"mkdir -p {work}; echo other >{work}/journal")
    with killing(start(work)) as job:
        neighbour = sh("clusterctl run -d --portable -- sh -c ': >neighbour' 2>/dev/null", work)
        sh(f"clusterctl job wait {neighbour}")
        move(job, "node2")
        move(job, "node3")
        has(sh(f"clusterctl job show {job}"), f"carries {work} of node1")
        # The second half reaches the copy through holonfs.
        sh(f"clusterctl migrate {job} --to node2")
        sh("echo later >neighbour", work)
        is_delivered(finish(job), r"; 1 file \(neighbour\) changed while [^;]*")
    same(sh("cat neighbour; rm neighbour", work), "later")
    same(sh(DIGESTS, work), FILES)
    same(on("node2", f"cat {work}/*; rm -r {work}"), "other")


def round_trip():
    """The second directory is in /tmp, where the job also has files of its own."""
    work, extra = fresh("returned"), fresh("/tmp/carried/extra")
    with killing(start(work, f"--carry {extra}")) as job:
        inside = f"clusterctl job exec {job} -- sh -ec"
        sh(f"{inside} 'echo own >/tmp/own'")
        move(job, "node2")
        sh(f"{inside} 'seq 400000 >{extra}/numbers; rm {extra}/ledger.py'")
        move(job, "node1")
        same(copies(job), [None, None])
        same(sh("ls; seq 400000 | cmp - numbers", extra), "numbers")
        same(sh(f"{inside} 'cat /tmp/own'"), "own")
        finish(job)
    same(sh(DIGESTS, work), FILES)
    sh("rm -r /tmp/carried")


def conflict():
    work = fresh("changed")
    with killing(start(work)) as job:
        move(job, "node2")
        before = sh(f"echo mine >latest; {DIGESTS}", work)
        # Only a file that both have written is a conflict. The next step replaces this one.
        sh(f"clusterctl job exec {job} -- sh -ec 'echo job >{work}/latest'")
        move(job, "node1")
        same(copies(job), ["node1"])
        has(finish(job, 125), f"{work}/latest has changed")
    same(sh(DIGESTS, work), before)
    has(sh(f"clusterctl job show {job}"), f"clusterctl job fetch {job}")
    has(sh(f"! clusterctl job fetch {job} {work}"), "is not empty")
    has(sh(f"! clusterctl job fetch {job} /fetched"), "Permission denied")
    fetch = f"cd; clusterctl job fetch {job} >/dev/null 2>&1; cd job-{job}; {DIGESTS}; rm -r $PWD"
    same(on("node3", fetch), FILES)
    stored = Path("/var/lib/holon/carried")
    eventually("the removal of the copy", lambda: not any(stored.glob(f"{job}-*")))


def gone():
    work = fresh("gone")
    with killing(start(work)) as job:
        move(job, "node2")
        sh(f"rm -r {work}")
        has(finish(job, 125), "job fetch")
    assert not work.exists()
    sh(f"clusterctl job fetch {job} --discard")
    has(sh(f"! clusterctl job fetch {job} {work}"), "discarded")


def exported():
    """The results of a job that is restored on another node go to the original too."""
    work = fresh("exported")
    with killing(start(work)) as job:
        on("node2", f"cd; clusterctl checkpoint {job} --to carried.ckpt --stop")
    restore = "cd; clusterctl restore carried.ckpt 2>/dev/null; rm carried.ckpt"
    with killing(on("node2", restore)) as job:
        same(copies(job), ["node2"])
        is_delivered(finish(job))
    same(sh(DIGESTS, work), FILES)


def kept():
    """A conflict is resolved and retried, and a removed file is recovered, all from node3."""
    work = fresh("kept")
    sh("echo old >removed", work)
    with killing(start(work)) as job:
        move(job, "node2")
        sh(f"clusterctl job exec {job} -- sh -ec 'cd {work}; rm removed; echo job >note'")
        sh("echo mine >note", work)
        finish(job, 125)
    same([(it["id"], it["node"]) for it in kept_items(job, "results")], [(f"job-{job}", "node2")])
    has(sh(f"clusterctl files free job-{job}", status=5), "--only-copy")
    has(sh(f"! clusterctl files recover job-{job}"), f"{work}/note")
    sh("rm note", work)
    on("node3", f"clusterctl files recover job-{job}")
    same((sh("cat note; test ! -e removed", work), kept_items(job, "results")), ("job", []))
    [name] = [it["id"] for it in kept_items(job, "versions")]
    has(sh(f"clusterctl files list {name}"), "removed")
    as_root = subprocess.run(["clusterctl", "files", "free", name], check=False)
    same(as_root.returncode, 3)
    on("node3", f"clusterctl files recover {name} removed && clusterctl files free {name}")
    same((sh("cat removed", work), kept_items(job, "versions")), ("old", []))


def sweep() -> None:
    """Checkpointed jobs share a directory, and a rollback undoes only the writes of its own job."""
    work = fresh("sweep")
    sh("rm ledger.py; echo 1 | tee input thesis", work)
    run = "clusterctl run -d --checkpoint-every 1h -- sh -c 'cat input >$0; exec sleep 1000'"
    with contextlib.ExitStack() as stack:
        jobs = {}
        for name in "ab":
            jobs[name] = stack.enter_context(killing(sh(f"{run} {name} 2>/dev/null", work)))
        eventually("their output", lambda: sh("cat a b || true", work) == "1\n1")
        for job in jobs.values():
            sh(f"clusterctl checkpoint {job}")
        for name, job in jobs.items():
            sh(f"clusterctl job exec {job} -- sh -ec 'cd {work}; echo 2 | tee -a {name} {name}2'")
        sh("echo 2 | tee -a thesis notes", work)
        subprocess.run(["systemctl", "restart", "holond"], check=True)
        has(sh(f"clusterctl restore {jobs['a']}"), "replaced 1 file (a) and removed 1 file (a2)")
        same(copies(jobs["a"]), [None])
        same(sh("echo $(grep . *)", work), "a:1 b:1 b:2 b2:2 input:1 notes:2 thesis:1 thesis:2")
        has(sh(f"clusterctl job show {jobs['a']}"), "(a2)")
        [item] = kept_items(jobs["a"], "versions")
        same(item["expires"], None)
        sh(f"clusterctl files recover {item['id']}")
        same(sh("echo $(cat a a2)", work), "1 2 2")


def rolled_back() -> None:
    """A rollback undoes what a job has written from another node, and leaves a line of the user."""
    work = fresh("rolled-back")
    # It waits before its last step, because the checkpoint of a job that has ended is deleted.
    run = "clusterctl run -d --no-balance --portable -- python3 -S ledger.py 13 0 7,13 2>/dev/null"
    with killing(sh(run, work)) as job:
        eventually("the first half", lambda: "step 6" in sh(f"clusterctl job logs {job}"))
        sh(f"clusterctl job exec {job} -- sh -ec 'echo 1 >{work}/rows'")
        sh(f"clusterctl checkpoint {job}")
        before = sh(f"echo mine >>rows; {DIGESTS}", work)
        sh(f"clusterctl migrate {job} --to node2")
        sh(f"clusterctl job kill {job} -s USR1")
        eventually("the second half", lambda: "step 12" in sh(f"clusterctl job logs {job}"))
        has(sh(f"clusterctl restore {job}"), "a rollback replaced 3 files (journal, latest, table)")
        same((copies(job), sh(DIGESTS, work)), ([None], before))
        has(sh(f"clusterctl job show {job}"), "clusterctl files recover")
        sh(f"clusterctl job kill {job} -s USR1")
        eventually("the second half", lambda: "step 12" in sh(f"clusterctl job logs {job}"))
        said = sh(f"clusterctl job kill {job} -s USR1; clusterctl job wait {job}")
        has(said, "a rollback replaced")


def rolled_back_away() -> None:
    """What a rollback displaces in a copy is named until the end, even after a further move."""
    work, words = fresh("rolled-back-away"), "a rollback displaced 1 file (out)"
    with killing(start(work)) as job:
        move(job, "node2")
        sh(f"clusterctl checkpoint {job}")
        sh(f"clusterctl job exec {job} -- sh -ec 'echo lost >{work}/out'")
        has(sh(f"clusterctl restore {job}"), words)
        move(job, "node3")
        has(sh(f"clusterctl job show {job}"), words)
        has(finish(job), words)
    same(sh(DIGESTS, work), FILES)
    [name] = [it["id"] for it in kept_items(job, "versions") if it["node"] == "node2"]
    sh(f"clusterctl files recover {name} --to /home/user/displaced")
    same(on("node2", "cd /home/user; cat displaced/*; rm -r displaced"), "lost")


def common_input() -> None:
    """Checkpointed jobs carry a common directory, and read it in their copies on one node."""
    common, works = fresh("common"), [fresh("reader-a"), fresh("reader-b")]
    state = "stat -c '%n %i %y' *; cat input"
    before = sh(f"echo data >input; {state}", common)
    options = f"--checkpoint-every 1h --carry {common}"
    with contextlib.ExitStack() as stack:
        jobs = [stack.enter_context(killing(start(work, options))) for work in works]
        for job, work in zip(jobs, works, strict=True):
            sh(f"clusterctl checkpoint {job}")
            move(job, "node2")
            same(copies(job), ["node2", "node2"])
            sh(f"clusterctl job exec {job} -- cp {common}/input {work}/result")
        for job, work in zip(jobs, works, strict=True):
            finish(job)
            same(sh("cat result; rm result", work), "data")
            same(sh(DIGESTS, work), FILES)
    same(sh(state, common), before)


def restricted():
    """A copy forbids what the mount of its original forbids."""
    work, extra = fresh("noexec"), fresh("read-only")
    sh("cp /bin/true .", work)
    mounts = f"mount -o bind,noexec {work} {work} && mount -o bind,ro {extra} {extra}"
    subprocess.run(mounts, shell=True, check=True)
    try:
        with killing(start(work, f"--carry {extra}")) as job:
            move(job, "node2")
            inside = f"clusterctl job exec {job} -- sh -c"
            has(sh(f"! {inside} {work}/true"), "Permission denied")
            has(sh(f"! {inside} 'echo >{extra}/new'"), "Read-only")
            finish(job)
    finally:
        subprocess.run(["umount", "-l", work, extra], check=True)


def refusals():
    has(sh("clusterctl run -d --portable -- true", "/home/user", 125), "--carry /home/user")
    for path, why in [("/etc", "system directory"), ("/root", "denied"), ("/none", "No such")]:
        has(sh(f"clusterctl run -d --carry {path} -- true", "/", 125), why)


def leave():
    """Starts two jobs for a power cut of node1. Only the first has left it by then."""
    job = start(fresh("crashed"), "--checkpoint-every 1h --name crashed")
    sh(f"clusterctl checkpoint {job}; echo later >{TOP}/crashed/notes; sync")
    sh(f"clusterctl job exec {job} -- sh -c 'echo lost >{TOP}/crashed/leftover; sync'")
    move(start(fresh("left"), "--portable --name left"), "node2")


def after_the_boot():
    for name in ["left", "crashed"]:
        eventually(f"the results of {name}", lambda name=name: copies(name) == [None])
    same(sh("cat notes leftover; rm notes leftover", f"{TOP}/crashed"), "later\nlost")
    has(sh("clusterctl job show crashed"), "(leftover, notes) were left alone")
    for name in ["left", "crashed"]:
        same(sh(DIGESTS, f"{TOP}/{name}"), FILES)
        same(sh(f"clusterctl job logs {name}"), OUTPUT)
    sh(f"rm -r {TOP}")


def replace_model(work: Path, size: str, options: str = "") -> str:
    """Starts a job that replaces the file `model` on node2, and exits when it gets SIGUSR1."""
    sh(f"yes old | head -c {size} >model", work)
    script = shlex.quote("trap 'exit 0' USR1; echo ready; while sleep 1; do :; done")
    run = f"clusterctl run -d --no-balance --portable {options}"
    job = sh(f"{run} -- sh -c {script} 2>/dev/null", work)
    eventually("its start", lambda: "ready" in sh(f"clusterctl job logs {job}"))
    move(job, "node2")
    replace = f"cd {work}; yes new | head -c {size} >next; mv next model"
    sh(f"clusterctl job exec {job} -- sh -ec '{replace}'")
    return job


def has_model(work: Path, word: str, size: str) -> None:
    sh(f"yes {word} | head -c {size} | cmp - model", work)


def full_disk() -> None:
    """A write-back that does not fit leaves the old version, and succeeds once there is room."""
    disk, image = Path(TOP, "small"), "/var/tmp/small.img"
    mount = f"mkfs.ext4 -qF {image} 32M && mount -m {image} {disk} && chown user {disk}"
    subprocess.run(mount, shell=True, check=True)
    try:
        sh("mkdir work; fallocate -l 12M filler", disk)
        work = disk / "work"
        with killing(replace_model(work, "8M")) as job:
            said = sh(f"clusterctl job kill {job} -s USR1; clusterctl job wait {job}", status=125)
        has(said, "No space left")
        has_model(work, "old", "8M")
        same(kept_items(job, "versions"), [])
        # The daemon's own retry may come first.
        sh(f"rm filler; sync; clusterctl files recover job-{job} || true", disk)
        eventually("the results", lambda: copies(job) == [None])
        subprocess.run("sync; echo 1 >/proc/sys/vm/drop_caches", shell=True, check=True)
        has_model(work, "new", "8M")
        same((sh("ls -A", work), len(kept_items(job, "versions"))), ("model", 1))
    finally:
        subprocess.run(f"umount -l {disk}; rm {image}", shell=True, check=True)


def stop_in_a_write_back() -> None:
    """Stops the daemon while it stages results, so that a power cut interrupts it."""
    work = fresh("interrupted")
    job = replace_model(work, "32M", "--name interrupted")
    daemon = subprocess.getoutput("systemctl show -P MainPID holond")
    sh(f"clusterctl job kill {job} -s USR1")
    end = time.monotonic() + 120
    while not any(work.glob(".holon-update-*/*")):
        assert time.monotonic() < end, "waited in vain for the write-back"
        time.sleep(0.01)
    os.kill(int(daemon), signal.SIGSTOP)
    os.sync()
    has_model(work, "old", "32M")


def after_the_interruption() -> None:
    work = Path(TOP, "interrupted")
    eventually("the results", lambda: copies("interrupted") == [None])
    has_model(work, "new", "32M")
    same(sh("ls -A", work), "ledger.py\nmodel")
    [kept_id] = [it["id"] for it in kept_items(show("interrupted")["job"], "versions")]
    sh(f"clusterctl files recover {kept_id} --to {work}/previous")
    has_model(work / "previous", "old", "32M")
    sh(f"clusterctl files free {kept_id}; rm -r {TOP}")


OUTPUT = sh("python3 -S ledger.py 12", fresh("plain"))
FILES = sh(DIGESTS, f"{TOP}/plain")
for case in sys.argv[1:]:
    globals()[case]()
