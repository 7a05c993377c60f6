#!/bin/bash
# answers.sh PART: asks what a script for release 0.2.0 may ask, and prints the answers.
#
# The kept records belong to this text. After a change, make them again as the README of
# tools/holond/tests/released says. A question is named by its line before any expansion.
# shellcheck disable=SC2016,SC2034
part=$1 work=/var/tmp/answers
install -d -m 777 $work && cd $work || exit

answer() {
    echo "@@ $1 $part: $2"
    (eval "$2") </dev/null 2>&1
    printf '\n@@ %s\n' $?
}
# Records the exit status, and the JSON if there is any. Messages may change in any release.
ask() { answer json "$1"; }
# Records the exit status and each line.
lines() { answer lines "$1"; }
user() { setpriv --reuid user --regid user --init-groups --reset-env "$@"; }
# Waits for a state. If that does not come, the following answers show it.
await() {
    local end=$((SECONDS + $1))
    until eval "$2" >/dev/null 2>&1 || [ $SECONDS -gt $end ]; do sleep 1; done
}
# Runs a command after another has changed the mounts for it.
with_mounts() { unshare --mount sh -c "$1 && $2"; }
# This PATH has no tools, whose wrappers would depend on what other scenarios have installed.
environment() {
    env -i PATH=/nowhere /usr/bin/clusterctl run "$@" -- /usr/bin/env
}

begin() {
    answer earlier 'clusterctl events -o json'
}

cluster() {
    for words in version status 'node list' 'mem status' 'job list' ps 'volume list' 'key list' \
        'store list' 'blast node2' 'blast nowhere' 'drain node3 --dry-run' 'drain nowhere' \
        'cordon node3 --reason test' 'node list' 'run --on node3 -- true' 'uncordon node3' \
        'drain node3' 'undrain node3' 'cordon nowhere' 'uncordon nowhere' 'balance pause' \
        'balance resume' 'node remove nowhere' 'token create' 'join nonsense' 'upgrade finish' \
        'key remove nobody' 'key add /nowhere' 'ps --node nowhere' 'job list --state nonsense'; do
        ask "clusterctl -o json $words"
    done
    for words in balance 'top -n 1' 'top -n x' nonsense 'status extra' init 'lend' \
        'shell --on nowhere' 'serve --store x' 'store get a'; do
        ask "clusterctl $words"
    done
    ask 'user clusterctl -o json cordon node2'
    ask 'user clusterctl -o json volume remove data'

    ask 'holond check'
    ask 'holond check /etc/holon/nodes.toml'
    ask 'holond check /etc/passwd'
    ask 'holond check /nowhere'
    ask 'holond force-membership --without nowhere'
    ask 'with_mounts "mount -t tmpfs none /etc/holon" "holond check"'
    ask 'with_mounts "mount -t tmpfs none /run && touch /run/.containerenv" "holond check"'
    install -m 600 /etc/holon/nodes.toml private.toml
    unreadable='mount --bind private.toml /etc/holon/nodes.toml'
    ask 'with_mounts "$unreadable" "setpriv --reuid user holond check"'
}

job() {
    lines 'echo input | clusterctl run -- sh -c "cat; exit 3"'
    ask 'clusterctl run -- sh -c "kill \$\$"'
    ask 'clusterctl run -- /nowhere'
    ask 'clusterctl run -- /etc/passwd'
    ask 'clusterctl run --on nowhere -- true'
    ask 'clusterctl run --memory much -- true'
    lines 'environment --no-balance'
    lines 'environment --balance'
    lines 'clusterctl run --balance -- sh -c "echo \${PYTHONPATH:-src}"'

    job=$(clusterctl run -d --on node1 --name asked --no-balance --portable --cwd / -- \
        sh -c 'echo started; exec sleep 9999')
    await 60 'clusterctl ps | grep " sleep 9999" | grep -v exec'
    process=$(clusterctl job show "$job" -o json | jq -r .main)
    for words in 'run -d --name asked -- true' 'job show $job' 'job list --name asked' \
        'explain $process' 'pin $process' 'unpin $process' 'migrate $process --to nowhere' \
        'migrate $process --to node2' 'ps --job $job' 'blast node2' 'migrate $job --to node1' \
        'job wait $job --timeout 1s' 'checkpoint $job --to $work/saved' \
        'restore --check --name other $work/saved' 'restore /etc/passwd' 'job fetch $job' \
        'job move $job --to node2 --dry-run' 'job move $job --to nowhere'; do
        ask "clusterctl -o json $words"
    done
    ask 'clusterctl job trace $job --duration 1s -f trace.json'
    lines 'clusterctl job logs $job'
    lines 'clusterctl job exec --cwd / $job sh -c "echo inside; exit 4"'
    ask 'user clusterctl -o json job kill $job'
    for words in 'job kill -s NONSENSE $job' 'job kill $job' 'job wait $job' 'job show $job' \
        'job kill $job' 'job attach $job' 'job show 999999' 'job logs 999999' 'job wait 999999' \
        'job kill 999999' 'job exec 999999 true' 'job trace 999999' 'checkpoint 999999' \
        'explain 999999.2' 'pin 999999.2' 'migrate 999999.2 --to node2'; do
        ask "clusterctl -o json $words"
    done
}

