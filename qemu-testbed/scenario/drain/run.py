"""One run of a sweep that keeps its table in SQLite. It goes on until NAME.over exists.

In WAL mode, all runs have locks on the database and map its index for as long as they live.
"""

import sqlite3
import sys
import time
from pathlib import Path

database = sqlite3.connect("table.db", timeout=600, isolation_level=None)
while not Path(f"{sys.argv[1]}.over").exists():
    database.execute("begin immediate")
    (number,) = database.execute("select count(*) + 1 from runs").fetchone()
    time.sleep(0.1)
    database.execute("insert into runs values (?)", (number,))
    database.execute("commit")
    print(number, flush=True)
    time.sleep(0.5)
database.close()
