"""Divides days among hosts, and keeps the answers of the judge: Docker, or an earlier release."""

import hashlib
import json
import os
from collections.abc import Iterator, Set
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import hosts
from days.steps import Day, shared_steps
from days.verdict import Difference, View
from family import read_answers, write_answers

CLUSTER = "skep-cluster"
# Docker's default address pools have 30 networks, and a day needs up to two.
TOGETHER_ON_DOCKER = 12
# Docker's answers are recorded again when one of these changes.
DECISIVE = ["stand-in", "project.py", "steps.py", "user.py", "observe.py", "player.py"]
# Those of a release also depend on these.
DECISIVE_FOR_RELEASES = ["processes.py", "serving.py", "upgrade.py"]


@dataclass
class Report:
    day: Day
    differences: list[Difference]
    transcript: list[str]

    def faults(self) -> list[Difference]:
        return [difference for difference in self.differences if difference.is_fault()]


@dataclass
class Runner:
    answers: Path
    together: int
    # The folder with the programs of the release that judges, named by its commit. Without one, Docker judges.
    release: Path | None

    def run(self, days: list[Day], kinds: Set[str]) -> Iterator[Report]:
        """Yields a report for each different day, in any order."""
        days = list(dict.fromkeys(days))
        yield from self._record([day for day in days if not self._path(day).exists()])
        for batch in batches([day for day in days if self._path(day).exists()], self.together):
            answers = [self._read(day) for day in batch]
            upgrade_to = {name: os.environ[name] for name in self._earlier_programs()}
            results = self._play(CLUSTER, days=batch, answers=answers, kinds=sorted(kinds), upgrade_to=upgrade_to)
            for day, (differences, transcript) in zip(batch, results, strict=True):
                yield Report(day, [Difference(**each) for each in differences], transcript)

    def _record(self, days: list[Day]) -> Iterator[Report]:
        """Yields the days that the judge cannot play."""
        self.answers.mkdir(parents=True, exist_ok=True)
        on_docker = (days[first : first + TOGETHER_ON_DOCKER] for first in range(0, len(days), TOGETHER_ON_DOCKER))
        for batch in batches(days, self.together) if self.release else on_docker:
            results = self._play(CLUSTER if self.release else "docker", days=batch, is_release=bool(self.release))
            for day, views in zip(batch, results, strict=True):
                if isinstance(views, str):
                    yield Report(day, [Difference(len(day) - 1, "not-played", views)], [])
                    continue
                headings = (f"$ {step} # {number}" for number, step in enumerate(day, 1))
                lines = ([f"{key}: {value}" for key, value in view.items()] for view in views)
                write_answers(self._path(day), dict(zip(headings, lines)))

    def _play(self, engine: str, **given: object) -> Any:
        return json.loads(hosts.run(engine, ["days"], ["days.batch"], json.dumps(given), **self._earlier_programs()))

    def _earlier_programs(self) -> dict[str, str]:
        return {"SKEP": f"{self.release}/skep", "SKEP_SHIM": f"{self.release}/skep-shim"} if self.release else {}

    def _read(self, day: Day) -> list[View]:
        return [dict(line.partition(": ")[::2] for line in lines) for lines in read_answers(self._path(day)).values()]

    def _path(self, day: Day) -> Path:
        sources, judge = (_SOURCES_FOR_RELEASES, self.release.name) if self.release else (_SOURCES, "docker")
        return self.answers / f"{hashlib.sha256(sources + ';'.join(day).encode()).hexdigest()[:16]}.{judge}"


def batches(days: list[Day], size: int) -> list[list[Day]]:
    """The days of a lab have the same steps on the nodes in the same order, or end before the later ones.

    >>> batches([("reboot",), ("up",), ("drain",), ("up", "drain")], 2)
    [[('reboot',), ('up',)], [('drain',), ('up', 'drain')]]
    >>> batches([("upgrade-skep",), ("reboot",), ("upgrade-skep", "reboot")], 3)
    [[('upgrade-skep', 'reboot'), ('upgrade-skep',)], [('reboot',)]]
    >>> len(batches([("reboot",), ("drain",)], 2))
    2
    """
    found: list[list[Day]] = []
    for day in sorted(days, key=lambda day: -len(shared_steps(day))):
        own = shared_steps(day)
        for batch in found:
            if len(batch) < size and shared_steps(batch[0])[: len(own)] == own:
                batch.append(day)
                break
        else:
            found.append([day])
    return found


_SOURCES, _SOURCES_FOR_RELEASES = (
    b"".join(Path(__file__).with_name(name).read_bytes() for name in names)
    for names in (DECISIVE, DECISIVE + DECISIVE_FOR_RELEASES)
)
