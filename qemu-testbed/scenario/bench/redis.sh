#!/bin/sh
# redis.sh REQUESTS: runs a redis-server with a client that keeps it busy, and prints their result.
set -eu
port=7413

redis-server --bind 127.0.0.1 --port $port --save '' >/dev/null &
until redis-cli -p $port ping >/dev/null 2>&1; do
    kill -0 $!
done
redis-benchmark -p $port -q -n "$1" incr counter >/dev/null
redis-cli -p $port get counter
redis-cli -p $port shutdown nosave
wait $!
