"""Runs the database that the argument names, and serves one command per line on the socket /sockets/NAME.

A number commits that row. `rows` checks the database's integrity and lists its rows. Any error ends the connection.
"""

import glob
import mmap
import os
import pathlib
import shutil
import socket
import socketserver
import sqlite3
import subprocess
import sys
import time

# Long rows spread the writes over many pages.
PADDING = "x" * 2000


def wait_for(connect):
    deadline = time.monotonic() + 120
    while True:
        try:
            return connect()
        except (OSError, subprocess.CalledProcessError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


class Sqlite:
    def __init__(self, path):
        self.db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        for setting in ["journal_mode=wal", "mmap_size=268435456", "synchronous=normal"]:
            self.db.execute(f"PRAGMA {setting}")
        self.db.execute("CREATE TABLE IF NOT EXISTS numbers (number INTEGER UNIQUE, padding TEXT)")

    def write(self, number):
        self.db.execute("INSERT INTO numbers VALUES (?, ?)", (number, PADDING))

    def rows(self):
        assert self.db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return [row[0] for row in self.db.execute("SELECT number FROM numbers")]


class MountedFile(Sqlite):
    """Keeps all rows in the log, which is in the container and not in a volume."""

    def __init__(self):
        super().__init__("/app/app.db")
        self.db.execute("PRAGMA wal_autocheckpoint=0")

    def rows(self):
        # Every freeze copies the whole log, so it must not grow from one recovery to the next.
        self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        return super().rows()


class Mapped:
    """Stores a counter in two volumes, only through mmap. Most of these writes change no timestamp."""

    def __init__(self):
        self.maps = []
        for path in ["/data/counter", "/linked/counter"]:
            file = os.open(path, os.O_RDWR | os.O_CREAT)
            os.ftruncate(file, 4096)
            self.maps.append(mmap.mmap(file, 4096))

    def write(self, number):
        for memory in self.maps:
            memory[:8] = number.to_bytes(8, "little")

    def rows(self):
        first, second = (int.from_bytes(memory[:8], "little") for memory in self.maps)
        assert first - second in (0, 1), f"the linked volumes have the counters {first} and {second}"
        return range(1, second + 1)


class Redis:
    def __init__(self):
        # One program is the server and the checkers, depending on its name.
        options = "--dir /data --appendonly yes --port 0 --unixsocket /tmp/redis --auto-aof-rewrite-min-size 256kb"
        subprocess.Popen(["redis-server", *options.split()], executable="/packages/usr/bin/redis-check-rdb")
        wait_for(self.connect)

    def connect(self):
        connection = socket.socket(socket.AF_UNIX)
        connection.connect("/tmp/redis")
        self.stream = connection.makefile("rw", newline="\n")
        if self.ask("PING") != "+PONG":
            raise OSError("still loading")

    def ask(self, command):
        print(command, end="\r\n", file=self.stream, flush=True)
        return self.stream.readline().strip()

    def write(self, number):
        assert self.ask(f"HSET numbers {number} {PADDING}") == ":1"

    def rows(self):
        # A rewrite would delete files while the checker reads them.
        assert self.ask("CONFIG SET auto-aof-rewrite-percentage 0") == "+OK"
        while "aof_rewrite_in_progress:1" in self.stream.read(int(self.ask("INFO persistence")[1:]) + 2):
            time.sleep(0.1)
        checker = "/packages/usr/bin/redis-check-aof"
        subprocess.run([checker, "/data/appendonlydir/appendonly.aof.manifest"], check=True)
        lines = [self.stream.readline() for _ in range(2 * int(self.ask("HKEYS numbers")[1:]))]
        return [int(line) for line in lines[1::2]]


class MariaDb:
    CLIENT = "/packages/usr/bin/mariadb --no-defaults --socket=/tmp/mariadb --batch --unbuffered -N".split()

    def __init__(self):
        options = "--no-defaults --user=root --basedir=/packages/usr --datadir=/data --socket=/tmp/mariadb"
        options += " --skip-grant-tables --skip-networking --innodb-log-file-size=8M"
        server = ["/packages/usr/sbin/mariadbd", *options.split()]
        # Like the official image, create the files in a separate run. Until their first checkpoint, MariaDB 10.11.19
        # does not recover from any crash.
        if not os.path.exists("/data/ibdata1"):
            subprocess.run([*server, "--bootstrap"], stdin=subprocess.DEVNULL, check=True)
        subprocess.Popen(server)
        create = "CREATE DATABASE IF NOT EXISTS shop;"
        create += "CREATE TABLE IF NOT EXISTS shop.numbers (number INT PRIMARY KEY, padding TEXT, KEY (padding(8)))"
        wait_for(lambda: subprocess.run([*self.CLIENT, "-e", create], check=True, stderr=subprocess.DEVNULL))
        self.client = subprocess.Popen(self.CLIENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def query(self, sql):
        return subprocess.check_output([*self.CLIENT, "-e", sql], text=True).split()

    def write(self, number):
        print(f"INSERT INTO shop.numbers VALUES ({number}, '{PADDING}'); SELECT 1;", file=self.client.stdin, flush=True)
        assert self.client.stdout.readline() == "1\n"

    def rows(self):
        assert self.query("CHECK TABLE shop.numbers EXTENDED") == ["shop.numbers", "check", "status", "OK"]
        return self.query("SELECT number FROM shop.numbers")


class Postgres:
    """Stores an upload in a second volume before each row, and speaks the simple query protocol."""

    def __init__(self):
        programs, user = glob.glob("/packages/usr/lib/postgresql/*/bin")[0], {"user": 999, "group": 999}
        shutil.copy("/packages/etc/passwd", "/etc/passwd")
        os.chown("/data", 999, 999)
        os.chmod("/tmp", 0o1777)
        if not os.path.exists("/data/pg"):
            options = "-D /data/pg --auth=trust --no-locale --no-sync --wal-segsize=1"
            subprocess.run([f"{programs}/initdb", *options.split()], check=True, **user)
        # The process ID in this file may belong to another process of the new container.
        for lock in glob.glob("/data/pg/postmaster.pid") + glob.glob("/tmp/.s.PGSQL*"):
            os.remove(lock)
        subprocess.Popen([f"{programs}/postgres", *"-D /data/pg -k /tmp -c jit=off -c max_wal_size=16MB".split()], **user)
        wait_for(self.connect)
        self.query("CREATE TABLE IF NOT EXISTS numbers (number int PRIMARY KEY, padding text)")

    def connect(self):
        connection = socket.socket(socket.AF_UNIX)
        connection.connect("/tmp/.s.PGSQL.5432")
        self.stream = connection.makefile("rwb")
        self.exchange(b"", b"\0\3\0\0user\0postgres\0\0")

    def exchange(self, kind, body):
        self.stream.write(kind + (len(body) + 4).to_bytes(4, "big") + body)
        self.stream.flush()
        values = []
        while (kind := self.stream.read(1)) != b"Z":
            body = self.stream.read(int.from_bytes(self.stream.read(4), "big") - 4)
            if kind in (b"", b"E"):
                raise OSError(body)
            values += [int(body[6:])] if kind == b"D" else []
        self.stream.read(5)
        return values

    def query(self, sql):
        return self.exchange(b"Q", sql.encode() + b"\0")

    def write(self, number):
        # Uploads share files, because a debug build needs seconds to visit a file for each row.
        with open(os.open(f"/linked/{number // 100}", os.O_WRONLY | os.O_CREAT), "wb") as uploads:
            os.pwrite(uploads.fileno(), b"x", number % 100)
        self.query(f"INSERT INTO numbers VALUES ({number}, '{PADDING}')")

    def rows(self):
        rows = self.query("SET enable_seqscan = on; SELECT number FROM numbers WHERE length(padding) > 0")
        assert sorted(rows) == self.query("SET enable_seqscan = off; SELECT number FROM numbers ORDER BY number")
        assert all(pathlib.Path(f"/linked/{number // 100}").read_bytes()[number % 100] == ord("x") for number in rows)
        return rows


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            if line == b"rows\n":
                self.wfile.write(" ".join(map(str, database.rows())).encode() + b"\n")
            else:
                database.write(int(line))
                self.wfile.write(b"ok\n")


name = sys.argv[1]
address = f"/sockets/{name}"
os.environ["LD_LIBRARY_PATH"] = ":".join(glob.glob("/packages/usr/lib/*-linux-gnu"))
database = {
    "sqlite": lambda: Sqlite("/data/app.db"),
    "file": MountedFile,
    "mapped": Mapped,
    "redis": Redis,
    "mariadb": MariaDb,
    "postgres": Postgres,
}[name]()
server = socketserver.ThreadingUnixStreamServer(f"{address}.new", Handler)
# The socket of an earlier container may already have passed the health check, so the name must never be missing.
os.rename(f"{address}.new", address)
server.serve_forever()
