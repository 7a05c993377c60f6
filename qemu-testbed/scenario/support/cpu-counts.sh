#!/bin/bash
# Checks how many CPUs each tool counts, and prints only the differences. The arguments are the
# counts of the cluster and of one node. Runs in a default job, in an empty directory.
cluster=$1 node=$2
export HOME=$PWD

expect() {
    found=$(eval "$2" 2>&1)
    [ "$found" = "$1" ] || echo "$2: expected $1, found $found"
}

expect "$cluster" 'nproc'
expect "$((cluster - 1))" 'nproc --ignore=1'
expect 11 'OMP_NUM_THREADS=11 nproc'
expect 1 'OMP_THREAD_LIMIT=1 nproc'
[ "$node" = 1 ] || expect 1 '/usr/bin/taskset -c 0 nproc'
# This one counts as OpenMP does. The JVM and Go use the same CPU mask.
expect "$node" '/usr/bin/nproc'
expect ignored "trap '' PIPE; taskset -c 0 sh -c 'kill -PIPE \$\$; echo ignored'"
expect y 'taskset -c 0 yes | head -n 1'

cat >pools.py <<'END'
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import Pool, active_children
with Pool():
    print(len(active_children()), ProcessPoolExecutor()._max_workers)
END
expect "$cluster $cluster" 'python3 pools.py'
expect '1 1' 'taskset -c 0 python3 pools.py'

expect "$cluster" 'parallel --number-of-threads'
mkdir .parallel && echo -j1 >.parallel/config
expect '1 1' 'parallel --dry-run {%} ::: a b | xargs'

cargo_jobs() {
    RUSTC_BOOTSTRAP=1 cargo -Zunstable-options config get --format json-value build.jobs
}
expect "$cluster" 'cargo_jobs'
expect 11 'CARGO_BUILD_JOBS=11 cargo_jobs'
mkdir .cargo && echo 'build.jobs = 13' >.cargo/config.toml
expect 13 'cd / && cargo_jobs'
expect 13 'cd .parallel && CARGO_HOME=/nonexistent cargo_jobs'

cat >CMakeLists.txt <<'END'
cmake_minimum_required(VERSION 3.20)
project(counts NONE)
add_custom_target(flags ALL printenv MAKEFLAGS)
END
cmake -B build >/dev/null
expect "j$cluster" 'cmake --build build | grep -oE "j[0-9]+"'
expect j11 'MAKEFLAGS=-j11 cmake --build build | grep -oE "j[0-9]+"'
