#!/bin/sh
# Builds a small C project again and again, until the file `stop` exists. After each build it prints
# its number and a checksum of the objects, and appends that line to the file `results`.
set -eu

objects=
for file in 1 2 3 4 5 6 7 8; do
    objects="$objects part$file.o"
    {
        echo '#include <stdio.h>'
        for function in 1 2 3 4; do
            echo "int f${file}_$function(int x) { char s[40]; for (int i = 0; i < x; i++)" \
                "x ^= snprintf(s, sizeof s, \"%d\", x * $function + i) << (i & 7); return x; }"
        done
    } >"part$file.c"
done
printf 'CFLAGS = -O2\nall:%s\n' "$objects" >Makefile

count=0
while :; do
    make -s -j6
    count=$((count + 1))
    line="result $count $(cat ./*.o | cksum)"
    echo "$line" >>results
    echo "$line"
    rm ./*.o
    # All guests share the host's cores, and the other loads need some too.
    for _ in 1 2 3 4 5 6 7 8; do
        [ ! -e stop ] || exit 0
        sleep 2
    done
done
