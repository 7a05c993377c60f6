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

# Each command ends only once all have started, which takes as many jobs as there are commands.
jobs=$((cluster + 2))
cat >meet.sh <<END
: >"started.\$1"
until set -- started.*; [ \$# = $jobs ]; do sleep 0.5; done
END
{
    # shellcheck disable=SC2016 # The variable is Ninja's.
    printf 'rule meet\n  command = timeout 100 sh meet.sh $out\n'
    seq -f 'build %g: meet' "$jobs"
} >build.ninja
expect met 'ninja --quiet && echo met'
ninja_jobs() {
    "$@" -h 2>&1 | sed -n 's/.*default=\([0-9]*\) on this system.*/\1/p'
}
expect 11 'ninja_jobs ninja -j 11'
expect 2 'ninja_jobs taskset -c 0 ninja'
expect "$(ninja_jobs /usr/bin/ninja)" 'MAKEFLAGS=--jobserver-auth=3,4 ninja_jobs ninja'
cmake -G Ninja -B ninja-build >/dev/null
expect /usr/bin/ninja "sed -n 's/^CMAKE_MAKE_PROGRAM:.*=//p' ninja-build/CMakeCache.txt"

cat >workers.py <<'END'
import multiprocessing, os, sys, sitecustomize, joblib
counts = [joblib.effective_n_jobs(-1), joblib.effective_n_jobs(-2), joblib.cpu_count()]
with joblib.Parallel(-1, "multiprocessing"):
    counts.append(len(multiprocessing.active_children()))
with joblib.parallel_config("threading"):
    counts.append(joblib.effective_n_jobs(-1))
os.environ["LOKY_MAX_CPU_COUNT"] = "1"
print(*counts, joblib.effective_n_jobs(-1), "holon" in f"{sys.path} {sitecustomize}")
END
expect "$cluster $((cluster - 1)) $node $cluster $node 1 False" 'python3 workers.py'

# This virtual environment has no system site packages, and finds joblib through a path of its own.
python3 -m venv --without-pip venv
python3 -c 'import sys; print(*sys.path[1:], sep="\n")' >"$(echo venv/lib/*/site-packages)/all.pth"
printf '#!%s\nimport joblib; print(joblib.effective_n_jobs(-1))\n' "$PWD/venv/bin/python" >in-venv
chmod +x in-venv
expect "$cluster" './in-venv'
expect "$cluster" '. venv/bin/activate && PYTHONPATH=src python in-venv'

# Neither a script, nor an interpreter, nor its children find another PYTHONPATH than the caller's.
cat >path.py <<'END'
import os, sys
print(repr(os.environ.get("PYTHONPATH")), sys.path.count("/"), end=" ", flush=True)
os.system('echo "[${PYTHONPATH-unset}]"')
END
expect src "echo \${PYTHONPATH:-src}"
for options in '' -S -I; do
    expect 'None 0 [unset]' "python3 $options path.py"
done
expect "'' 0 []" 'cd / && PYTHONPATH= python3 ~/path.py'
expect "'lib:' 1 [lib:]" 'cd / && PYTHONPATH=lib: python3 ~/path.py'
expect 'None 0 [unset]' "unshare -Urm sh -c 'mount -t tmpfs none /usr/lib/holon; python3 path.py'"
# This value has no room for another entry.
expect 131060 "PYTHONPATH=\$(printf %131060s | tr ' ' x) python3 -c \
    'import os; print(len(os.environ[\"PYTHONPATH\"]))'"

echo 'print("cores", workflow.cores)' >Snakefile
expect "cores $cluster" 'snakemake --cores all --dry-run 2>&1 | grep -e ^cores -e Error'
