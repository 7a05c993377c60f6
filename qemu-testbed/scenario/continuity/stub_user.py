"""stub_user.py: uses files of the home directory that it has not touched before."""
import errno
import os
import signal
import subprocess
import threading

LEFT = os.path.relpath("/home/user/left-")


def write(path: str) -> str:
    with open(path, "a") as file:
        file.write("new\n")
    return path


FREE = {
    "list": lambda: sorted(it for it in os.listdir("/home/user") if it.startswith("left-")),
    "missing": lambda: os.stat(LEFT + "missing"),
    "owner": lambda: os.stat("/home/user").st_uid,
    "tools": lambda: os.system("id | sort >/dev/null && python3 -c pass && bash -c 'rm $(mktemp)'"),
}
TRAPPED = {
    "read": lambda: open(LEFT + "read").read(),
    "append": lambda: write(LEFT + "append"),
    "stat": lambda: os.lstat(LEFT + "read").st_size,
    "below": lambda: open(LEFT + "dir/file").read(),
    "missing below": lambda: os.stat(LEFT + "dir/missing"),
    "link": lambda: open(LEFT + "link").read(),
    "unlink": lambda: os.unlink(LEFT + "unlink"),
    "rename": lambda: os.rename(LEFT + "rename", LEFT + "renamed"),
    "replace": lambda: os.rename(write("left-new"), LEFT + "replace"),
    "exec": lambda: subprocess.call(["name", "7"], executable=f"./{LEFT}program"),
    "system": lambda: os.stat("/var/lib/dpkg/status").st_uid,
}
CREATING = {"create": lambda: write(LEFT + "created"), "mkdir": lambda: os.mkdir(LEFT + "made")}
(TRAPPED if LEFT.startswith("..") else FREE).update(CREATING)
results: dict[str, str] = {}


def attempt(name: str, action) -> None:
    try:
        results[name] = repr(action())
    except OSError as error:
        results[name] = errno.errorcode[error.errno or 0]


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGWINCH])
print("ready")
signal.sigwait([signal.SIGWINCH])
for item in FREE.items():
    attempt(*item)
threads = [threading.Thread(target=attempt, args=item) for item in TRAPPED.items()]
for thread in threads:
    thread.start()
print("started")
for thread in threads:
    thread.join()
for name in FREE | TRAPPED:
    print("free" if name in FREE else "trapped", f"{name}: {results[name]}")
