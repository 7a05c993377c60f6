"""throughput.py HOST PORT CLIENTS: prints the SET requests per second that redis-server handles.

The time for establishing the connections is not counted.
"""

import socket
import subprocess
import sys
import time

PATIENCE_S = 60
WARM_UP_REQUESTS = 2000
SECONDS = 8


def main(host: str, port: str, clients: str) -> None:
    server = socket.create_connection((host, int(port)), PATIENCE_S).makefile("rwb")

    def handled() -> int:
        server.write(b"INFO stats\r\n")
        server.flush()
        text = server.read(int(server.readline()[1:]) + 2)
        return int(text.partition(b"total_commands_processed:")[2].split()[0])

    warm = handled() + WARM_UP_REQUESTS
    line = f"redis-benchmark -h {host} -p {port} -c {clients} -n 1000000000 -t set --csv"
    load = subprocess.Popen(line.split(), stdout=subprocess.DEVNULL)
    try:
        while (before := handled()) < warm and load.poll() is None:
            time.sleep(0.5)
        began = time.monotonic()
        time.sleep(SECONDS)
        print((handled() - before) / (time.monotonic() - began))
        if load.poll() is not None:
            sys.exit("redis-benchmark has ended early")
    finally:
        load.kill()


main(*sys.argv[1:])
