"""The drill with random faults, alone and in pairs, while something else goes on."""

import itertools
import os
import random
import re
import shutil
import statistics
import subprocess
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import faults
import lab
from lab import NODES, eventually, run, table
from writers import BACK_WITHIN, Writers

# The command of each activity, and when the fault hits after its start. A release begins with its migration.
ACTIVITIES = {
    "nothing": ("", (0, 10)),
    "a migration": ("apply -f stores/compose.yml", (1, 6)),
    "a release": ("apply -f stores/compose.yml", (6, 12)),
    "a drain": ("node drain --wait {owner}", (0, 3)),
    "a backup": ("stack backup shop", (0, 3)),
    "a restore": ("stack restore shop --yes", (0, 8)),
}


def seconds(duration: str) -> int:
    return sum(int(number) * {"s": 1, "m": 60, "h": 3600}[unit] for number, unit in re.findall(r"(\d+)([smh])", duration))


def volumes() -> list[dict[str, str]]:
    return [row for row in table("skep stack protection shop") if row["Node"] and not row["Data"].startswith("the ")]


class StoresDrill(Writers):
    def __init__(self) -> None:
        super().__init__(80)
        self.versions = itertools.count(1)

    def set_up(self) -> None:
        lab.start_outside()
        # A node with separate files would not see the disk that is mounted for it.
        self.up(options="")
        faults.add_disks()
        eventually("the nodes are back", self.is_whole)
        lab.import_image()
        run("skep apply -f stores/compose.yml")
        threading.Thread(target=self.keep_writing, daemon=True).start()
        Path("password").write_text(run(lab.ADD_TARGET))
        print(run("skep stack protect shop"))
        self.settle(time.time())

    def is_whole(self) -> bool:
        return all(row["Status"] == "Ready" and row["ManagerStatus"] != "Unreachable" for row in table("skep node ls"))

    def is_protected(self) -> bool:
        rows = volumes()
        has_both = all(re.search(r"m. or m. takes over$", row["LostWithItsNode"]) for row in rows)
        return self.is_whole() and len(rows) == 5 and has_both

    def settle(self, since: float) -> None:
        eventually("the protection is in force", self.is_protected)
        self.until_served(since, NODES)

    def event(self, draw: random.Random) -> tuple[str, float, float]:
        """Returns what has happened, until when writes failed, and the span of those that are lost."""
        activity, fault = draw.choice(list(ACTIVITIES)), draw.choice(faults.ALL)
        if activity == "a restore":
            run("skep stack backup shop")
        saved, shown = time.time(), volumes()[0]
        owner = shown["Node"]
        hits = [(fault, draw.choice([owner, owner, *NODES]))]
        if draw.random() < 1 / 3:
            second = draw.choice([other for other in faults.OF_DISKS if other != fault])
            hits.append((second, draw.choice([node for node in NODES if node != hits[0][1]])))
        sound = [node for node in NODES if all(node != hit for _, hit in hits)]
        lab.talk_to(sound[0])
        title = " and ".join(f"{one.__name__} of {'the data' if node == owner else 'a standby'}" for one, node in hits)

        command, delay = ACTIVITIES[activity]
        variables = os.environ | {"VERSION": str(next(self.versions))}
        with open("activities.log", "a") as log:
            print(time.strftime("%T", time.gmtime()), title, "during", activity, file=log, flush=True)
            words = [os.environ["SKEP"], *command.format(owner=owner).split()] if command else ["true"]
            client = subprocess.Popen(words, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        time.sleep(draw.uniform(*delay))
        began = time.time()
        with ExitStack() as lasting:
            for one, node in hits:
                lasting.enter_context(one(node))
            # A lease and a failover take 20 s, and an earlier success says nothing.
            while not self.is_served(began + 15, sound) and time.time() < began + BACK_WITHIN + 15:
                time.sleep(1)
            back = self.last_failure(began, sound) - began
            if back > BACK_WITHIN:
                findings = run("skep doctor", check=False)
                has_no_node = activity == "a drain" and sound == [owner]
                self.check(has_no_node and "does not fail over" in findings, f"writes still fail:\n{findings}")
                title += " (no node is left, and doctor says so)" if has_no_node else ""
        client.wait(600)
        eventually("the node is active", lambda: run(f"skep node update --availability active {owner}"))
        self.settle(time.time())

        self.check_one_writer(began)
        self.check(not eventually("the stores are read", lambda: [self.ask("m1", "GET", "/torn")])[0], "the stores differ")
        lost = sorted(write.ended for write in self.newly_lost())
        lab.stated_spans()
        if activity == "a restore":
            lost = [moment for moment in lost if moment < saved - 10]
        span = lost[-1] - lost[0] if lost else 0
        bounds = re.match(r"up to (\w+) \((\w+) if cut off", shown["LostWithItsNode"])
        has_ended = all(one in (faults.power, faults.dead_disk) for one, _ in hits)
        self.check(bool(bounds and span <= seconds(bounds[1 if has_ended else 2])), f"more is lost than shown: {shown}")
        return f"{title}, during {activity}", back, span

    def replace_server(self) -> None:
        """The data's node never returns. A new machine gets its name, since the drill knows three."""
        dead, began = volumes()[0]["Node"], time.time()
        sound = [node for node in NODES if node != dead]
        lab.talk_to(sound[0])
        run(f"skep lab power-off {dead}")
        self.until_served(began + 15, sound)
        shutil.rmtree(Path(os.environ["SKEP_LAB"], dead, "root"))
        faults.add_disk(dead)
        began = time.time()
        run(f"skep node rm --force {dead}")
        join = run("skep swarm join-token manager").split("swarm join")[1].splitlines()[0]
        run(f"skep --host unix://{os.environ['SKEP_LAB']}/{dead}/docker.sock swarm join {join}")
        eventually("the protection is whole", self.is_protected)
        lab.show(f"{dead} is replaced", {"protected after": time.time() - began})
        self.settle(time.time())
        self.newly_lost()
        lab.stated_spans()

    def series(self, part: str, events: int, draw: random.Random) -> None:
        if part == "replace":
            return self.replace_server()
        times = []
        for number in range(1, events + 1):
            title, back, span = self.event(draw)
            times.append(back)
            figures = {"last failure": back, "lost span": span, "load": os.getloadavg()[0]}
            lab.show(f"{time.strftime('%T', time.gmtime())} {number}, {title}", figures)
        lab.show("last failure", {"median": statistics.median(times), "at most": max(times)})
