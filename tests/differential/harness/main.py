"""Runs families of scenarios, each on a host of its own, and reports their faults. See tests/scripts/differential."""

import argparse
import doctest
import json
import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import hosts
import judge
from family import HOME, Answers, Family, Scenario

MANUAL = "docs/reference/docker.md"


def main() -> int:
    families = {path.name: Family(path.name) for path in sorted((HOME / "scenarios").iterdir())}
    parser = argparse.ArgumentParser(prog="tests/scripts/differential")
    modes = parser.add_mutually_exclusive_group()
    for mode in ["all", "docker", "record", "accept"]:
        modes.add_argument(f"--{mode}", dest="mode", action="store_const", const=mode)
    parser.add_argument("--without", metavar="OPTION", help="leaves out the families with this option")
    parser.add_argument("names", nargs="*", metavar="FAMILY")
    given = parser.parse_args()
    if not families.keys() >= set(given.names):
        parser.error("the families are: " + " ".join(families))
    names = given.names or [name for name in families if given.mode or "release" not in families[name].options]
    chosen = [families[name] for name in names if given.without not in families[name].options]

    marks = {mark for family in families.values() for scenario in family.scenarios for mark in scenario.differs}
    marks.add(judge.WORDING)
    faults = [f"{MANUAL}: {fault}" for fault in judge.faults_of_table((HOME / "../.." / MANUAL).read_text(), marks)]
    faults += ["judge.py fails its examples"] if doctest.testmod(judge).failed else []
    with ThreadPoolExecutor(int(os.environ.get("JOBS", 2 * (os.cpu_count() or 1)))) as pool:
        for family, found in zip(chosen, pool.map(lambda family: list(check(family, given.mode)), chosen)):
            print(f"{family.name}: {len(family.scenarios)} scenarios, {len(found)} faults", flush=True)
            faults += found
    for fault in faults:
        print(f"\n{fault}")
    return 1 if faults else 0


def check(family: Family, mode: str | None) -> Iterator[str]:
    """Yields the family's faults."""
    scenarios = dict(zip(family.headings(), family.scenarios))
    engines = ["docker"] if mode == "docker" else ["skep", "skep-runc"] if "also-runc" in family.options else ["skep"]
    try:
        if mode == "record":
            family.write("docker", ask(family, "docker"))
        docker = family.read("docker")
        if docker.keys() - scenarios.keys():
            yield f"{family.name}: some recorded answers have no scenario: use --record"
        for engine in engines:
            answers = ask(family, engine)
            if engine == "skep" and mode in ("record", "accept"):
                family.write("skep", dict(intended(answers, docker, scenarios)))
            accepted = family.read("skep")
            for heading, scenario in scenarios.items():
                both = answers[heading], docker.get(heading)
                if engine == "docker":
                    fault = judge.fault_of_docker(*both)
                else:
                    fault = judge.fault_of_skep(*both, accepted.get(heading), bool(scenario.differs))
                if fault:
                    yield f"{heading}\n{family.name}:{scenario.line}, on {engine}, {fault}"
    except hosts.HostFailed as error:
        yield f"{family.name}: {error}"


def intended(answers: Answers, docker: Answers, scenarios: dict[str, Scenario]) -> Iterator[tuple[str, list[str]]]:
    for heading, answer in answers.items():
        recorded = docker.get(heading, answer)
        if answer != recorded and judge.may_differ(answer, recorded, bool(scenarios[heading].differs)):
            yield heading, answer


def ask(family: Family, engine: str) -> Answers:
    """An engine's answers by heading."""
    printed = hosts.run(engine, family.options, ["play", family.name])
    return dict(zip(family.headings(), json.loads(printed), strict=True))


# Running families end and clean up; the others do not begin.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
sys.exit(main())
