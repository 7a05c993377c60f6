"""pace.py LEAD COMMAND...: keeps a program computing until the test has finished with it.

The program does one round of work for each line of its input, and prints one line. It gets up to
LEAD further lines before it has answered. Its answers are passed on, followed by the number of
rounds, from which the test derives the output of an undisturbed run.

Signals reach all processes of a job, so these three are ones that programs ignore. SIGCONT switches
pauses between the rounds on, SIGWINCH switches them off again, and SIGURG ends the input.
"""

import signal
import subprocess
import sys
import time

# The guests share the host's cores, so a program that rests does so much longer than it works.
REST = 7
SIGNALS = {signal.SIGWINCH, signal.SIGCONT, signal.SIGURG}

mode: int = signal.SIGWINCH
lead, rounds, answers = int(sys.argv[1]), 0, 0
with subprocess.Popen(sys.argv[2:], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
    assert program.stdin and program.stdout
    # The program has started without this mask.
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    while mode != signal.SIGURG:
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
        end = time.monotonic() + REST * (time.monotonic() - began)
        while mode != signal.SIGURG:
            pause = max(end - time.monotonic(), 0) if mode == signal.SIGCONT else 0
            if not (received := signal.sigtimedwait(SIGNALS, pause)):
                break
            mode = received.si_signo
    program.stdin.close()
    print(program.stdout.read().decode(), end="")
print(f"status {program.returncode} after {rounds}")
