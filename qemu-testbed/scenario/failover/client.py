"""client.py MODE FLAG: uses PostgreSQL beside pgbench, and prints what it has seen as JSON.

It creates the file FLAG, and ends with the first transaction after that has been removed.

    Patient   waits for an answer for as long as TCP does
    Reconnect the same, but does not end before its connection has broken
    Watchful  gives up a connection to a silent node
    FullLoad  like Patient, with pgbench at full speed
"""
import atexit
import ctypes
import json
import os
import re
import signal
import socket
import subprocess
import sys
import time

MODE, FLAG = sys.argv[1:]
HOST = "10.77.0.120"
WHERE = f"host={HOST} user=postgres password=testbed sslmode=disable gssencmode=disable"
if MODE == "Watchful":
    WHERE += " keepalives_idle=1 keepalives_interval=1 tcp_user_timeout=8000"
PGBENCH = "/usr/lib/postgresql/17/bin/pgbench"
# An emulated guest takes minutes to create and vacuum the usual 100,000.
ACCOUNTS = 5000
SCRIPT = "/var/tmp/pgbench.sql"
PATIENCE_S = 400
TUPLES_OK = 2

pq = ctypes.CDLL("libpq.so.5")
pq.PQconnectdb.restype = pq.PQexec.restype = ctypes.POINTER(ctypes.c_char)
pq.PQgetvalue.restype = pq.PQerrorMessage.restype = ctypes.c_char_p


def connect():
    while True:
        # A long attempt would add TCP's back-off to the outage.
        with socket.socket() as probe:
            probe.settimeout(0.5)
            is_listening = probe.connect_ex((HOST, 5432)) == 0
        if is_listening:
            new = pq.PQconnectdb(WHERE.encode())
            if pq.PQstatus(new) == 0:
                return new
            print(pq.PQerrorMessage(new), file=sys.stderr)
            pq.PQfinish(new)
        time.sleep(0.5)


def query(text: str) -> int:
    result = pq.PQexec(connection, text.encode())
    try:
        if pq.PQresultStatus(result) != TUPLES_OK:
            raise ConnectionError(pq.PQerrorMessage(connection))
        # libpq cannot be interrupted, so the default action of the alarm ends a hang.
        signal.alarm(PATIENCE_S)
        return int(pq.PQgetvalue(result, 0, 0))
    finally:
        pq.PQclear(result)


def history() -> int:
    return query("select count(*) from pgbench_history")


signal.alarm(PATIENCE_S)
connection = connect()
if not query("select count(to_regclass('ledger'))"):
    subprocess.run([PGBENCH, "-i", "-q", "-I", "dtp", WHERE], check=True)
    query(f"""insert into pgbench_branches values (1, 0);
        insert into pgbench_tellers select generate_series(1, 10), 1, 0;
        insert into pgbench_accounts select generate_series(1, {ACCOUNTS}), 1, 0, '';
        create table ledger(n bigint); checkpoint; select 0""")
builtin = subprocess.check_output([PGBENCH, "--show-script=tpcb-like"], text=True,
                                  stderr=subprocess.STDOUT)
with open(SCRIPT, "w") as script:
    script.write(builtin.replace("100000", str(ACCOUNTS)))
before = history()
# With -L it does not catch up on the transactions that it has missed.
load = "-c 4" if MODE == "FullLoad" else "-c 2 -R 2 -L 5000"
pgbench = subprocess.Popen([PGBENCH, "-n", "-T", "1500", "-f", SCRIPT, *load.split(), WHERE],
                           text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
atexit.register(pgbench.kill)
while history() < before + 5:
    assert pgbench.poll() is None, pgbench.communicate()[0]
    time.sleep(0.5)

open(FLAG, "w").close()
acknowledged, broken, gap, last = [], 0, 0.0, time.monotonic()
while True:
    is_last = not os.path.exists(FLAG) and (broken or MODE != "Reconnect")
    try:
        acknowledged.append(query(f"insert into ledger values ({time.time_ns()}) returning n"))
    except ConnectionError as error:
        print(error, file=sys.stderr)
        pq.PQfinish(connection)
        connection, broken = connect(), broken + 1
        continue
    gap, last = max(gap, time.monotonic() - last), time.monotonic()
    if is_last:
        break
    time.sleep(0.2)

# It takes this for the end of its time.
pgbench.send_signal(signal.SIGALRM)
summary = pgbench.communicate()[0]
processed = re.search(r"actually processed: (\d+)", summary)
assert processed, summary
numbers = ",".join(map(str, acknowledged))
missing = len(acknowledged) - query(f"select count(*) from ledger where n in ({numbers})")
missing += max(0, before + int(processed[1]) - history())
assert missing == 0, f"{missing} acknowledged transactions are missing"
surplus = "select (select sum(abalance) from pgbench_accounts) - sum(delta) from pgbench_history"
assert query(surplus) == 0, "the accounts do not match their history"
print(json.dumps({"gap_s": gap, "is_broken": broken > 0 or pgbench.returncode != 0,
                  "transactions": len(acknowledged) + int(processed[1])}))
