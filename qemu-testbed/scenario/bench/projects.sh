#!/bin/sh
# projects.sh KIND DIRECTORY: creates a project of the build benchmarks, and prints the size of its
# sources in bytes. Only the files that the build reads count as sources.
#
# Each project runs its compiler once, so that the host has that part of the guest's disk in its own
# cache for both of the cold builds that follow.
set -eu
kind=$1 dir=$2

# The libraries between the base crate and the program, and the functions in each of them.
PARTS=10
FUNCTIONS=1

zlib() {
    cp -r /usr/src/zlib-*/. .
    ./configure --static >/dev/null
    cat ./*.c ./*.h | wc -c
}

# Files of Ninja that take about the same time. Each includes some 150 system headers.
ninja() {
    units='depfile_parser edit_distance lexer metrics parser string_piece_util'
    for unit in $units; do
        echo "all: $unit.o" >>Makefile
        set -- "$@" "$unit.cc" "$unit.h"
    done
    set -- "$@" disk_interface.h eval_env.h string_piece.h timestamp.h util.h
    (cd /var/tmp/ninja && cp "$@" "$dir")
    g++ -c edit_distance.cc
    cat "$@" | wc -c
}

# crate NAME DEPENDENCY...
crate() {
    mkdir -p "$1/src"
    manifest=$1/Cargo.toml
    printf '[package]\nname = "%s"\nversion = "0.1.0"\nedition = "2021"\n' "$1" >"$manifest"
    shift
    echo '[dependencies]' >>"$manifest"
    for dependency in "$@"; do
        echo "$dependency = { path = \"../$dependency\" }" >>"$manifest"
    done
}

# part NUMBER: prints the source of a library.
part() {
    sum=0
    for n in $(seq "$FUNCTIONS"); do
        sum="$sum ^ digest$n(seed)"
        cat <<END
#[derive(Clone, Debug, PartialEq)]
pub struct Record$n {
    pub key: u64,
    pub name: String,
}

pub fn digest$n(seed: u64) -> u64 {
    let record = |key| Record$n { key: base::mix(key, $1), name: format!("record {key}") };
    let mut records: Vec<_> = (seed..seed + 100).map(record).collect();
    records.retain(|it| it.key % 7 != $n);
    records.dedup();
    records.iter().fold(seed, |sum, it| base::mix(sum, format!("{it:?}").len() as u64))
}

END
    done
    echo "pub fn digest(seed: u64) -> u64 { $sum }"
}

# A base crate, libraries that depend on it, and a program that depends on all of those.
workspace() {
    crate base
    echo 'pub fn mix(a: u64, b: u64) -> u64 { (a ^ b).wrapping_mul(31).rotate_left(7) }' \
        >base/src/lib.rs
    calls=0
    for number in $(seq "$PARTS"); do
        crate "part$number" base
        part "$number" >"part$number/src/lib.rs"
        set -- "$@" "part$number"
        calls="$calls ^ part$number::digest(1)"
    done
    crate app "$@"
    echo "fn main() { println!(\"{}\", $calls); }" >app/src/main.rs
    # Incremental builds put random names into their output.
    cat >Cargo.toml <<END
[workspace]
members = ["app", "base", "part*"]
resolver = "2"

[profile.dev]
incremental = false
END
    echo 'fn main() {}' | rustc -o trial -
    rm trial
    cargo generate-lockfile --quiet --offline
    cat ./*/src/*.rs | wc -c
}

rm -rf "$dir"
mkdir "$dir"
cd "$dir"
case $kind in
zlib) zlib ;;
ninja) ninja ;;
workspace) workspace ;;
*)
    echo "projects.sh: there is no project $kind" >&2
    exit 2
    ;;
esac