# Prints each exit status that a monitor gets during a command.
monitored() {
    "$@" >/dev/null 2>&1 &
    {
        while kill -0 $! 2>/dev/null; do
            clusterctl status >/dev/null
            echo "monitor $?"
        done
    } >statuses
    sort -u statuses
    wait $!
}

serve() {
    clusterctl run --name shop --restart always --on node1 --uid user --volume data --env "V=$1" \
        --health-cmd 'test -e /tmp/ready' --health-every 1s -- \
        sh -c 'touch /tmp/ready; exec sleep 9999'
}

service() {
    ask 'clusterctl -o json volume create data --mirror node1,nowhere --size 20M'
    ask 'clusterctl -o json volume create data --mirror node1,node2 --size 20M'
    await 60 'clusterctl status'
    ask 'clusterctl -o json run -f /etc/passwd'
    lines 'monitored serve 1'
    lines 'clusterctl job exec --cwd /vol/data shop sh -c "ls -A; rmdir lost+found; touch own"'
    lines 'monitored serve 2'
    lines 'clusterctl job exec --cwd /vol/data shop sh -c "find; tar -c . | tar -t"'
    for words in 'job show shop' 'volume list' 'volume remove data' \
        'volume replace data node3 node1' 'job kill shop'; do
        ask "clusterctl -o json $words"
    done
    await 60 'clusterctl job list -o json | jq -e ".items == []"'
    ask 'clusterctl -o json volume remove data'
    ask 'clusterctl -o json volume remove data'
}

# Starts the jobs that the loss of node3 will hit.
doomed() {
    clusterctl run -d --on node3 --cwd / --no-balance --name homeless -- sleep 9998 >homeless.job
    (clusterctl run --on node3 --cwd / --no-balance -- sleep 9997; echo $? >attached) \
        &>/dev/null </dev/null &
    await 60 '[ "$(clusterctl ps | grep -c "sleep 999[78]")" = 2 ]'
}

# Runs on node3, which is cut off, and makes it a cluster of its own.
outsider() {
    ask 'holond reset'
    find /sys/fs/cgroup -path '*/holon-job-*' -name cgroup.kill -exec sh -c 'echo 1 >$0' {} \;
    await 120 'holond reset'
    ask 'clusterctl status'
    ask 'holond key'
    ask 'clusterctl init --timescale 4'
    ask 'clusterctl token create'
}

# Starts the job that node3 will borrow.
offer() {
    user mkdir -p ~user/offered
    user clusterctl run -d --on node1 --name offered --may-leave --cwd ~user/offered -- \
        sleep 9996 >offered.job
}

loan() {
    job=$(cat offered.job)
    await 120 'clusterctl ps | grep lender:'
    ask 'clusterctl -o json job list --name offered'
    ask 'clusterctl -o json ps --job $job'
    ask 'user clusterctl -o json job exec --cwd / $job true'
    ask 'user clusterctl -o json key list'
    ask 'user clusterctl -o json store list'
    install -o user saved ~user/offered.ckpt
    for words in 'put ~user/offered.ckpt lender:lab --as copy' 'remove nothing lender:lab' \
        'list lender:nobody' 'restore nothing lender:lab' 'save 999999 lender:lab'; do
        ask "user clusterctl -o json store $words"
    done
}

# Runs after the lender has handed the job back.
end() {
    job=$(cat offered.job)
    await 120 'clusterctl job show $job -o json | jq -e ".state == \"running\""'
    ask 'clusterctl -o json job kill -s KILL $job'
    ask 'clusterctl -o json job wait $job'
    ask 'user clusterctl -o json key remove lab'

    job=$(cat homeless.job)
    ask 'clusterctl -o json job wait $job --timeout 2m'
    ask 'clusterctl -o json job show $job'
    await 60 'test -s attached'
    lines 'cat attached'
    ask 'clusterctl -o json status'
    since=$(date -u -r homeless.job +%FT%T)
    await 120 'clusterctl events -o json | jq -e --arg since $since "[.items[] |
        select(.type == \"node-given-up\" and .time > \$since) | .node] | unique | length == 2"'
    answer events 'clusterctl events -o json'
    rm -rf $work ~user/offered ~user/offered.ckpt ~user/.config/holon ~user/.local/share/holon
}

"$part"
