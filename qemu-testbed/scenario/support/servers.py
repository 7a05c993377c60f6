"""servers.py MODE [NAME...]: moves real servers while a client outside of Holon checks every reply.

tour     moves the first server four times and the others twice, or each ten times with --soak
starting moves a Java server away and back while its virtual machine starts
drain    puts servers and downloads on node2, and waits while the scenario drains and powers it off
killed   puts one on node2, and waits while the scenario powers a node off; the names are the
         outcomes that are allowed: "survives", "ends", or "restarts" with --restart exec
clients  moves programs that are downloading from a server

With --addr before the mode, each server has its own address.
"""
import atexit
import contextlib
import ctypes
import errno
import http.client
import json
import os
import queue
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from stage import AS_USER, IS_DEBUG, PATIENCE_S, ROUTE, SOAK, TIMESCALE, eventually, sh

DIR = Path("/home/user/servers")
WAITING = Path("/var/tmp/servers-waiting")
LOST = Path("/var/tmp/servers-lost")
PAGE = bytes(range(251)) * 500
HAVE_ADDRESSES = sys.argv[1] == "--addr"
# A node cannot reach the addresses of its own jobs, so their clients get a namespace.
NETNS = "holon-clients"
POSTGRES = "/usr/lib/postgresql/17/bin"

NGINX = f"""
daemon off; worker_processes 2; pid nginx.pid; error_log stderr;
events {{}}
http {{
  access_log access.log; sendfile on; keepalive_requests 1000000; keepalive_timeout 1h;
  {"".join(f"{it}_temp_path tmp; " for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))}
  server {{ listen 7802; root {DIR}; }}
}}
"""

# `caddy file-server` allows only 30 s between requests, and 10 s for reading one.
CADDY = {
    "admin": {"disabled": True, "config": {"persist": False}},
    "apps": {"http": {"servers": {"static": {
        "listen": [":7804"], "idle_timeout": "1h", "read_header_timeout": "1h",
        "routes": [{"handle": [{"handler": "file_server"}]}],
    }}}},
}

ASYNCIO = """
import asyncio
async def serve(reader, writer):
    page = open('page', 'rb').read()
    while line := await reader.readline():
        if line == b'\\r\\n':
            writer.write(b'HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n' % len(page) + page)
            await writer.drain()
    writer.close()
async def main():
    await (await asyncio.start_server(serve, '0.0.0.0', 7803)).serve_forever()
asyncio.run(main())
"""

NODE = """
const page = require('fs').readFileSync('page');
const server = require('http').createServer((_, response) => response.end(page));
server.keepAliveTimeout = 0;
server.listen(7805);
"""

# Two processes move a balance between rows, and the server replies with the page if it adds up.
SQLITE = """
import http.server, os, sqlite3, threading, time
def connect():
    return sqlite3.connect('db', timeout=100, isolation_level=None, check_same_thread=False)
if not (child := os.fork()):
    connect().executescript('pragma journal_mode=wal; create table t(a);'
                            'insert into t values(0), (0)')
    os._exit(0)
os.waitpid(child, 0)
is_server, db = os.fork(), connect()
def transfer():
    db.executescript('begin immediate; update t set a = a + 1 where rowid = 1;'
                     'update t set a = a - 1 where rowid = 2; commit')
while not is_server:
    transfer()
    time.sleep(0.2)
class Handler(http.server.SimpleHTTPRequestHandler):
    protocol_version, seen, lock = 'HTTP/1.1', 0, threading.Lock()
    def do_GET(self):
        with self.lock:
            transfer()
            total, most = db.execute('select sum(a), max(a) from t').fetchone()
            assert total == 0 and most > Handler.seen and os.waitpid(-1, os.WNOHANG)[0] == 0
            Handler.seen = most
        super().do_GET()
http.server.ThreadingHTTPServer(('', 7806), Handler).serve_forever()
"""

# Each start method of multiprocessing has a worker, which reads a third of the page.
POOLS = """
import multiprocessing, socketserver
def part(index):
    return open('page', 'rb').read()[index * 50000:][:50000]
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            if line == b'\\r\\n':
                page = b''.join(pool.apply(part, [index]) for index, pool in enumerate(pools))
                head = b'HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n' % len(page)
                self.wfile.write(head + page)
if __name__ == '__main__':
    pools = [multiprocessing.get_context(it).Pool(1) for it in ('fork', 'spawn', 'forkserver')]
    socketserver.TCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(('', 7809), Handler).serve_forever()
"""

