"""Commits rows to examples/postgres-ha, both through its address for applications and on each server directly.

Appends a line to /log/commits for each acknowledged commit: the row, the host name that it was sent to, the server's
timeline, and the times of the request and the acknowledgment in microseconds.
"""

import contextlib
import pathlib
import threading
import time
import uuid

import psycopg2

PASSWORD = pathlib.Path("/run/secrets/pg-app-password").read_text().strip()
INSERT = "INSERT INTO commits VALUES (%s) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)"
LOG = open("/log/commits", "ab", buffering=0)


def write(host, interval, **options):
    while True:
        try:
            connection = psycopg2.connect(host=host, user="app", password=PASSWORD, connect_timeout=2, **options)
            with contextlib.closing(connection):
                connection.autocommit = True
                cursor = connection.cursor()
                while True:
                    time.sleep(interval)
                    if host != "db" and is_standby(cursor):
                        continue
                    row, sent = uuid.uuid4().hex, time.time_ns() // 1000
                    cursor.execute(INSERT, [row])
                    timeline = int(cursor.fetchone()[0], 16)
                    LOG.write(f"{row} {host} {timeline} {sent} {time.time_ns() // 1000}\n".encode())
        except psycopg2.Error as error:
            if host == "db":
                print(" ".join(str(error).split()), flush=True)
            time.sleep(interval * 4)


def is_standby(cursor):
    cursor.execute("SELECT pg_is_in_recovery()")
    return cursor.fetchone()[0]


for slot in 1, 2, 3:
    timeouts = {"keepalives_idle": 1, "keepalives_interval": 1, "tcp_user_timeout": 5000}
    threading.Thread(target=write, args=(f"postgres-{slot}", 0.2), kwargs=timeouts).start()
# Like most applications, this writer has no timeout for queries, so the stack must close its dead connections.
write("db", 0.05)
