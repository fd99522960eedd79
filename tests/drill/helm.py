"""The drill for a PostgreSQL that Helm has installed. A pod on each node writes to the name of its member."""

import itertools
import json
import os
import random
import shutil
import statistics
import threading
import time
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import lab
from client import TIMEOUT
from lab import ERRORS, NODES, Checks, Figures, eventually, run, show, stated_spans, table

BACK_WITHIN = 60


@dataclass(frozen=True)
class Write:
    number: int
    node: str
    sent: float
    ended: float
    server: str  # the start time of the PostgreSQL that has acknowledged it; empty if none has


class HelmDrill(Checks):
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.lost: set[Write] = set()
        self.addresses: dict[str, str] = {}
        self.rounds = itertools.count(1)

    def ask(self, node: str, method: str, path: str) -> Any:
        with closing(HTTPConnection(self.addresses[node], 8080, timeout=TIMEOUT)) as connection:
            connection.request(method, path)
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

    def until_served(self, since: float, nodes: list[str]) -> None:
        """For so long that a hanging request would have failed."""
        eventually("the pods reach the member", lambda: time.time() - self.last_failure(since, nodes) > TIMEOUT + 4)

    def up(self) -> None:
        lab.up()
        self.addresses = {node["name"]: node["address"] for node in json.loads(run("skep lab status --json"))["nodes"]}

    def helm(self, command: str) -> None:
        Path("kubeconfig").touch(mode=0o600)
        Path("kubeconfig").write_text(run("skep kubeconfig"))
        os.environ.update({f"HELM_{name}_HOME": f"{os.getcwd()}/helm" for name in ["CACHE", "CONFIG", "DATA"]})
        run(f"helm {command} --kubeconfig kubeconfig --namespace shop --wait")

    def set_up(self) -> None:
        lab.start_outside()
        self.up()
        lab.import_image()
        self.helm("install shop chart --create-namespace")
        eventually("the database answers", lambda: self.ask("m1", "GET", "/") == [])
        threading.Thread(target=self.keep_writing, daemon=True).start()
        Path("password").write_text(run(lab.ADD_TARGET))
        print(run("skep stack protect shop"))
        self.settle(time.time())
        self.check(not self.newly_lost(), "protecting the namespace has lost writes")

    def settle(self, since: float) -> None:
        def is_protected() -> bool:
            (claim,) = (row for row in table("skep stack protection shop") if row["Data"] == "data-db-0")
            nodes = table("skep node ls")
            is_whole = all(row["Status"] == "Ready" and row["ManagerStatus"] != "Unreachable" for row in nodes)
            return is_whole and claim["LostWithItsNode"].endswith("takes over") and "backup" in claim["LostWithAllNodes"]

        eventually("the protection is in force", is_protected)
        self.until_served(since, NODES)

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

    def fail(self, part: str, node: str) -> Figures:
        others = [other for other in NODES if other != node]
        lab.talk_to(others[0])
        began = time.time()
        run(f"skep lab {'power-off' if part == 'power' else 'cut'} {node}")
        self.until_served(began, others)
        back = self.last_failure(began, others) - began
        self.check(back <= BACK_WITHIN, f"writes have failed for {back:.0f} s")
        run(f"skep lab {'start' if part == 'power' else 'heal'} {node}")
        self.settle(began)
        self.check_one_writer(began)
        lost, spans = sorted(write.ended for write in self.newly_lost()), stated_spans()
        unstated = [moment for moment in lost if not any(start <= moment <= end for start, end in spans)]
        self.check(not unstated, f"the writes at {unstated} are lost, but doctor states {spans}")
        return {"last failure": back, "lost span": lost[-1] - lost[0] if lost else 0, "load": os.getloadavg()[0]}

    def upgrade(self) -> None:
        began = time.time()
        self.helm(f"upgrade shop chart --set round={next(self.rounds)}")
        show("helm upgrade", {"time": time.time() - began})
        self.settle(began)
        self.check(not self.newly_lost(), "the upgrade has lost writes")

    def series(self, part: str, events: int, draw: random.Random) -> None:
        """Each event hits the node of the member."""
        results = []
        for number in range(1, events + 1):
            time.sleep(draw.uniform(0, 10))  # any moment between two rounds
            (node,) = {row["Node"] for row in table("skep volume ls --cluster") if row["State"] == "current"}
            results.append(self.fail(part, node))
            show(f"{time.strftime('%T', time.gmtime())} {part} {number}, {node}", results[-1])
        columns = {name: [row[name] for row in results] for name in results[0]}
        show("  median", {name: statistics.median(values) for name, values in columns.items()})
        show("  at most", {name: max(values) for name, values in columns.items()})
        self.upgrade()

    def restore(self) -> None:
        saved = time.time()
        run("skep stack backup shop")
        lab.down()
        shutil.rmtree("helm", ignore_errors=True)
        self.up()
        began = time.time()
        run(f"{lab.ADD_TARGET} --password-file password")
        run("skep stack restore shop")
        figures = {"two commands": time.time() - began}
        self.until_served(began, NODES)
        show("restore", figures | {"last failure": self.last_failure(began, NODES) - began, "load": os.getloadavg()[0]})
        self.settle(began)
        self.check(all(write.ended > saved for write in self.newly_lost()), "writes from before the backup are lost")
        self.upgrade()