# The properties keep the server from closing a connection during a slow move. By default it allows
# 30 s between requests, and 5 s for reading one.
JAVA = ("/usr/lib/jvm/default-java/bin/java -Dsun.net.httpserver.idleInterval=3600 "
        "-Dsun.net.httpserver.maxReqTime=3600 -m jdk.httpserver -b 0.0.0.0 -p 7808 -o none")

# For each client: its server, and a command that fetches got/random through a relay at a port.
DOWNLOADS = {
    "curl": ("python3 -m http.server {}",
             "curl -sS --create-dirs -o got/random http://localhost:{}/random"),
    "git": (f"git daemon --reuseaddr --port={{}} --export-all --base-path={DIR}",
            "git clone -q git://localhost:{}/repo got"),
    "rsync": ("rsync --daemon --no-detach --config=rsyncd.conf --port={}",
              "rsync rsync://localhost:{}/all/random got/"),
}

Request = Callable[[], None]
Place = tuple[str, int]


def redis(place: Place) -> Request:
    connection = socket.create_connection(place, 2 * PATIENCE_S)
    if HAVE_ADDRESSES:
        # A client that only waits for a reply sends nothing that could be answered with a reset.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            connection.setsockopt(socket.IPPROTO_TCP, option, 15)
        # The probes must outlast the address's lease, which grows with the time scale.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3 * TIMESCALE)
    replies, key, count = connection.makefile("rb"), os.urandom(8).hex().encode(), 0

    def request() -> None:
        nonlocal count
        count += 1
        connection.sendall(b"INCR %s\r\n*2\r\n$4\r\nECHO\r\n$%d\r\n%s\r\n" % (key, len(PAGE), PAGE))
        expected = b":%d\r\n$%d\r\n%s\r\n" % (count, len(PAGE), PAGE)
        reply = replies.read(len(expected))
        if len(reply) < len(expected) and expected.startswith(reply):
            raise ConnectionResetError("the server has closed the connection")
        assert reply == expected, f"reply {count} is wrong: {reply[:40]!r}"

    return request


def web(place: Place) -> Request:
    connection = http.client.HTTPConnection(*place, timeout=PATIENCE_S)
    connection.connect()
    connection.auto_open = 0

    def request() -> None:
        connection.request("GET", "/page")
        assert connection.getresponse().read() == PAGE, "the page is wrong"

    return request


def postgres(place: Place) -> Request:
    connection = socket.create_connection(place, PATIENCE_S)
    replies, count = connection.makefile("rb"), 0

    def exchange(kind: bytes, body: bytes) -> list[bytes]:
        """Sends a message, and returns the rows of the reply."""
        connection.sendall(kind + struct.pack("!i", len(body) + 4) + body)
        rows = []
        while kind != b"Z":
            kind, length = struct.unpack("!ci", replies.read(5))
            body = replies.read(length - 4)
            assert kind != b"E", body
            rows += [body[6:]] if kind == b"D" else []
        return rows

    exchange(b"", b"\0\3\0\0user\0user\0database\0postgres\0\0")
    key = exchange(b"Q", b"insert into counters(n) values (0) returning id\0")[0]

    def request() -> None:
        nonlocal count
        count += 1
        rows = exchange(b"Q", b"update counters set n = n + 1 where id = %s returning n\0" % key)
        assert rows == [b"%d" % count], f"reply {count} is wrong: {rows}"

    return request


SERVERS: dict[str, tuple[str, int, Callable[[Place], Request]]] = {
    "redis": ("redis-server --port 7801 --save '' --protected-mode no", 7801, redis),
    "nginx": (f"/usr/sbin/nginx -e stderr -p {DIR} -c nginx.conf", 7802, web),
    "asyncio": ("python3 server.py", 7803, web),
    "caddy": ("caddy run --config caddy.json", 7804, web),
    "node": ("node server.js", 7805, web),
    "sqlite": ("python3 wal.py", 7806, web),
    "postgres": (f"{POSTGRES}/postgres -D pg -p 7807 -h '*' -k {DIR} -c jit=off", 7807, postgres),
    "java": (JAVA, 7808, web),
    "pools": ("python3 pools.py", 7809, web),
}
# A drain on the slow debug kernel has only these. Every server still moves in a tour there.
DEBUG_SERVERS = ("redis", "nginx", "sqlite")


def start(command: str, options: str = "") -> str:
    return sh(f"cd {DIR} && HOME={DIR} {AS_USER} clusterctl run -d {options} -- {command}").strip()


def move(job: str, node: str) -> None:
    print(sh(f"{AS_USER} clusterctl migrate {job} --to {node}").strip(), flush=True)


