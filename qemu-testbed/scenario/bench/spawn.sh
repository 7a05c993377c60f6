#!/bin/sh
# spawn.sh PROGRAM...: starts a program in such a way that CRIU can move it, and prints its PID.
cd / || exit
setsid "$@" </dev/null >/dev/null 2>&1 &
echo $!
