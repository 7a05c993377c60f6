"""Programs that are deep in directories when they are moved. A full pipe holds each of them up."""
import fcntl
import os
import subprocess

from stage import AS_USER, RUN, process, sh

DIR = "/tmp/walked"
PIPE_LEN = 4096


def lay_out() -> None:
    sh(f"rm -rf {DIR}")
    for number in range(600):
        folder = f"{DIR}/{number % 3}/{number % 5}/{number % 2}"
        os.makedirs(folder, exist_ok=True)
        with open(f"{folder}/{number:0200}", "w") as file:
            file.write(str(number))
    sh(f"chown -R user {DIR}")


def output(command: str, nodes: list[str]) -> bytes:
    lay_out()
    ours, its = os.pipe()
    fcntl.fcntl(ours, fcntl.F_SETPIPE_SZ, PIPE_LEN)
    child = subprocess.Popen(f"{AS_USER} {RUN} {command}".split(), cwd="/tmp",
                             stdin=subprocess.DEVNULL, stdout=its)
    os.close(its)
    with open(ours, "rb") as pipe:
        said = b""
        for node in nodes:
            said += pipe.read(5 * PIPE_LEN)
            sh(f"clusterctl migrate {process(command)['id']} --to {node}")
        said += pipe.read()
    assert child.wait() == 0, command
    return said


for line in ("find walked -size 1", "tar --mtime=@0 -c walked", "rm -rv walked"):
    assert output(line, []) == output(line, ["node2", "node3", "node1", "node2"]), line
assert not os.path.exists(DIR)
