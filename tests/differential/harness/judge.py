"""Decides whether answers are right. Pure; main.py runs the examples as its tests."""

import difflib
import re

# The row of the table that needs no mark at a scenario.
WORDING = "wording"
ERROR = "stderr:"

Lines = list[str]


def fault_of_skep(answer: Lines, docker: Lines | None, accepted: Lines | None, is_marked: bool) -> str | None:
    """None if the answer is right. `accepted` is skep's recorded answer, where that is not Docker's.

    >>> fault = lambda *given: (fault_of_skep(*given) or "right").split(":")[0]
    >>> fault(["a"], ["a"], None, False), fault(["b"], ["a"], ["b"], True)
    ('right', 'right')
    >>> fault(["b"], ["a"], ["b"], False)
    'differs from Docker'
    >>> fault(["a"], ["a"], ["b"], True)
    'no longer differs'
    >>> fault(["c"], ["a"], ["b"], True)
    'is not the accepted difference'
    """
    if docker is None:
        return "has no recorded answer: use --record"
    if answer == docker:
        return "no longer differs: remove its mark, and use --accept" if is_marked or accepted is not None else None
    if not may_differ(answer, docker, is_marked):
        return "differs from Docker:\n" + difference(docker, answer)
    if answer != accepted:
        expected = docker if accepted is None else accepted
        return "is not the accepted difference: if it is right, use --accept\n" + difference(expected, answer)
    return None


def fault_of_docker(answer: Lines, recorded: Lines | None) -> str | None:
    if answer == recorded:
        return None
    return "is not the recorded answer: if it is right, use --record\n" + difference(recorded or [], answer)


def may_differ(answer: Lines, docker: Lines, is_marked: bool) -> bool:
    """Without a mark, only the words of an error may.

    >>> may_differ(["stderr: b", "exit code 1"], ["stderr: a", "exit code 1"], False)
    True
    >>> may_differ(["stderr: a", "exit code 2"], ["stderr: a", "exit code 1"], False)
    False
    >>> may_differ([], ["stderr: a"], False)
    False
    """
    ours, theirs = ([line for line in lines if not line.startswith(ERROR)] for lines in (answer, docker))
    return is_marked or (ours == theirs and ours != answer and theirs != docker)


def faults_of_table(page: str, marks: set[str]) -> list[str]:
    r"""Each mark has a row in the manual, and each row a marked scenario.

    >>> faults_of_table("## What differs\n| `a` |\n| `b` |\n## Next\n| `d` |", {"b", "c"})
    ['no scenario shows the difference a', 'the table has no row c']
    """
    section = page.split("## What differs\n")[1].split("\n## ")[0]
    rows = set(re.findall(r"^\| `([a-z0-9-]+)` \|", section, re.M))
    unused = [f"no scenario shows the difference {row}" for row in sorted(rows - marks)]
    return unused + [f"the table has no row {mark}" for mark in sorted(marks - rows)]


def difference(expected: Lines, found: Lines) -> str:
    return "\n".join(list(difflib.unified_diff(expected, found, n=2, lineterm=""))[2:])
