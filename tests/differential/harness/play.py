"""play.py FAMILY: runs its scenarios on $DOCKER_HOST in the current folder, and prints their answers as JSON."""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import IO

from family import HOME, Family
from judge import ERROR

# Seconds for a scenario: more than `soon` waits.
TIMEOUT = 180

# What differs between runs and machines, and the width of columns.
VARIABLE: list[tuple[str, str | Callable[[re.Match[str]], str]]] = [
    (re.escape(os.getcwd()), "DIR"),
    (re.escape(os.path.dirname(os.environ["DOCKER_HOST"].removeprefix("unix://"))), "NODE"),
    (re.escape(os.environ["HOME"]), "HOME"),
    # The CLI's log, when an engine refuses an archive before it was sent completely.
    (r'(?m)^time=.* level=error .*closed pipe"\n', ""),
    (r"(digest: .* size): \d+", r"\1"),
    (r"\b([0-9a-f]{64}|[0-9a-f]{12}|[0-9a-z]{25})\b", "<id>"),
    (r"\d{4}-\d\d-\d\d[T ][0-9:.]{8,}( ?(Z|[+-][0-9:]+)( UTC)?)?", "<time>"),
    (r"(Less than a second|About an? (minute|hour)|\d+ (second|minute)s?)( ago)?", "<time>"),
    (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "<mac>"),
    (r"\b(?:172|192)\.\d+\.\d+\.(\d+)\b", r"<net>.\1"),
    (r"\b\d+\.\d+MB\b", "<size>"),
    (r"\b(amd64|arm64|x86_64|aarch64)\b", "<arch>"),
    (r"(?<=\S) {2,}", "  "),
    (r"[\x00-\x08\x0b-\x1f]", lambda found: repr(found[0])[1:-1]),
]


def play(script: str) -> list[str]:
    # Files, because a scenario may leave a server running that would keep a pipe open.
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        command = ["timeout", "-k", "5", str(TIMEOUT), "bash", "-c", f'. "$0"; {script}', f"{HOME}/functions.sh"]
        code = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
        return lines(out, "") + lines(err, f"{ERROR} ") + ([f"exit code {code}"] if code else [])


def lines(file: IO[bytes], prefix: str) -> list[str]:
    file.seek(0)
    text = file.read().decode(errors="backslashreplace")
    for pattern, replacement in VARIABLE:
        text = re.sub(pattern, replacement, text)
    return [(prefix + line).rstrip() for line in text.splitlines()]


json.dump([play(scenario.script) for scenario in Family(sys.argv[1]).scenarios], sys.stdout)
