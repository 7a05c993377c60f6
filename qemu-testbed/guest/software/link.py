"""link.py add|remove: makes the Debian packages of the software disk appear in /usr and /etc.

Each entry that the machine lacks becomes a symbolic link into the disk. Nothing is replaced.
"""

import os
import sys

DISK = os.path.dirname(os.path.abspath(__file__))


def visit(directory: str, adds: bool) -> None:
    for entry in os.scandir(DISK + directory):
        path = f"{directory}/{entry.name}"
        if not os.path.lexists(path):
            if adds:
                os.symlink(entry.path, path)
        elif os.path.islink(path):
            if not adds and os.readlink(path) == entry.path:
                os.unlink(path)
        elif entry.is_dir(follow_symlinks=False):
            visit(path, adds)


for top in ("/usr", "/etc"):
    visit(top, {"add": True, "remove": False}[sys.argv[1]])
