"""A shop: the web application takes orders, and the worker ships them."""

import os
import time
import tomllib
from pathlib import Path

import psycopg
from flask import Flask, abort, redirect, render_template, request

app = Flask(__name__)


def settings():
    return tomllib.loads(Path("/etc/shop.toml").read_text())


def query(sql, *values):
    password = Path("/run/secrets/db-password").read_text().strip()
    with psycopg.connect(os.environ["DATABASE_URL"], password=password, connect_timeout=10) as db:
        cursor = db.execute(sql, values)
        return cursor.fetchall() if cursor.description else []


@app.get("/")
def index():
    latest = query("SELECT id, product, status FROM orders ORDER BY id DESC LIMIT 10")
    return render_template("index.html", orders=latest, **settings())


@app.post("/orders")
def order():
    if request.form["product"] not in settings()["products"]:
        abort(400)
    query("INSERT INTO orders (product) VALUES (%s)", request.form["product"])
    return redirect("/", 303)


@app.get("/health")
def health():
    # A broken configuration file fails the check. The database is not checked, because a restart would not repair it.
    settings()
    return "ok"


@app.cli.command()
def migrate():
    """Create the tables."""
    query("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, product text, status text DEFAULT 'new')")


@app.cli.command()
def work():
    """Ship new orders."""
    while True:
        try:
            for (number,) in query("UPDATE orders SET status = 'shipped' WHERE status = 'new' RETURNING id"):
                print(f"Shipped order {number}", flush=True)
        except psycopg.OperationalError as error:
            # The database stops briefly for a backup or a move.
            print(f"Waiting for the database: {error}", flush=True)
        time.sleep(2)


@app.cli.command()
def orders():
    """List all orders."""
    for row in query("SELECT id, product, status FROM orders ORDER BY id"):
        print(*row)
