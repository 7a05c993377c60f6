#!/bin/sh
# A CPU-bound task that computes in the shell itself. It prints the same as sum.awk.
i=0 sum=0
while [ "$i" -lt "$1" ]; do
    i=$((i + 1))
    sum=$((sum + i % 7))
done
echo "$1 $sum"
