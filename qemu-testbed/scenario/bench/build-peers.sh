#!/bin/sh
# Sets up and runs the peers of the build benchmarks: distcc, distcc in pump mode, and icecream.
# Its arguments are one of the steps below. A PEER is distcc, pump or icecream.
set -eu
# These tools run as ordinary users, who cannot use Holon's tunnel, so they are never encrypted.
NODE1=10.77.0.1
NODE2=10.77.0.2
DISTCC_LOG=/var/log/bench-distccd.log
ICECREAM_LOG=/var/log/bench-icecream.log

# run PEER MAKE-COMMAND...
run() {
    peer=$1
    shift
    # A remote failure must not turn into a local compilation.
    export DISTCC_FALLBACK=0
    case $peer in
    distcc)
        DISTCC_HOSTS="${local_slot-localhost/1} $NODE2/1" "$@" CC='distcc gcc' CXX='distcc g++'
        ;;
    pump)
        errors=$(DISTCC_HOSTS="${local_slot-localhost/1} $NODE2/1,cpp,lzo" \
            distcc-pump "$@" CC='distcc gcc' CXX='distcc g++' 2>&1) || fail "$errors"
        case $errors in
        *'preprocessing locally'*) fail "distcc has left pump mode: $errors" ;;
        esac
        ;;
    icecream)
        # Compressing the compiler would take longer than a build.
        ICECC_ENV_COMPRESSION=none "$@" CC='icecc gcc' CXX='icecc g++'
        ;;
    esac
}

fail() {
    echo "build-peers.sh: $1" >&2
    exit 1
}

step=$1
shift
case $step in
distccd) # On node2.
    [ ! -e "$DISTCC_LOG" ] || exit 0
    install -m 644 -o nobody /dev/null "$DISTCC_LOG"
    distccd --daemon --user nobody --enable-tcp-insecure --allow "$NODE1" --listen "$NODE2" \
        --log-file "$DISTCC_LOG"
    ;;
icecc-scheduler) # On node1.
    install -m 644 -o nobody /dev/null "$ICECREAM_LOG"
    icecc-scheduler -d -u nobody -l "$ICECREAM_LOG" -vvv
    ;;
iceccd) # On both nodes.
    iceccd -d -u nobody -m 1 -s "$NODE1" -b /var/tmp/icecc
    ;;
warm-up) # PEER SUFFIX. Compiles one file on node2, which icecream first sends the compiler to.
    # It runs as root, so that Python can store the bytecode of distcc's include server.
    # That server gives up after 3.8 s for one file, which is too little under emulation.
    sed -i 's/^USER_TIME_QUOTA = [0-9.]*/USER_TIME_QUOTA = 60/' \
        /usr/lib/python3/dist-packages/include_server/basics.py
    cd "$(mktemp -d)"
    echo '#include <stdio.h>' >"trial.$2"
    local_slot=
    export ICECC_PREFERRED_HOST="$NODE2"
    run "$1" make -s trial.o
    ;;
run) # PEER MAKE-COMMAND...
    run "$@"
    ;;
count-logins) # On node1. Prints how many of icecream's daemons have joined.
    grep -c ': login node' "$ICECREAM_LOG" || true
    ;;
count-distcc) # On node2. Prints how many files it has compiled, in either mode.
    grep -c COMPILE_OK "$DISTCC_LOG" || true
    ;;
count-icecream) # On node1. Prints how many files node2 has compiled.
    grep -c 'END [0-9]* status=0 .*server=node2' "$ICECREAM_LOG" || true
    ;;
*)
    fail "there is no step $step"
    ;;
esac
