"""The events and checks of tests/scripts/drill. Times are in seconds."""

import argparse
import os
import random
import shutil
import statistics
import sys
import tempfile
import threading
import time
from pathlib import Path

import faults
import lab
from client import Client, Write
from helm import HelmDrill
from lab import NODES, Checks, Figures, eventually, run, show, stated_spans, table
from random_faults import StoresDrill


def is_protected() -> bool:
    data = [row for row in table("skep stack protection shop") if row["Data"] in ("./postgres", "./state", "uploads")]
    return (
        len(data) == 3
        and all("takes over" in row["LostWithItsNode"] and "backup" in row["LostWithAllNodes"] for row in data)
        and all(row["Status"] == "Ready" and row["ManagerStatus"] != "Unreachable" for row in table("skep node ls"))
    )


class Drill(Checks):
    def __init__(self) -> None:
        self.client = Client()
        self.lost: set[Write] = set()

    def set_up(self) -> None:
        lab.start_outside()
        lab.up()
        lab.import_image()
        lab.keep_dns_records()
        run("skep apply -f shop/compose.yml")
        eventually("the site answers", lambda: not self.client.ask("GET", "/rows"))
        threading.Thread(target=self.client.keep_writing, daemon=True).start()
        Path("password").write_text(run(lab.ADD_TARGET))
        print(run("skep stack protect shop"))
        self.settle(time.time())
        self.check(not self.newly_lost(), "protecting the stack has lost writes")

    def settle(self, since: float) -> None:
        eventually("the name leads to all nodes", lambda: len(self.client.addresses()) == len(NODES))
        eventually("the protection is in force", is_protected)
        eventually("the site answers", lambda: self.client.is_served(since))

    def newly_lost(self) -> set[Write]:
        acknowledged = {write for write in list(self.client.writes) if not write.error}
        # In the reverse order of a write, since the client continues.
        paths = "/lines", "/rows", "/files"
        lines, rows, files = eventually("the data is read", lambda: [self.client.ask("GET", path) for path in paths])
        self.check(rows <= files, f"rows without their file: {sorted(rows - files)}")
        self.check(lines <= rows, f"lines without their row: {sorted(lines - rows)}")
        whole = lines & rows & files
        lost = {write for write in acknowledged if write.number not in whole} - self.lost
        self.lost |= lost
        return lost

    def power(self, node: str) -> Figures:
        began = time.time()
        run(f"skep lab power-off {node}")
        eventually("the site answers", lambda: self.client.is_served(began))
        run(f"skep lab start {node}")
        self.settle(began)
        figures = self.client.outage(began)
        self.check(figures["last failure"] <= 30 + self.client.ttl, "requests failed after 30 s and the TTL")
        lost, spans = sorted(write.ended for write in self.newly_lost()), stated_spans()
        unstated = [moment for moment in lost if not any(start <= moment <= end for start, end in spans)]
        self.check(not unstated, f"the writes at {unstated} are lost, but doctor states {spans}")
        return figures | {
            "lost writes": len(lost),
            "lost span": lost[-1] - lost[0] if lost else 0,
            "stated span": sum(end - start for start, end in spans),
        }

    def reboot(self, node: str) -> Figures:
        began = time.time()
        lab.shut_down(node)
        shutdown = time.time() - began
        run(f"skep lab power-off {node}")
        time.sleep(20)  # longer than a volume's lease
        run(f"skep lab start {node}")
        self.settle(began)
        lost = sorted(write.number for write in self.newly_lost())
        self.check(not lost, f"acknowledged writes are lost: {lost}")
        self.check(not stated_spans(), "doctor states a loss")
        return self.client.outage(began) | {"lost writes": len(lost), "shutdown": shutdown}

    def series(self, part: str, events: int, draw: random.Random) -> None:
        results: dict[str, list[Figures]] = {}
        for number in range(1, events + 1):
            node = draw.choice(NODES)
            time.sleep(draw.uniform(0, 10))  # any moment between two rounds
            lab.talk_to(next(other for other in NODES if other != node))
            has_data = any(row["Node"] == node for row in table("skep volume ls --cluster"))
            leads = any((row["Hostname"], row["ManagerStatus"]) == (node, "Leader") for row in table("skep node ls"))
            role = f"{'leader' if leads else 'follower'} {'with' if has_data else 'without'} the data"
            title = f"{time.strftime('%T', time.gmtime())} {part} {number}, {node}, {role}"
            figures = (self.power if part == "power" else self.reboot)(node) | {"load": os.getloadavg()[0]}
            show(title, figures)
            results.setdefault(role, []).append(figures)
        for role, rows in sorted(results.items()):
            columns = {name: [row[name] for row in rows] for name in rows[0]}
            print(f"{part}, {len(rows)} times a {role}")
            show("  median", {name: statistics.median(values) for name, values in columns.items()})
            show("  at most", {name: max(values) for name, values in columns.items()})

    def read_with_restic(self, expected: set[int]) -> None:
        restic = f"restic --no-cache -p password -r s3:http://{lab.OUTSIDE}:9000"
        repositories = [str(config.parent.relative_to("minio")) for config in Path("minio/drill").rglob("config")]
        for repository in repositories:
            run(f"{restic}/{repository} check --read-data")
            run(f"{restic}/{repository} restore latest --verify --target restored/{Path(repository).name}")
        uploads = Path("restored/shop_uploads/data/_data").iterdir()
        whole = {int(file.name) for file in uploads if file.read_text() == file.name * 500}
        self.check(expected <= whole, f"restic finds no files for {sorted(expected - whole)}")
        print("restic has checked and restored", *sorted(repositories))

    def restore(self) -> None:
        saved, rows = time.time(), self.client.ask("GET", "/rows")
        run("skep stack backup shop")
        backups = len(table("skep stack backups shop"))
        lab.down()
        shutil.rmtree("shop")
        self.read_with_restic(rows)
        lab.up()
        began = time.time()
        run(f"{lab.ADD_TARGET} --password-file password")
        run("skep stack restore shop")
        figures = {"rows": len(rows), "two commands": time.time() - began}
        lab.keep_dns_records()
        run(f"skep route adopt {lab.SITE}")
        self.settle(began)
        self.check(all(write.ended > saved for write in self.newly_lost()), "writes from before the backup are lost")
        show("restore", figures | {"load": os.getloadavg()[0]})
        eventually("the new cluster has made a backup", lambda: len(table("skep stack backups shop")) > backups, pause=5)
        print(run("skep stack backups shop"), run("skep stack protection shop"), sep="")
        (node,) = {row["Node"] for row in table("skep volume ls --cluster")}
        show(f"power after the restore, {node}", self.power(node))


