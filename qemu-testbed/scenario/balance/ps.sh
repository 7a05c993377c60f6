#!/bin/sh
# Starts a process tree, which the scenario moves to another node, and then inspects and signals it
# from the job's home. A step that never succeeds makes the scenario time out.
set -u

wait_for() {
    until "$@"; do sleep 0.5; done
}

has_cpu_seconds() {
    [ "$(ps -o times= -p "$1")" -ge "$2" ]
}

is_gone() {
    ! kill -0 "$1" 2>/dev/null
}

case ${1:-} in
tree)
    python3 -S -c 'import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
print(os.getpid(), flush=True)
info = signal.sigwaitinfo([signal.SIGUSR2])
print("sender", info.si_uid, info.si_pid)' >listener &
    sleep 1001 &
    sleep 1002 &
    victim=$!
    dash "$0" worker &
    worker=$!
    wait "$worker"
    echo "$?" >worker.status
    wait "$victim"
    echo "$?" >victim.status
    wait
    exit
    ;;
worker)
    trap 'exit 7' USR1
    : >started
    while :; do :; done
    ;;
esac

dash "$0" tree 2>/dev/null &
wait_for test -e started
wait_for test -s listener
echo ready
wait_for test -e moved
wait_for pgrep -f 'ps.sh worker' >worker.pid
wait_for pgrep -u "$(id -u)" -xf 'sleep 1002' >victim.pid
worker=$(cat worker.pid)
[ "$(ps -o comm= -p "$worker")" = dash ] || echo "failed: the worker has another name"
before=$(ps -o times= -p "$worker")
wait_for has_cpu_seconds "$worker" $((before + 4))
echo listed

wait_for test -e signal
kill -USR2 "$(cat listener)"
wait_for grep -q sender listener
grep -qx "sender $(id -u) $$" listener || echo "failed: the shell appears as $(tail -n 1 listener)"
kill -USR1 "$worker"
pkill -KILL -xf 'sleep 1002'
wait_for test -s victim.status
statuses="$(cat worker.status) $(cat victim.status)"
[ "$statuses" = "7 137" ] || echo "failed: the signals led to the statuses $statuses"
wait_for is_gone "$worker"
echo signalled

wait_for test -e go
pkill -xf 'sleep 1001'
wait
echo ok
