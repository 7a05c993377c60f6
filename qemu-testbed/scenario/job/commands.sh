#!/bin/bash
# Uses the day-to-day commands as an ordinary user on node1, for jobs whose home is node2.
set -euo pipefail
trap 'echo "failed at line $LINENO" >&2' ERR

same() {
	[ "$1" = "$2" ] || {
		echo "expected '$2', but got '$1'" >&2
		return 1
	}
}

status() {
	local status=0
	"$@" >/dev/null 2>&1 || status=$?
	echo $status
}

completions() {
	HOLON_COMPLETE=fish clusterctl -- clusterctl "$@" | cut -f1 | grep -v '^-' | xargs
}

limits=(--memory 64M --cpus 0.5)
expected="67108864 50000 100000"
# The debug kernel has no CPU bandwidth control, and a limit must not be ignored.
if [ ! -e /proc/sys/kernel/sched_cfs_bandwidth_slice_us ]; then
	said=$(clusterctl run --cpus 1 -- true 2>&1) || same $? 125
	xargs -d '\n' <<<"$said" | tr -s ' ' | grep -q 'cannot enforce --cpus'
	limits=(--memory 64M)
	expected=67108864
fi
job=$(clusterctl run -d --on node2 --name talk "${limits[@]}" -- \
	sh -c 'seq 3; mkfifo talk.fifo; cat talk.fifo; rm talk.fifo; exit 5')
same "$(status clusterctl run -d --on node2 --name talk -- true)" 125
same "$(status clusterctl job wait talk --timeout 1s)" 6
same "$(clusterctl job logs talk)" "$(seq 3)"
same "$(clusterctl job logs -n 1 "$job")" 3
same "$(clusterctl job list --home node2 --name talk --user user | awk '{print $2}' | xargs)" \
    "NAME talk"
same "$(clusterctl ps --job talk --node node2 | wc -l)" 3
same "$(clusterctl ps --job talk --node node1 | wc -l)" 1
same "$(completions job logs ta)" talk
same "$(completions drain node)" "node1 node2 node3"

# The command shares the job's cgroup, PIDs and files.
# shellcheck disable=SC2016 # The job's shell expands it.
inspect='cd /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup); cat memory.max cpu.max; pgrep -cx cat'
same "$(clusterctl job exec talk sh -c "$inspect" | xargs)" "$expected 1"
same "$(status clusterctl job exec talk sh -c 'exit 9')" 9
same "$(status clusterctl job exec talk no-such-program)" 127
clusterctl job logs -f talk >talk.log &
printf 'x\377\n' | clusterctl job exec talk sh -c 'cat >talk.fifo'
same "$(status clusterctl job wait talk)" 5
wait $!
printf '1\n2\n3\nx\377\n' | cmp - talk.log
same "$(clusterctl job list --state ended --name talk | grep -c "^ *$job ")" 1
rm talk.log

# A detached terminal outlives its clients, and its output is in the log too.
clusterctl run -d -t --on node2 --name shell -- sh >/dev/null
printf 'answer=4; tty\n\035' | clusterctl job attach shell >/dev/null 2>&1
# shellcheck disable=SC2016 # The job's shell expands it.
seen=$(echo 'echo "$answer"2; exit 3' | clusterctl job attach shell 2>&1) || same $? 3
grep -q 42 <<<"$seen"
same "$(status clusterctl job wait shell)" 3
clusterctl job logs shell >shell.log
grep -q /dev/pts/ shell.log
grep -q 42 shell.log
rm shell.log
