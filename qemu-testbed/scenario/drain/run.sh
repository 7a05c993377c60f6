#!/bin/bash
# One run of a sweep. It factors the numbers that it takes from a counter, until NAME.over exists.
# Without the lock, two runs would take the same number.
set -eu
until [ -e "$1.over" ]; do
    {
        flock 9
        read -r number <counter
        sleep 0.3
        echo $((number + 1)) >counter
    } 9>lock
    factor "$number" | tee -a table.txt
    sleep 0.2
done
