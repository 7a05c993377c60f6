#!/bin/sh
# clients.sh INTERFACE ADDRESS: uses the database of create.sh until the end of the standard input.
#
# pgbench prints "int ID" for each transaction whose commit was acknowledged, and then "double TIME"
# with the time at which that instance of the server has started. arping prints the MAC address of
# every interface that answers for the server, even if no client is talking to it.
set -u
# Root's ssh session has a process group of its own.
trap 'kill 0' EXIT

cat >/run/pgbench.sql <<'SQL'
\set id random(1, 9000000000000000000)
\set account random(1, 1000)
\set delta random(-5000, 5000)
begin;
update accounts set balance = balance + :delta where account = :account;
update branch set balance = balance + :delta;
insert into history values (:id, :account, :delta)
    returning extract(epoch from pg_postmaster_start_time()) as instance \gset
commit;
\set id debug(:id)
\set instance debug(double(:instance))
SQL
server="host=$2 user=postgres sslmode=disable gssencmode=disable connect_timeout=10 \
keepalives_idle=2 keepalives_interval=2 tcp_user_timeout=10000"

# pgbench writes a line in pieces, so the two cannot share a stream.
busybox arping -b -I "$1" "$2" >&2 &
while :; do
    # With -L it does not catch up on the transactions that it has missed.
    /usr/lib/postgresql/17/bin/pgbench -n -c 2 -R 3 -L 5000 -T 9999 --exit-on-abort \
        -f /run/pgbench.sql "$server" 2>&1
    sleep 2
done &
cat
