"""The events and checks of tests/scripts/failovers. Times are in seconds."""

import argparse
import json
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import lab
from lab import NODES, Checks, eventually, run, show, table

STACK = "databases"
DATABASES = ["postgres", "maria-aio", "maria-sync", "sqlite"]
WORKLOAD = f"service exec {STACK}_sqlite python3 /conf/workload.py"
ACKNOWLEDGED = Path("acknowledged.log")
INTERVAL = 2  # of the rounds, as in compose.yml
POLL = 0.5


@dataclass
class Report:
    """What the workload has printed, by database: the number of the last transaction, and the errors."""

    numbers: dict[str, int] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)

    @staticmethod
    def parse(output: str) -> "Report":
        report = Report()
        # The last line may be incomplete.
        for line in output.split("\n")[:-1]:
            fields = json.loads(line)
            if "error" in fields:
                report.errors[fields["database"]] = fields["error"]
            else:
                report.numbers[fields["database"]] = fields["number"]
        return report

    def is_complete(self) -> bool:
        return all(name in self.numbers or name in self.errors for name in DATABASES)


def acknowledged() -> Report:
    return Report.parse(ACKNOWLEDGED.read_text())


@contextmanager
def writing() -> Iterator[None]:
    """The workload itself ends when its node loses power."""
    with ACKNOWLEDGED.open("w") as output, open("workload.log", "a") as errors:
        command = [os.environ["SKEP"], *shlex.split(WORKLOAD), "write"]
        client = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors)
    try:
        eventually("all databases are written to", lambda: acknowledged().is_complete(), POLL)
        yield
    finally:
        client.kill()
        client.wait()


def volumes() -> list[dict[str, str]]:
    return [row for row in table("skep volume ls --cluster") if row["State"] == "current"]


def data_node() -> str:
    """Empty unless one living node has all volumes."""
    nodes = [row["Node"] for row in volumes()]
    return nodes[0] if len(nodes) == len(DATABASES) and len(set(nodes)) == 1 else ""


def are_copies_newer(moment: float) -> bool:
    """Whether both standbys of each volume have a copy from after that moment."""
    elapsed = time.time() - moment
    ages = [int(age) for row in volumes() for age in re.findall(r"(\d+) s behind", row["Standby"])]
    # The ages are rounded to seconds.
    return len(ages) == 2 * len(DATABASES) and max(ages) + 1 <= elapsed


def wait_for_copies(moment: float) -> None:
    eventually("both standbys have a new copy", lambda: are_copies_newer(moment), POLL)


class Failovers(Checks):
    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.count = 0
        self.passed: Counter[str] = Counter()
        self.numbers: dict[str, int] = {}
        self.errors: dict[str, str] = {}
        self.returned = time.time()

    def set_up(self) -> None:
        lab.up()
        lab.import_image()
        run(f"skep apply -f {STACK}/compose.yml")
        eventually("the data is on one node", data_node)
        self.record(self.run_workload("create"))

    def run_workload(self, action: str) -> Report:
        output = eventually("the workload runs", lambda: run(f"skep {WORKLOAD} {action}"), POLL)
        return Report.parse(output)

    def record(self, report: Report) -> None:
        self.check(report.is_complete(), f"a database has not reported: {report}")
        self.numbers |= report.numbers
        self.errors |= report.errors
        for name, error in report.errors.items():
            self.check(False, f"{name}: {error}")
            print(run(f"skep service logs --tail 15 {STACK}_{name}", check=False))

    def check_copies(self) -> None:
        # Doctor's status is not 0 if anything has failed.
        diagnosis = eventually("doctor answers", lambda: json.loads(run("skep doctor -o json", check=False)))
        self.check(diagnosis["Whole"], "doctor has not seen the whole cluster")
        for finding in diagnosis["Findings"]:
            self.check(not finding["Code"].startswith("Copy"), f"{finding['Problem']} [{finding['Code']}]")
        for node in NODES:
            log = Path(os.environ["SKEP_LAB"], node, "daemon.log").read_text()
            untraced = re.findall(r".*without the kernel's help.*", log)
            self.check(not untraced, f"the rounds of {node} are not traced: {untraced[:1]}")

    def fail_over(self) -> None:
        began = time.time()
        old = eventually("the data is on one node", data_node)
        lab.talk_to(next(node for node in NODES if node != old))
        with writing():
            # A standby's first round reads all files, and only the later ones rely on the kernel's reports.
            wait_for_copies(self.returned)
            copied = acknowledged()
            wait_for_copies(time.time())
            self.check_copies()
            time.sleep(self.draw.uniform(0, 2 * INTERVAL))
            self.record(acknowledged())
            if self.faults:
                return
            cut = time.time()
            run(f"skep lab power-off {old}")
        new = eventually("a standby has taken over", lambda: data_node().replace(old, ""), POLL)
        self.returned = time.time()
        run(f"skep lab start {old}")
        self.count += 1
        self.check_databases(copied)
        title = f"{time.strftime('%T', time.gmtime())} failover {self.count}, {old} to {new}"
        figures = {"writing": cut - began, "takeover": self.returned - cut, "checks": time.time() - self.returned}
        show(title, figures | {"load": os.getloadavg()[0]})

    def check_databases(self, copied: Report) -> None:
        """An old copy is consistent too, so each database must also have the transactions from before the rounds."""
        report = self.run_workload("check")
        for name, number in report.numbers.items():
            if number < copied.numbers[name]:
                report.errors[name] = f"the last transaction is {number}, but the copies had {copied.numbers[name]}"
            else:
                self.passed[name] += 1
        self.record(report)

    def play(self, failovers: int) -> None:
        self.set_up()
        while not self.faults and self.count < failovers:
            self.fail_over()
        if not self.faults:
            wait_for_copies(self.returned)
            self.check_copies()

    def print_table(self) -> None:
        print(f"\n{'DATABASE':12}{'FAILOVERS':11}{'PASSED':8}{'TRANSACTIONS':14}FAULT")
        for name in DATABASES:
            fault = self.errors.get(name, "none").splitlines()[0]
            print(f"{name:12}{self.count:<11}{self.passed[name]:<8}{self.numbers.get(name, 0):<14}{fault}")


def main() -> None:
    parser = argparse.ArgumentParser("tests/scripts/failovers")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--failovers", type=int, default=20)
    options = parser.parse_args()
    if options.failovers < 1:
        parser.error("--failovers must be at least 1")

    work = Path(tempfile.mkdtemp(prefix="failovers-", dir=os.environ.get("TMPDIR", "/var/tmp")))
    print(f"The logs are in {work}, and stay after a failure.")
    shutil.copytree(Path(__file__).parent / STACK, work / STACK)
    os.environ.update({name: os.path.abspath(os.environ[name]) for name in ("SKEP", "SKEP_SHIM")})
    os.environ.update(SKEP_LAB=f"{work}/lab", DOCKER_CONFIG=f"{work}/docker")
    os.environ.pop("DOCKER_CONTEXT", None)
    os.chdir(work)
    failovers = Failovers(options.seed)
    try:
        failovers.play(options.failovers)
    except RuntimeError as error:
        failovers.check(False, str(error))
    finally:
        for command in "skep doctor", f"skep stack protection {STACK}":
            print(run(command, check=False))
        lab.down()
    failovers.print_table()
    if failovers.faults:
        sys.exit(f"faults: {failovers.faults}")
    shutil.rmtree(work, ignore_errors=True)


if __name__ == "__main__":
    main()
