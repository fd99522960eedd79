"""Writes to the four databases, and checks them. Each line of output is a JSON object about one database.

    workload.py create    makes the tables
    workload.py write     commits transactions until it is killed, and prints the number of each
    workload.py check     prints the number of the last transaction

An error ends the work on its database, and is printed in place of a number.

Transaction N adds entry N, deletes the entry that leaves the window, and adds N to an account. So the number of the
last transaction determines all rows.
"""

import glob
import hashlib
import itertools
import json
import os
import sqlite3
import subprocess
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

import psycopg2  # type: ignore[import-untyped]
import pymysql  # type: ignore[import-untyped]

ACCOUNTS = 10
WINDOW = 300
# skep reads small files whole, so the tables start with some entries.
FIRST_ENTRIES = 100
PAUSE_SECONDS = 0.05
START_SECONDS = 60


class Fault(Exception):
    pass


def payload(number: int) -> str:
    """Up to 12 kB, so that some rows fit into a page and others get pages of their own."""
    length = 50 + number * 7919 % 6000
    return hashlib.shake_128(b"%d" % number).hexdigest(length)


def report(database: str, **fields: object) -> None:
    """Prints with one system call, so that the lines of the threads do not mix."""
    line = json.dumps({"database": database, **fields}) + "\n"
    os.write(sys.stdout.fileno(), line.encode())


class Database(ABC):
    def __init__(self, name: str) -> None:
        self.name = name
        self.cursor = self.wait_for_connection().cursor()

    @abstractmethod
    def connect(self) -> Any:
        """Returns a connection that begins no transaction by itself."""

    @abstractmethod
    def check_settings(self) -> None:
        """Fails unless the database writes in the way that it stands for."""

    @abstractmethod
    def check_files(self) -> None:
        """Runs the database's own check for corruption."""

    def wait_for_connection(self) -> Any:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                return self.connect()
            except (psycopg2.OperationalError, pymysql.OperationalError):
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.2)

    def query(self, statement: str) -> list[Any]:
        self.cursor.execute(statement)
        return list(self.cursor) if self.cursor.description else []

    def expect(self, statement: str, expected: object) -> None:
        rows = self.query(statement)
        if rows != [(expected,)]:
            raise Fault(f"`{statement}` returns {rows[:5]}, not {expected}")

    def last_number(self) -> int:
        ((number,),) = self.query("select max(number) from entries")
        return int(number)

    def commit(self, number: int) -> None:
        self.query("begin")
        self.query(f"insert into entries values ({number}, {number % ACCOUNTS}, '{payload(number)}')")
        self.query(f"delete from entries where number = {number - WINDOW}")
        self.query(f"update accounts set balance = balance + {number} where id = {number % ACCOUNTS}")
        self.query("commit")

    def check_rows(self) -> None:
        numbers = range(1, self.last_number() + 1)
        entries = {(number, number % ACCOUNTS, payload(number)) for number in numbers[-WINDOW:]}
        differing = entries ^ set(self.query("select number, account, payload from entries"))
        if differing:
            wrong = sorted({entry[0] for entry in differing})
            raise Fault(f"{len(wrong)} entries are missing, altered or left over, first {wrong[:5]}")
        for account in range(ACCOUNTS):
            balance = sum(number for number in numbers if number % ACCOUNTS == account)
            self.expect(f"select balance from accounts where id = {account}", balance)

    def create(self) -> None:
        self.query("create table accounts (id integer primary key, balance bigint)")
        self.query("create table entries (number integer primary key, account integer, payload text)")
        self.query("create index by_account on entries (account)")
        for account in range(ACCOUNTS):
            self.query(f"insert into accounts values ({account}, 0)")
        for number in range(1, FIRST_ENTRIES + 1):
            self.commit(number)
        self.check()

    def write(self) -> None:
        for number in itertools.count(self.last_number() + 1):
            self.commit(number)
            report(self.name, number=number)
            time.sleep(PAUSE_SECONDS)

    def check(self) -> None:
        self.check_settings()
        self.check_files()
        self.check_rows()
        report(self.name, number=self.last_number())


class Postgres(Database):
    def connect(self) -> Any:
        connection = psycopg2.connect(host=self.name, user="postgres", connect_timeout=2)
        connection.autocommit = True
        return connection

    def check_settings(self) -> None:
        self.expect("show data_checksums", "on")

    def check_files(self) -> None:
        (program,) = glob.glob("/usr/lib/postgresql/*/bin/pg_amcheck")
        options = ["--install-missing", "--heapallindexed", "--parent-check"]
        command = [program, *options, "--host", self.name, "--username", "postgres", "postgres"]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode:
            raise Fault(f"pg_amcheck: {done.stdout}{done.stderr}")

    def commit(self, number: int) -> None:
        super().commit(number)
        # Recovery rewrites each page that has changed since the last checkpoint, which would hide a wrong copy of it.
        if number % 40 == 0:
            self.query("checkpoint")


class Maria(Database):
    def connect(self) -> Any:
        return pymysql.connect(host=self.name, user="root", database="ledger", connect_timeout=2, autocommit=True)

    def check_settings(self) -> None:
        # MariaDB turns native AIO off if the kernel refuses it.
        self.expect("select @@innodb_use_native_aio", int(self.name == "maria-aio"))

    def check_files(self) -> None:
        """Page 0 of a table's file says which pages are free. A wrong one may show only when pages are allocated."""
        self.check_tables("accounts, entries")
        self.query("begin")
        self.query("insert into entries select -number, account, payload from entries order by number desc limit 100")
        self.query("rollback")
        self.query("drop table if exists fresh")
        self.query("create table fresh like entries")
        self.query("insert into fresh select * from entries limit 100")
        self.check_tables("accounts, entries, fresh")

    def check_tables(self, tables: str) -> None:
        messages = [f"{table}: {text}" for table, _, _, text in self.query(f"check table {tables} extended")]
        if messages != [f"ledger.{table}: OK" for table in tables.split(", ")]:
            raise Fault(f"CHECK TABLE: {'; '.join(messages)}")


class Sqlite(Database):
    MAPPED_BYTES = 1 << 28

    def connect(self) -> Any:
        connection = sqlite3.connect("/data/ledger.db", isolation_level=None)
        for setting in "journal_mode=wal", "wal_autocheckpoint=200", f"mmap_size={self.MAPPED_BYTES}":
            connection.execute(f"pragma {setting}")
        return connection

    def check_settings(self) -> None:
        self.expect("pragma journal_mode", "wal")
        self.expect("pragma mmap_size", self.MAPPED_BYTES)

    def check_files(self) -> None:
        self.expect("pragma integrity_check", "ok")


def work(kind: Callable[[str], Database], name: str, action: Callable[[Database], None]) -> None:
    try:
        action(kind(name))
    except Exception as error:
        report(name, error=str(error) or repr(error))


def main() -> None:
    action = {"create": Database.create, "write": Database.write, "check": Database.check}[sys.argv[1]]
    kinds = {"postgres": Postgres, "maria-aio": Maria, "maria-sync": Maria, "sqlite": Sqlite}
    for name, kind in kinds.items():
        threading.Thread(target=work, args=[kind, name, action]).start()


if __name__ == "__main__":
    main()
