"""database_user.py STEPS: writes to SQLite databases, and is always inside a transaction."""
import os
import signal
import sqlite3
import subprocess
import sys


def identity(file) -> str:
    data = os.stat(file)
    return f"{data.st_dev}:{data.st_ino}"


def connect(mode: str) -> sqlite3.Connection:
    database = sqlite3.connect(f"{mode}.db")
    database.executescript(f"pragma journal_mode={mode}; create table steps(number)")
    return database


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGWINCH])
databases, files = [connect("delete"), connect("wal")], {}
for step in range(int(sys.argv[1])):
    if step == 1:
        # This one has no original.
        databases.append(connect("truncate"))
    file = open(f"log-{step}", "w")
    files[file] = identity(file.name)
    for database in databases:
        database.execute("insert into steps values (?)", [step])
    print(f"ready {step}")
    signal.sigwait([signal.SIGWINCH])
    for database in databases:
        database.commit()
        # SQLite compares the inode number when it opens a journal.
        database.execute("insert into steps values (?)", [-step])
        database.commit()
    for file, first in files.items():
        assert identity(file.name) == identity(file.fileno()) == first, file.name
    by_statx = subprocess.check_output(["stat", "-c%d:%i", *(it.name for it in files)], text=True)
    assert by_statx.split() == list(files.values()), by_statx
    assert len(set(map(identity, os.listdir()))) == len(os.listdir())
    assert len({os.stat(it).st_dev for it in [".", *os.listdir()]}) == 1
for database in databases:
    database.close()
print("closed")
