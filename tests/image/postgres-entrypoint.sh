#!/bin/sh
# The entrypoint of the PostgreSQL test image. The database is in /data/pg, and accepts clients without a password.
set -eu

if [ ! -e /data/pg ]; then
    mkdir -m 700 /data/pg
    chown postgres:postgres /data/pg
    su postgres -c '/bin/initdb --pgdata=/data/pg --auth=trust --no-locale --no-sync --wal-segsize=1'
    echo 'host all all all trust' >> /data/pg/pg_hba.conf
fi
# After a power cut, the process ID in this file may belong to another process of the new container.
rm -f /data/pg/postmaster.pid

su postgres -c "exec /bin/postgres -D /data/pg -c listen_addresses='*' -c jit=off -c shared_buffers=32MB \
    -c wal_level=minimal -c max_wal_senders=0 -c max_wal_size=64MB" &
server=$!
# SIGINT requests a fast shutdown, which disconnects the clients.
trap 'kill -INT $server' TERM
# The signal interrupts the first wait.
wait $server || wait $server

# A test creates this file to give the final pass of a move a known amount of changed data.
if [ -e /data/rewritten-on-stop ]; then
    dd if=/dev/urandom of=/data/rewritten-on-stop bs=1M count=24
fi