def nodes_of(job: str) -> set[str]:
    rows = json.loads(sh("clusterctl ps -o json"))["items"]
    return {row["node"] for row in rows if row["id"].startswith(f"{job}.")}


def await_listener(port: int, exists: bool = True) -> None:
    eventually(f"port {port}", lambda: bool(sh(f"ss -Hlt 'sport = :{port}'")) == exists)


def progress(job: str) -> str:
    """Describes a job and its threads on this node twice, to tell a hang from a slow start."""
    sample = ("cat /proc/loadavg; clusterctl ps; "
              "ps -L -u user -o pid,tid,stat,cputimes,wchan:24,comm")
    return sh(f"exec 2>&1; {sample}; sleep 10; {sample}; tail /var/log/holon/job-{job}.out; :")


def as_client(command: str) -> str:
    return f"nsenter --net=/run/netns/{NETNS} {command}" if HAVE_ADDRESSES else command


def create_database() -> None:
    sh(f"cd {DIR} && {AS_USER} {POSTGRES}/initdb -N --no-locale -A trust pg")
    with (DIR / "pg/pg_hba.conf").open("a") as file:
        file.write("host all all 0.0.0.0/0 trust\n")


class Pgbench:
    """Runs transactions that keep the sums of pgbench's tables equal."""

    def __init__(self, host: str, port: int) -> None:
        self.where = f"-h {host} -p {port} -U user postgres"
        ready = as_client(f"{POSTGRES}/pg_isready -h {host} -p {port} -U user -d postgres; :")
        eventually("PostgreSQL to start", lambda: "accepting" in sh(ready))
        self.query("create table counters(id serial primary key, n int)")
        sh(as_client(f"{POSTGRES}/pgbench -i -q -I dtGp {self.where} 2>&1"))
        # With -L it does not catch up on the transactions that it has missed in a pause.
        options = f"-n -c 2 -R {0.25 if IS_DEBUG else 2} -L 5000 -T 9999 --exit-on-abort"
        line = as_client(f"{POSTGRES}/pgbench {options} {self.where}")
        self.child = subprocess.Popen(line.split(), stdout=subprocess.DEVNULL)
        # After a failure it would keep the ssh session open.
        atexit.register(self.child.kill)

    def query(self, text: str) -> str:
        return sh(as_client(f"{POSTGRES}/psql -Atc '{text}' {self.where}")).strip()

    def end(self) -> None:
        assert self.child.poll() is None, "a client of pgbench has failed"
        self.child.terminate()
        self.child.wait()
        sums = ("(select sum(abalance) from pgbench_accounts)",
                "(select sum(bbalance) from pgbench_branches)")
        equal = " and ".join(f"sum(delta) = {it}" for it in sums)
        assert self.query(f"select {equal} from pgbench_history") == "t"


class Server:
    """A server, and a client that uses one lasting connection and a series of new ones."""

    def __init__(self, name: str, options: str = "", first_address: int = 70,
                 on_start: Callable[[str], None] | None = None) -> None:
        command, self.port, self.connect = SERVERS[name]
        address = f"10.77.0.{first_address + self.port - 7800}"
        self.host = address if HAVE_ADDRESSES else "127.0.0.1"
        if name == "postgres":
            create_database()
        self.job = start(command, options + (f" --addr {self.host}/24" if HAVE_ADDRESSES else ""))
        # PostgreSQL forks for each connection, which would saturate a node with the debug kernel.
        self.pause_s = 10 if IS_DEBUG and name == "postgres" else 0.02
        self.name, self.rounds = name, 0
        self.is_active = True
        self.stop, self.error = threading.Event(), Exception("no error")
        self.requests: deque[str] = deque(maxlen=4)
        if on_start:
            on_start(self.job)
        self.start_client()

    def start_client(self) -> None:
        probe = as_client(f"bash -c ': </dev/tcp/{self.host}/{self.port}' 2>&1; :")
        try:
            # The balancer moves a server that starts on a busy host, and each of its workers.
            eventually(f"{self.name} to listen", lambda: not sh(probe), 3 * PATIENCE_S)
        except AssertionError:
            print(sh(probe), progress(self.job), file=sys.stderr)
            raise
        self.load = Pgbench(self.host, self.port) if self.name == "postgres" else None
        self.client = threading.Thread(target=self.use, daemon=True)
        self.client.start()
        self.answers()

    def use(self) -> None:
        try:
            if HAVE_ADDRESSES:
                with open(f"/run/netns/{NETNS}") as namespace:
                    assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
            lasting = self.connect((self.host, self.port))
            while not self.stop.wait(self.pause_s):
                if not self.is_active:
                    continue
                self.timed("the lasting connection", lasting)
                self.timed("a new connection", lambda: self.connect((self.host, self.port))())
                self.rounds += 1
        except Exception as error:
            error.add_note(f"The client failed at {time.monotonic():.1f} s. Its last requests:")
            error.add_note("\n".join(self.requests) or "none")
            self.error = error

    def timed(self, where: str, request: Request) -> None:
        """Makes a request and records its times, by the clock of this node's journal."""
        began = time.monotonic()
        try:
            request()
        finally:
            self.requests.append(f"at {began:.1f} s on {where}: {time.monotonic() - began:.1f} s")

    def set_active(self, is_active: bool) -> None:
        self.is_active, self.pause_s = is_active, 3
        if self.load:
            self.load.child.send_signal(signal.SIGCONT if is_active else signal.SIGSTOP)

    def answers(self, rounds: int = 2) -> None:
        wanted = self.rounds + rounds
        eventually(f"replies from {self.name}",
                   lambda: self.rounds >= wanted or not self.client.is_alive())
        if not self.client.is_alive():
            print(sh(f"tail -n 9 /var/log/holon/job-{self.job}.out 2>&1; :"), file=sys.stderr)
            raise AssertionError(f"the client of {self.name} has failed") from self.error

    def move(self, node: str) -> None:
        move(self.job, node)
        self.answers()
        assert nodes_of(self.job) == {node}, f"{self.name} is on {nodes_of(self.job)}"

    def end(self) -> None:
        self.stop.set()
        self.client.join()
        if self.load:
            self.load.end()
        sh(f"clusterctl job kill {self.job}; clusterctl job wait {self.job}; :")
        await_listener(self.port, exists=False)
        print(f"{self.name}: {self.rounds} rounds", flush=True)


