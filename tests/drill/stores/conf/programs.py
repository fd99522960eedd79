"""POST /N writes the number to five stores. The last write is the worker's, into a column of the newest migration.

GET / lists the numbers that all five have, and GET /torn those that a later store has and an earlier one lacks.
"""

import itertools
import json
import os
import signal
import sqlite3
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import psycopg2  # type: ignore[import-untyped]
import pymysql  # type: ignore[import-untyped]
from redis import Redis  # type: ignore[import-not-found]

UPLOADS = Path("/uploads")
COLUMN = f"v{os.environ['VERSION']}"
TABLE = "create table if not exists orders (number integer)"


def postgres() -> Any:
    password = Path("/run/secrets/password").read_text().strip()
    database = psycopg2.connect(host="db", user="postgres", password=password, connect_timeout=3)
    database.autocommit = True
    return database


def maria() -> Any:
    return pymysql.connect(host="maria", user="root", database="shop", connect_timeout=3, autocommit=True)


def sqlite() -> Any:
    database = sqlite3.connect("/state/shop.db", isolation_level=None)
    database.execute("pragma journal_mode=wal")
    return database


def execute(database: Any, statement: str) -> set[int]:
    with closing(database):
        cursor = database.cursor()
        cursor.execute(TABLE)
        cursor.execute(statement)
        return {number for (number,) in cursor} if cursor.description else set()


class Api(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        number, queue = int(self.path[1:]), Redis("redis")
        with (UPLOADS / str(number)).open("wb", buffering=0) as file:
            file.write(b"%d" % number * 500)
            os.fsync(file)
        for connect in sqlite, maria:
            execute(connect(), f"insert into orders values ({number})")
        queue.sadd("orders", number)
        queue.rpush("jobs", number)
        _, server = queue.blpop(f"done:{number}", timeout=5)
        self.answer([server.decode()])

    def do_GET(self) -> None:
        # In the reverse order of a write, since the writes continue.
        select = "select number from orders"
        stores = [execute(postgres(), select), {int(number) for number in Redis("redis").smembers("orders")}]
        stores += [execute(connect(), select) for connect in (maria, sqlite)]
        stores.append({int(file.name) for file in UPLOADS.iterdir() if file.read_text() == file.name * 500})
        torn = [number for later, earlier in itertools.pairwise(stores) for number in later - earlier]
        self.answer(torn if self.path == "/torn" else list(set.intersection(*stores)))

    def answer(self, values: list[Any]) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(values).encode())


def work() -> None:
    """As many workers do, it keeps its connections, waits on them without a limit, and ends with any error."""
    cursor, queue = postgres().cursor(), Redis("redis")
    while True:
        number = int(queue.blpop("jobs")[1])
        cursor.execute(f"insert into orders (number, {COLUMN}) values ({number}, 1) returning pg_postmaster_start_time()::text")
        queue.rpush(f"done:{number}", cursor.fetchone()[0])


def migrate() -> None:
    for _ in range(30):
        try:
            execute(postgres(), f"alter table orders add column if not exists {COLUMN} integer")
            return time.sleep(6)
        except psycopg2.OperationalError:
            time.sleep(1)
    sys.exit("the database does not answer")


signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
{"api": lambda: ThreadingHTTPServer(("", 80), Api).serve_forever(), "worker": work, "migrate": migrate}[sys.argv[1]]()
