#!/bin/sh
# crowded.sh COMMAND...: runs a command in a job while preprocessors wait for input at its home.
# They use no CPU time, but count as the home's load, so that every compiler is placed elsewhere.
set -eu
dir=$(mktemp -d)
cc1=$(gcc -print-prog-name=cc1)
waiting=
for name in 1 2 3; do
    mkfifo "$dir/$name"
    "$cc1" -quiet -E -nostdinc "$dir/$name" -o /dev/null &
    waiting="$waiting $!"
done
# Each of these returns when its preprocessor has started.
exec 3>"$dir/1" 4>"$dir/2" 5>"$dir/3"
"$@" 3>&- 4>&- 5>&-
exec 3>&- 4>&- 5>&-
for pid in $waiting; do
    wait "$pid"
done
rm -r "$dir"