# By the folder with its files: its drill, and the parts of that.
APPLICATIONS: dict[str, tuple[type[Drill | HelmDrill | StoresDrill], list[str]]] = {
    "shop": (Drill, ["power", "reboot", "restore"]),
    "chart": (HelmDrill, ["power", "cut", "restore"]),
    "stores": (StoresDrill, ["faults", "replace"]),
}


def main() -> None:
    parser = argparse.ArgumentParser("tests/scripts/drill")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--events", type=int, default=20)
    parser.add_argument("--application", choices=APPLICATIONS, default="shop")
    parser.add_argument("parts", nargs="*")
    options = parser.parse_args()
    new_drill, parts = APPLICATIONS[options.application]
    if not set(options.parts) <= set(parts):
        parser.error(f"the parts are {', '.join(parts)}")

    work = Path(tempfile.mkdtemp(prefix="drill-", dir=os.environ.get("TMPDIR", "/var/tmp")))
    print(f"The logs are in {work}, and stay after a failure.")
    shutil.copytree(Path(__file__).parent / options.application, work / options.application)
    os.environ.update({name: os.path.abspath(os.environ[name]) for name in ("SKEP", "SKEP_SHIM")})
    os.environ.update(lab.S3_KEYS, AWS_EC2_METADATA_DISABLED="true", no_proxy="*", NO_PROXY="*")
    os.environ.update(SKEP_LAB=f"{work}/lab", DOCKER_CONFIG=f"{work}/docker")
    os.environ.pop("DOCKER_CONTEXT", None)
    os.chdir(work)
    drill, draw = new_drill(), random.Random(options.seed)
    try:
        drill.set_up()
        for part in options.parts or parts:
            if part == "restore" and not isinstance(drill, StoresDrill):
                drill.restore()
            else:
                drill.series(part, options.events, draw)
    except RuntimeError as error:
        drill.check(False, str(error))
        for command in "skep doctor", "skep volume ls --cluster", "docker stack ps --no-trunc shop":
            print(run(command, check=False))
    finally:
        faults.remove_disks()
        lab.down()
        for folder in "minio", "restored":
            shutil.rmtree(folder, ignore_errors=True)
    if drill.faults:
        sys.exit(f"faults: {drill.faults}")
    shutil.rmtree(work, ignore_errors=True)


if __name__ == "__main__":
    main()
