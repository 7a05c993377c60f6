#!/bin/sh
# Creates a small PostgreSQL database for clients.sh, and packs it into /mnt/result. It runs on the
# host, in the guests' root with the files of postgresql-17 in /mnt, because initdb is slow under
# emulation.
set -eu
mount -t tmpfs none /tmp
mount -t tmpfs none /dev/shm
cd /tmp
run() {
    program=/mnt/usr/lib/postgresql/17/bin/$1
    shift
    LD_LIBRARY_PATH=/mnt/usr/lib/x86_64-linux-gnu \
        setpriv --reuid nobody --regid nogroup --clear-groups "$program" "$@"
}

# A session that has lost its client must not keep the others waiting for its row locks.
run initdb -D data -U postgres -A trust --no-locale --no-sync --wal-segsize 1 \
    -c 'listen_addresses=*' -c jit=off -c shared_buffers=16MB -c min_wal_size=2MB \
    -c max_wal_size=16MB -c idle_in_transaction_session_timeout=15s
echo 'host all all samenet trust' >>data/pg_hba.conf
run postgres --single -D data -c exit_on_error=on postgres <<'SQL'
update pg_database set datistemplate = false
drop database template0
drop database template1
create table branch as select 0 as balance
create table accounts as select generate_series(1, 1000) as account, 0 as balance
alter table accounts add primary key (account)
create table history (id bigint, account int, delta int)
SQL
tar -czf /mnt/result data
