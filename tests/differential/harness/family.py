"""The files of a family: its scenarios, and their recorded answers."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HOME = Path(__file__).resolve().parent.parent
OPTIONS = {"release", "cgroup2", "debian", "also-runc"}

Answers = dict[str, list[str]]


@dataclass
class Scenario:
    line: int
    script: str
    # Rows of the manual's table that say why skep answers otherwise.
    differs: list[str]


class Family:
    def __init__(self, name: str) -> None:
        self.name = name
        self.options: set[str] = set()
        self.scenarios: list[Scenario] = []
        differs: list[str] = []
        for number, line in enumerate((HOME / "scenarios" / name).read_text().splitlines(), 1):
            words = line.split()[1:]
            if line.startswith("#options:") and OPTIONS.issuperset(words):
                self.options.update(words)
            elif line.startswith("#differs:"):
                differs = words
            elif re.match(r"#\w", line):
                raise SystemExit(f"{name}:{number}: unknown directive or option")
            elif line.startswith(" "):
                self.scenarios[-1].script += "\n" + line
            elif line and not line.startswith("#"):
                self.scenarios.append(Scenario(number, line.rstrip(), differs))
                differs = []

    def headings(self) -> Iterator[str]:
        """What stands above each answer: the script, and a number if the family repeats it."""
        scripts = [scenario.script for scenario in self.scenarios]
        for at, script in enumerate(scripts):
            repeats = scripts[:at].count(script)
            yield "$ " + script.replace("\n", "\n> ") + (f" # {repeats + 1}" if repeats else "")

    def read(self, engine: str) -> Answers:
        return read_answers(self._answers(engine))

    def write(self, engine: str, answers: Answers) -> None:
        write_answers(self._answers(engine), answers)

    def _answers(self, engine: str) -> Path:
        return HOME / "answers" / f"{self.name}.{engine}"


def read_answers(path: Path) -> Answers:
    """The recorded answers by heading, each as a list of lines."""
    entries = re.findall(r"^(\$ .*(?:\n> .*)*)\n((?:\|.*\n)*)", path.read_text() if path.exists() else "", re.M)
    return {heading: [line[2:] for line in answer.splitlines()] for heading, answer in entries}


def write_answers(path: Path, answers: Answers) -> None:
    entries = ([heading, *(f"| {line}".rstrip() for line in lines), ""] for heading, lines in answers.items())
    if answers:
        path.write_text("\n".join("\n".join(entry) for entry in entries))
    else:
        path.unlink(missing_ok=True)
