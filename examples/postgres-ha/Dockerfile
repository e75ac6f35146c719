FROM debian:13-slim

ARG PACKAGES="curl etcd-client etcd-server haproxy patroni postgresql-17 python3-etcd"
# The user's ID is fixed, so that every build can read the existing volumes.
RUN useradd --uid 5432 --no-create-home --home-dir /tmp db \
    && install -d -o db -g db -m 700 /data \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends $PACKAGES \
    && pg_dropcluster 17 main \
    && rm -r /var/lib/apt/lists

COPY bin/ /usr/local/bin/
RUN chmod -R 755 /usr/local/bin && ln -s patroni /usr/local/bin/patronictl

ENV PATH=/usr/local/bin:/usr/lib/postgresql/17/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 PGHOST=/tmp PGUSER=postgres
USER db
