#!/bin/sh
# profile.sh start|mark|stop: samples the whole node, and prints where its time went and which of
# the module's counters have changed. `mark` discards the samples so far.
set -eu
read -r now _ </proc/uptime
[ -d /run/profile ] || mkdir /run/profile
cd /run/profile

# Prints the largest sums of samples by the given columns of the report, as shares of all samples.
top() {
    awk -F '|' -v first="$1" -v second="$2" '
        NF < 4 { next }
        { gsub(/ +/, " "); sub(/kworker[^|]*/, "kworker"); sub(/0x[0-9a-f]+/, "?"); all += $1 }
        $4 ~ /safe_halt|default_idle/ { idle += $1; next }
        { sums[$first " " $second] += $1 }
        END {
            if (first == 2) printf "101 %d samples, %.0f %% idle\n", all, 100 * idle / all
            for (it in sums)
                printf "%f %7.1f %% %.150s\n", sums[it] / all, 100 * sums[it] / all, it
        }' samples | sort -rn | head -n "$3" | cut -d ' ' -f 2-
}

counters() {
    grep -rsx '[0-9]*' /proc/sys/holon | cut -d / -f 5-
}

case $1 in
start)
    rm -f ./*
    counters >before
    echo "$now" >since
    mkfifo started stop
    flock lock perf record -q -a -F 99 -k boottime -B -N --no-bpf-event -o data -- \
        sh -c 'echo >started; read -r _ <stop' </dev/null >log 2>&1 &
    timeout 60 cat started || { cat log >&2; exit 1; }
    ;;
mark)
    echo "$now" >since
    ;;
stop)
    echo 1<>stop
    counters >after
    flock -w 60 lock perf report -i data -q --stdio -t '|' -F sample,comm,dso,sym \
        --time "$(cat since),$now" >samples
    top 2 3 13
    echo '  by symbol:'
    top 3 4 20
    awk -F : '$1 in old && $2 != old[$1] { printf "%s%+d ", $1, $2 - old[$1] } { old[$1] = $2 }' \
        before after | fold -s -w 150
    ;;
esac
