#!/bin/sh
# The entrypoint of the stand-in for the `postgres` image. Like that image, it requires the password from clients on the
# network, and runs any other command as it is.
set -eu

if [ "$1" != postgres ]; then exec "$@"; fi
data=/var/lib/postgresql/data
if [ ! -e $data/PG_VERSION ]; then
    chown postgres:postgres $data
    su postgres -c "/bin/initdb --pgdata=$data --pwfile=$POSTGRES_PASSWORD_FILE --auth=trust --encoding=UTF8 --no-locale"
    echo 'host all all all scram-sha-256' >> $data/pg_hba.conf
fi
exec su postgres -c "exec /bin/postgres -D $data -c listen_addresses='*' -c jit=off"
