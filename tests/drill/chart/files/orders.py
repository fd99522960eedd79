"""POST /N stores a row, and answers with the start time of the server that has taken it. GET / lists the rows."""

import json
import os
import signal
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2  # type: ignore[import-untyped]


class Orders(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.answer(f"insert into orders values ({int(self.path[1:])}) returning pg_postmaster_start_time()::text")

    def do_GET(self) -> None:
        self.answer("select number from orders")

    def answer(self, statement: str) -> None:
        database = psycopg2.connect(host="db-0.db", user="postgres", password=os.environ["PASSWORD"], connect_timeout=3)
        with closing(database), database:
            cursor = database.cursor()
            cursor.execute("create table if not exists orders (number integer)")
            cursor.execute(statement)
            values = [value for (value,) in cursor]
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(values).encode())


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8080), Orders).serve_forever()