def await_power_off() -> None:
    WAITING.touch()
    eventually("node2 to be off", lambda: not WAITING.exists(), 5 * PATIENCE_S)


def tour(names: list[str]) -> None:
    for name in names:
        server = Server(name)
        for node in ROUTE if SOAK or name == names[0] else ["node2", "node1"]:
            server.move(node)
        server.end()


def starting(_names: list[str]) -> None:
    # The virtual machine creates a file here early on, which it locks and maps for writing.
    counters = Path("/tmp/hsperfdata_user")

    def round_trip(job: str) -> None:
        eventually("Java's performance counters", lambda: any(counters.glob("*")))
        for node in ("node3", "node1"):
            move(job, node)

    sh(f"rm -rf {counters}")
    Server("java", on_start=round_trip).end()


def drain(names: list[str]) -> None:
    servers = []
    # All the clients together would slow this preparation down threefold.
    for name in names:
        if name in (DEBUG_SERVERS if IS_DEBUG else SERVERS):
            servers.append(Server(name))
            servers[-1].set_active(False)
        else:
            assert name in SERVERS or name in DOWNLOADS, f"{name} is unknown"
    downloads = [Download(name) for name in names if name in DOWNLOADS]
    # Nothing moves until all have started, because the home works for each server that is away.
    for server in servers:
        move(server.job, "node2")
    for download in downloads:
        download.move("node2")
    for server in servers:
        server.set_active(True)
    for server in servers:
        server.answers(1)
        assert nodes_of(server.job) == {"node2"}, f"{server.name} has left node2"
    await_power_off()
    for server in servers:
        server.answers()
        server.end()
    for download in downloads:
        download.end()


def killed(outcomes: list[str]) -> None:
    restarts = "restarts" in outcomes
    # A lost job keeps its address for a while, so the next one takes another.
    lost = LOST.read_text() if LOST.exists() else ""
    server = Server("redis", "--restart exec" if restarts else "", 70 + len(lost.split()))
    # With the job's namespaces on node3, a move there starts at once.
    for node in ("node3", "node2"):
        server.move(node)
    await_power_off()
    wanted = server.rounds + 2
    eventually("replies or an error",
               lambda: server.rounds >= wanted or not server.client.is_alive())
    outcome = "survives" if server.client.is_alive() else "restarts" if restarts else "ends"
    if outcome not in outcomes:
        raise AssertionError(f"the server {outcome}") from server.error
    if outcome != "survives":
        # A connect() gives up as soon as ARP does.
        is_unreachable = HAVE_ADDRESSES and getattr(server.error, "errno", 0) == errno.EHOSTUNREACH
        if not (isinstance(server.error, ConnectionError) or is_unreachable):
            raise AssertionError("the client has not seen its connection end") from server.error
    if outcome == "restarts":
        server.start_client()
        server.move("node3")
    if outcome == "ends":
        if IS_DEBUG:
            # At this time scale, the home would keep the address for five more minutes.
            sh(f"clusterctl job kill -s KILL {server.job}; :")
        if HAVE_ADDRESSES:
            LOST.write_text(f"{lost}{server.job}\n")
        else:
            sh(f"clusterctl job wait {server.job}; :")
        await_listener(server.port, exists=False)
    else:
        server.end()


