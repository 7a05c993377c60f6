"""A server that counts requests in each kind of file, and never syncs. Replies: COUNT RUN."""
import fcntl
import mmap
import os
import socket

scratch = open("/run/counter/open", "w")
os.chdir("/vol/counter")
log, mapped, deleted = (os.open(it, os.O_RDWR | os.O_CREAT) for it in ("log", "mapped", "deleted"))
os.unlink("deleted")
fcntl.flock(log, fcntl.LOCK_EX)
os.ftruncate(mapped, 1)
memory, identity = mmap.mmap(mapped, 1), os.fstat(log)
count = first = os.lseek(log, 0, os.SEEK_END)
listener = socket.create_server(("", 7000))
while True:
    connection = listener.accept()[0]
    while connection.recv(1):
        assert os.fstat(log).st_size == memory[0] == count
        assert os.pread(deleted, 99, 0) == b"x" * (count - first)
        assert os.path.samestat(os.stat("log"), identity)
        with open(f"/proc/self/fdinfo/{log}") as info:
            assert "FLOCK" in info.read()
        count += 1
        memory[0] = count
        os.write(log, b"x")
        os.write(deleted, b"x")
        connection.send(f"{count} {os.environ['HOLON_EPOCH']}\n".encode())
