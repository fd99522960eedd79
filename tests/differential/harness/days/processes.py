"""Finds stand-ins in /proc, so that no engine is asked what it runs, and a forgotten container shows too."""

import os
import re
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from days.project import Slot


@dataclass(frozen=True, order=True)
class Process:
    service: str
    role: str
    version: str
    # Names this start in the logs.
    run: str
    pid: int
    # Empty on Docker.
    node: str

    @property
    def root(self) -> Path:
        return Path(f"/proc/{self.pid}/root")

    def is_serving(self) -> bool:
        # Unlike `Path.exists`, this does not raise if the process has ended.
        return not os.path.exists(self.root / "dev/sick") and os.path.exists(self.root / "dev/ready")

    def mounts(self) -> list[Path]:
        return sorted(self.root.glob("mnt/*"))

    def call(self, *arguments: str) -> list[str]:
        """The lines that a function of the stand-in prints in this container."""
        command = ["nsenter", f"--target={self.pid}", "--mount", "--net", "--root", "--wd", "/bin/stand-in", *arguments]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout.splitlines()


def find(slot: Slot) -> list[Process]:
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        # A process can end at any time.
        with suppress(OSError), open(f"/proc/{pid}/cmdline", errors="replace") as file:
            match file.read().split("\0"):
                case [_, _, "serve", slot.name, service, role, version, *_]:
                    # Its subshells have the same arguments.
                    if re.search(r"^NSpid:.*\t1$", Path(f"/proc/{pid}/status").read_text(), re.M):
                        run = Path(f"/proc/{pid}/root/dev/run").read_text().strip()
                        node = re.search(r"\b[mw]\d\b", Path(f"/proc/{pid}/cgroup").read_text())
                        found.append(Process(service, role, version, run, int(pid), node[0] if node else ""))
    return sorted(found)