def relay(listener: socket.socket, port: int, credit: threading.Semaphore) -> None:
    """Forwards one connection, and takes a credit for every piece that the client gets."""
    with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as server:
        def upstream() -> None:
            with contextlib.suppress(OSError):
                while data := client.recv(65536):
                    server.sendall(data)

        def downstream() -> None:
            # The kernel resets a closed connection whose last data stays unread for minutes.
            while data := server.recv(4096):
                pieces.put(data)
            pieces.put(b"")

        pieces: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        for direction in (upstream, downstream):
            threading.Thread(target=direction, daemon=True).start()
        while data := pieces.get():
            credit.acquire()
            client.sendall(data)


class Download:
    """A client that gets only a few pieces of its file after each move."""

    def __init__(self, name: str) -> None:
        (server, client), port = DOWNLOADS[name], 7811 + list(DOWNLOADS).index(name)
        if name == "git":
            sh(f"cd {DIR} && HOME={DIR} {AS_USER} sh -ec 'git init -q repo; cp random repo; "
               "cd repo; git add .; git -c user.name=test -c user.email=t@localhost commit -qm 1'")
        self.server, self.dir = start(server.format(port)), DIR / f"download-{name}"
        await_listener(port)
        # The first pieces are the handshake, for which rsync's server has a time limit.
        listener, self.credit = socket.create_server(("127.0.0.1", 0)), threading.Semaphore(10)
        relay_port = listener.getsockname()[1]
        threading.Thread(target=relay, args=(listener, port, self.credit), daemon=True).start()
        script = f"mkdir {self.dir}; cd {self.dir}; {client.format(relay_port)}; echo $? >status"
        self.job = start(f"sh -c '{script}'")
        eventually("a connection", lambda: sh(f"ss -Ht 'dport = :{relay_port}'"))

    def move(self, node: str) -> None:
        move(self.job, node)
        self.credit.release(3)

    def end(self) -> None:
        self.credit.release(1000)
        eventually("the download", lambda: sh(f"cat {self.dir}/status 2>/dev/null; :"))
        sh(f"cd {self.dir} && grep -qx 0 status && cmp ../random got/random")
        sh(f"clusterctl job kill {self.server}")


def clients(names: list[str]) -> None:
    for name in names:
        download = Download(name)
        for node in ROUTE:
            download.move(node)
        download.end()


def remove_client_network() -> None:
    # A connection to a dead server keeps the namespace alive for minutes. Its interface would go on
    # answering for the clients' address, and reset the connections of the next run.
    sh(f"ip -n {NETNS} link del clients 2>&1; ip netns del {NETNS} 2>&1; :")


def add_client_network() -> None:
    remove_client_network()
    sh(f"ip netns add {NETNS} && "
       f"ip link add link eth1 name clients netns {NETNS} type macvlan mode bridge && "
       f"ip -n {NETNS} addr add 10.77.0.60/24 dev clients && ip -n {NETNS} link set clients up")


def main(mode: str, *names: str) -> None:
    sh(f"rm -rf {DIR} && install -d -o user -g user {DIR}")
    (DIR / "page").write_bytes(PAGE)
    (DIR / "nginx.conf").write_text(NGINX)
    (DIR / "caddy.json").write_text(json.dumps(CADDY))
    (DIR / "server.py").write_text(ASYNCIO)
    (DIR / "server.js").write_text(NODE)
    (DIR / "wal.py").write_text(SQLITE)
    (DIR / "pools.py").write_text(POOLS)
    (DIR / "rsyncd.conf").write_text(f"[all]\npath = {DIR}\nuse chroot = no\n")
    (DIR / "random").write_bytes(os.urandom(300_000))
    modes = {"tour": tour, "starting": starting, "drain": drain, "killed": killed,
             "clients": clients}
    if HAVE_ADDRESSES:
        add_client_network()
        # By default a connect() gives up after two minutes, before a slow home sends its reset.
        sh(as_client("sysctl -q net.ipv4.tcp_syn_retries=12"))
    modes[mode](list(names))
    if HAVE_ADDRESSES:
        remove_client_network()
    sh(f"rm -r {DIR}")


if __name__ == "__main__":
    main(*sys.argv[1 + HAVE_ADDRESSES:])
