"""Numbered writes through each node in turn, so that a node which is cut off gets them too."""

import itertools
import json
import threading
import time
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

import lab
from client import TIMEOUT
from lab import ERRORS, NODES, SITE, Checks, eventually, run

BACK_WITHIN = 60


@dataclass(frozen=True)
class Write:
    number: int
    node: str
    sent: float
    ended: float
    server: str  # the start time of the PostgreSQL that has acknowledged it; empty if none has


class Writers(Checks):
    def __init__(self, port: int) -> None:
        self.port = port
        self.writes: list[Write] = []
        self.lost: set[Write] = set()
        self.addresses: dict[str, str] = {}

    def ask(self, node: str, method: str, path: str) -> Any:
        with closing(HTTPConnection(self.addresses[node], self.port, timeout=TIMEOUT)) as connection:
            connection.request(method, path, headers={"Host": SITE})
            return json.load(connection.getresponse())

    def write(self, number: int, node: str) -> None:
        sent = time.time()
        try:
            (server,) = self.ask(node, "POST", f"/{number}")
        except ERRORS:
            server = ""
        self.writes.append(Write(number, node, sent, time.time(), server))

    def keep_writing(self) -> None:
        for number, node in enumerate(itertools.cycle(NODES)):
            threading.Thread(target=self.write, args=[number, node], daemon=True).start()
            time.sleep(0.2)

    def last_failure(self, since: float, nodes: list[str]) -> float:
        return max([since, *(write.sent for write in list(self.writes) if not write.server and write.node in nodes)])

    def is_served(self, since: float, nodes: list[str]) -> bool:
        """For so long that a hanging request would have failed."""
        return time.time() - self.last_failure(since, nodes) > TIMEOUT + 4

    def until_served(self, since: float, nodes: list[str]) -> None:
        eventually("the writes succeed", lambda: self.is_served(since, nodes))

    def up(self, options: str = "--separate-files") -> None:
        lab.up(options)
        self.addresses = {node["name"]: node["address"] for node in json.loads(run("skep lab status --json"))["nodes"]}

    def newly_lost(self) -> set[Write]:
        acknowledged = {write for write in list(self.writes) if write.server}
        rows = set(eventually("the rows are read", lambda: self.ask("m1", "GET", "/")))
        lost = {write for write in acknowledged if write.number not in rows} - self.lost
        self.lost |= lost
        return lost

    def check_one_writer(self, since: float) -> None:
        """No server acknowledges a write that was sent after a later server has acknowledged one."""
        writes = [write for write in list(self.writes) if write.server and write.sent > since]
        first = {server: min(one.ended for one in writes if one.server == server) for server in {one.server for one in writes}}
        late = [one for one in writes if any(server > one.server and at < one.sent for server, at in first.items())]
        self.check(not late, f"two servers have written at once: {late}")
