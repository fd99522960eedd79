"""POST /N stores a file, then a row, then a line of SQLite. GET /files, /rows and /lines list the stored numbers."""

import json
import os
import signal
import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import psycopg2  # type: ignore[import-untyped]

UPLOADS = Path("/uploads")


def postgres() -> Any:
    password = Path("/run/secrets/password").read_text().strip()
    return psycopg2.connect(Path("/conf/database").read_text(), password=password)


def sqlite() -> sqlite3.Connection:
    return sqlite3.connect("/state/shop.db")


def execute(database: Any, statement: str) -> list[int]:
    with closing(database), database:
        cursor = database.cursor()
        cursor.execute("create table if not exists orders (number integer)")
        cursor.execute(statement)
        return [number for (number,) in cursor] if cursor.description else []


class Shop(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        number = int(self.path[1:])
        with (UPLOADS / str(number)).open("wb", buffering=0) as file:
            file.write(b"%d" % number * 500)
            os.fsync(file)
        for connect in postgres, sqlite:
            execute(connect(), f"insert into orders values ({number})")
        self.answer([number])

    def do_GET(self) -> None:
        if self.path == "/files":
            self.answer([int(file.name) for file in UPLOADS.iterdir() if file.read_text() == file.name * 500])
        else:
            self.answer(execute(postgres() if self.path == "/rows" else sqlite(), "select number from orders"))

    def answer(self, numbers: list[int]) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(numbers).encode())


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 80), Shop).serve_forever()
