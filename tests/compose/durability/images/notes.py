"""Stores notes. `POST /STORE/NOTE` responds once the note is committed, and `GET /STORE` lists all notes.

Like many applications, it listens on its host name and never closes its databases.
"""
import http.server
import os
import socket
import sqlite3


class Database:
    def __init__(self, path):
        self.db = sqlite3.connect(path, isolation_level=None)
        self.db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE IF NOT EXISTS notes (note)")

    def add(self, note):
        self.db.execute("INSERT INTO notes VALUES (?)", [note])

    def list(self):
        return [note for (note,) in self.db.execute("SELECT note FROM notes")]


class Queue:
    """A durable queue of RabbitMQ, over STOMP. A receipt is the broker's publisher confirm."""

    def exchange(self, frame, is_last):
        """Sends a frame, and returns the bodies of the replies up to the last one."""
        with socket.create_connection(("queue", 61613), timeout=60) as broker:
            broker.sendall(f"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0{frame}\0".encode())
            pending, bodies = "", []
            while chunk := broker.recv(65536):
                *frames, pending = (pending + chunk.decode()).split("\0")
                for head, body in (reply.lstrip("\n").split("\n\n", 1) for reply in frames):
                    if head.startswith("ERROR"):
                        raise OSError(body)
                    if is_last(head, body):
                        return bodies
                    bodies.append(body)
        raise OSError("the broker closed the connection")

    def add(self, note):
        frame = f"SEND\ndestination:/queue/notes\npersistent:true\nreceipt:1\n\n{note}"
        self.exchange(frame, lambda head, _: head.startswith("RECEIPT"))

    def list(self):
        """Reads up to a new marker. No message is acknowledged, so all of them stay in the queue."""
        marker = f"marker-{os.urandom(8).hex()}"
        self.add(marker)
        bodies = self.exchange("SUBSCRIBE\nid:1\ndestination:/queue/notes\nack:client\n\n", lambda _, body: body == marker)
        return [body for body in bodies if body and not body.startswith("marker-")]


STORES = {"mounted": Database("/app/app.db"), "unmounted": Database("/app/state/app.db"), "queue": Queue()}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(STORES[self.path[1:]].list())

    def do_POST(self):
        _, store, note = self.path.split("/")
        STORES[store].add(note)
        self.respond([])

    def respond(self, notes):
        self.send_response(200)
        self.end_headers()
        self.wfile.write("".join(f"{note}\n" for note in notes).encode())


http.server.HTTPServer((os.environ["HOSTNAME"], 8000), Handler).serve_forever()
