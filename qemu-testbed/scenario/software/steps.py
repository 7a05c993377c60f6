"""steps.py now|signalled PROGRAM MODULE...: takes a step for each module, and prints a line for it.

A step imports its module, reads `data/*.txt`, and starts PROGRAM and a program that only node1 has.
None of these is used before the first step. With `signalled`, each step waits for SIGUSR1.
"""
import os
import signal
import sys


def step(program: str, name: str) -> None:
    import shutil
    import subprocess

    module = __import__(name)
    files = [f"data/{it}" for it in sorted(os.listdir("data"))]
    total = 0
    for file in files:
        with open(file, encoding="ascii") as numbers:
            total += sum(map(int, numbers))
    commands = [[program, "--version"], ["only-on-node1"], ["getconf", "GNU_LIBC_VERSION"]]
    answers = [subprocess.check_output(it, text=True).splitlines()[0] for it in commands]
    print(sys.executable, sys.version.split()[0], module.__file__,
          getattr(module, "__version__", None), shutil.which(program), answers,
          os.path.realpath("data"), f"total={total}", sorted(os.getgroups()), flush=True)


def main(pace: str, program: str, *modules: str) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    print("ready", flush=True)
    for name in modules:
        if pace == "signalled":
            signal.sigwait([signal.SIGUSR1])
        step(program, name)


main(*sys.argv[1:])
