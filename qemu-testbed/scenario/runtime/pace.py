"""pace.py LEAD COMMAND...: keeps a program computing until the test has finished with it.

The program does one round of work for each line of its input, and prints one line. It gets up to
LEAD further lines before it has answered. Its answers are passed on, followed by the number of
rounds, from which the test derives the output of an undisturbed run.

Signals reach all processes of a job, so these three are ones that programs ignore. SIGWINCH switches
the pauses between rounds off, SIGCONT switches them on again, and SIGURG ends the input.
"""

import signal
import subprocess
import sys
import time

# The guests share the host's cores, so a program usually rests this much longer than it works.
REST = 7
PAUSE_MAX_S = 2

rests, continues = True, True


def set_pace(number, _):
    global rests
    rests = number == signal.SIGCONT


def finish(*_):
    global continues
    continues = False


signal.signal(signal.SIGWINCH, set_pace)
signal.signal(signal.SIGCONT, set_pace)
signal.signal(signal.SIGURG, finish)
lead, rounds, answers = int(sys.argv[1]), 0, 0
with subprocess.Popen(sys.argv[2:], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
    assert program.stdin and program.stdout
    while continues:
        began = time.monotonic()
        while rounds <= answers + lead:
            rounds += 1
            # ffmpeg takes these 16 bytes as a picture.
            program.stdin.write(b"%15d\n" % rounds)
        program.stdin.flush()
        if not (answer := program.stdout.readline()):
            break
        answers += not answer.startswith(b"#")
        print(answer.decode(), end="", flush=True)
        if rests:
            time.sleep(min(REST * (time.monotonic() - began), PAUSE_MAX_S))
    program.stdin.close()
    print(program.stdout.read().decode(), end="")
print(f"status {program.returncode} after {rounds}")
