#!/bin/sh
# set-up.sh NODE: prepares a new guest.
set -eu
# CRIU needs the PIDs of one node to be free on the others.
echo "${1}000000" >/proc/sys/kernel/ns_last_pid
# The first write to each page of the guest is a fault on the host.
free_kb=$(awk '/^MemFree:/ { print $2 }' /proc/meminfo)
python3 -Sc "from mmap import *; mmap(-1, ($free_kb - 100_000) << 10, MAP_PRIVATE | MAP_POPULATE)"
