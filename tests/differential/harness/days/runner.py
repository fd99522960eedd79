"""Divides days among hosts, and keeps Docker's answers."""

import hashlib
import json
from collections.abc import Iterator, Set
from dataclasses import dataclass
from pathlib import Path

import hosts
from days.steps import Day, node_step
from days.verdict import Difference, View
from family import read_answers, write_answers

# Docker's default address pools have 30 networks, and a day needs up to two.
TOGETHER_ON_DOCKER = 12
# Docker's answers are recorded again when one of these changes.
DECISIVE = ["stand-in", "project.py", "steps.py", "user.py", "observe.py", "player.py"]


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

    def run(self, days: list[Day], kinds: Set[str]) -> Iterator[Report]:
        """Yields a report for each different day, in any order."""
        days = list(dict.fromkeys(days))
        yield from self._record([day for day in days if not self._path(day).exists()])
        for batch in batches([day for day in days if self._path(day).exists()], self.together):
            given = json.dumps({"days": batch, "docker": [self._read(day) for day in batch], "kinds": sorted(kinds)})
            results = json.loads(hosts.run("skep-cluster", ["days"], ["days.batch"], given))
            for day, (differences, transcript) in zip(batch, results, strict=True):
                yield Report(day, [Difference(**each) for each in differences], transcript)

    def _record(self, days: list[Day]) -> Iterator[Report]:
        """Yields the days that Docker cannot play."""
        self.answers.mkdir(parents=True, exist_ok=True)
        for first in range(0, len(days), TOGETHER_ON_DOCKER):
            batch = days[first : first + TOGETHER_ON_DOCKER]
            results = json.loads(hosts.run("docker", ["days"], ["days.batch"], json.dumps({"days": batch})))
            for day, views in zip(batch, results, strict=True):
                if isinstance(views, str):
                    yield Report(day, [Difference(len(day) - 1, "not-played", views)], [])
                    continue
                headings = (f"$ {step} # {number}" for number, step in enumerate(day, 1))
                lines = ([f"{key}: {value}" for key, value in view.items()] for view in views)
                write_answers(self._path(day), dict(zip(headings, lines)))

    def _read(self, day: Day) -> list[View]:
        return [dict(line.partition(": ")[::2] for line in lines) for lines in read_answers(self._path(day)).values()]

    def _path(self, day: Day) -> Path:
        return self.answers / f"{hashlib.sha256(_SOURCES + ';'.join(day).encode()).hexdigest()[:16]}.docker"


def batches(days: list[Day], size: int) -> Iterator[list[Day]]:
    """No lab has both a drain and a reboot.

    >>> list(batches([("reboot",), ("up",), ("drain",), ("up", "drain")], 2))
    [[('drain',), ('up', 'drain')], [('up',), ('reboot',)]]
    >>> len(list(batches([("reboot",), ("drain",)], 2)))
    2
    """
    batch: list[Day] = []
    for day in sorted(days, key=lambda day: ["drain", "", "reboot"].index(node_step(day))):
        if len(batch) == size or len({node_step(each) for each in [*batch, day]} - {""}) > 1:
            yield batch
            batch = []
        batch.append(day)
    if batch:
        yield batch


_SOURCES = b"".join(Path(__file__).with_name(name).read_bytes() for name in DECISIVE)
