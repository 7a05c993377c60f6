#!/bin/sh
# A file-bound task: appends so many lines to fifty files in turn, and prints their checksum.
set -eu
dir=$(mktemp -d -p "$HOME")
i=0
while [ "$i" -lt "$1" ]; do
    i=$((i + 1))
    echo "$i" >>"$dir/$((i % 50))"
done
cat "$dir"/* | cksum
rm -r "$dir"
