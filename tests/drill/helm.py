"""The drill for a PostgreSQL that Helm has installed. A pod on each node writes to the name of its member."""

import itertools
import os
import random
import shutil
import statistics
import threading
import time
from pathlib import Path

import lab
from lab import NODES, Figures, eventually, run, show, stated_spans, table
from writers import BACK_WITHIN, Writers


class HelmDrill(Writers):
    def __init__(self) -> None:
        super().__init__(8080)
        self.rounds = itertools.count(1)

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
