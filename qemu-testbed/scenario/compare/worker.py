"""Runs the tests of a suite one at a time, as the driver asks for them.

Usage: worker.py DIRECTORY SUITE PART...

It prints a line of JSON with the names of the tests, and then one with the outcome and details for
each name that it reads. One process runs them all, because an emulated guest needs seconds to start
an interpreter and import a test module.
"""

import faulthandler
import fcntl
import importlib
import json
import os
import sys

# Tests make assumptions about the low descriptors.
FIRST_PRIVATE_FD = 200


def main() -> None:
    directory, suite, *parts = sys.argv[1:]
    requests = open(fcntl.fcntl(0, fcntl.F_DUPFD_CLOEXEC, FIRST_PRIVATE_FD))
    replies = open(fcntl.fcntl(1, fcntl.F_DUPFD_CLOEXEC, FIRST_PRIVATE_FD), "w")
    with open(os.devnull) as null, open(f"{directory}/output", "a") as output:
        for fd, file in enumerate([null, output, output]):
            os.dup2(file.fileno(), fd)
    # The driver aborts a worker that hangs, to learn where.
    faulthandler.enable()
    os.mkdir(f"{directory}/cwd")
    os.chdir(f"{directory}/cwd")
    os.environ["TMPDIR"] = directory
    pid = os.getpid()

    def reply(*values: str) -> None:
        # A test that fails in a forked child can return here a second time.
        if os.getpid() != pid:
            os._exit(1)
        replies.write(json.dumps(values) + "\n")
        replies.flush()

    module = importlib.import_module(suite)
    tests = module.load(parts)
    reply(*tests)
    module.run((tests[line.rstrip()] for line in requests), reply)


if __name__ == "__main__":
    main()
