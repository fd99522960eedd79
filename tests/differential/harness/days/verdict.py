"""Compares what skep's containers see after a step with what Docker's saw. Pure."""

from collections.abc import Iterator, Set
from dataclasses import dataclass

from days.project import ANONYMOUS

# A key is a kind of observation, followed by the service or storage that it is about.
View = dict[str, str]

# Always compared. After a difference in one of these the rest of the day means nothing.
ESSENTIAL = {"result", "running", "data", "writers"}
OPTIONAL = {"restarts", "own-files", "names", "container-names", "own-address", "ports", "socket-list"}
# The rows of the manual's table of differences.
ROWS = {"moved-containers", "ended-containers", "sent-files", "published-ports", "anonymous-volumes"}
ROWS |= {"removed-volumes", "compose-down", "unhealthy-updates", "worker-sockets", "default-restarts"}
# The rows that no day can show.
OTHER_ROWS = {"reboots", "unhealthy-replicas", "unchanged-services", "network-namespaces", "secrets-in-memory"}
OTHER_ROWS |= {"file-modes"}
REFUSED = "refused"


@dataclass
class Difference:
    # An index into the day.
    step: int
    # A kind of observation, "two-writers", "lost-marker", "not-serving", "not-played", REFUSED or one of ROWS.
    verdict: str
    text: str

    def is_fault(self) -> bool:
        return self.verdict not in ROWS | {REFUSED}

    def ends_day(self) -> bool:
        """Whether the two sides have other services or mounts from now on."""
        return self.verdict == "removed-volumes" or self.text.startswith("running ")


def compare(step: int, docker: View, skep: View, kinds: Set[str], events: Set[str]) -> Iterator[Difference]:
    """`events` are the step's kind, and "ROW SERVICE" for each row that the step makes apply to a service.

    >>> verdicts = lambda *views, events=set(): [each.verdict for each in compare(0, *views, {"own-files"}, events)]
    >>> verdicts({"data a one anonymous": "rw 1"}, {"data a one anonymous": "rw 2"})
    ['lost-marker']
    >>> verdicts({"data a one rows": "rw"}, {"data a one rows": "rw 1"})
    ['data']
    >>> verdicts({"running a": "1", "data a one rows": "rw 1"}, {"writers rows": "two of a"})
    ['running', 'two-writers']
    >>> views = {"own-files a": "1", "names a": "a"}, {"own-files a": "none"}
    >>> verdicts(*views), verdicts(*views, events={"moved-containers a"})
    (['own-files'], ['moved-containers'])
    """
    keys = sorted(key for key in docker.keys() | skep.keys() if docker.get(key) != skep.get(key) or "writers" in key)
    # Other services, or a command that failed, would show in all optional observations too.
    if any(key.startswith(("running ", "result ")) for key in keys):
        kinds = set()
    has_failed = skep.get("result command") == "fails"
    for key in keys:
        kind, subject, *_ = key.split()
        theirs, ours = docker.get(key, "nothing"), skep.get(key, "nothing")
        text = f"{key}\n  Docker: {theirs}\n  skep:   {ours}"
        runs_alike = docker.get(f"running {subject}") == skep.get(f"running {subject}")
        if kind == "writers":
            if key in skep:
                yield Difference(step, "two-writers", text)
        elif kind not in ESSENTIAL | kinds or (kind != "running" and not runs_alike):
            continue
        elif kind == "data" and not has_failed and set(theirs.split()[1:]) - set(ours.split()):
            yield Difference(step, "lost-marker", text)
        # Docker's host is not rebooted.
        elif not (kind == "restarts" and "reboot" in events):
            yield Difference(step, _row(key, events) or kind, text)


def _row(key: str, events: Set[str]) -> str | None:
    match key.split():
        case ["data", _, _, source] if source == ANONYMOUS:
            return "anonymous-volumes"
        case ["data", service, _, "unknown"] if f"removed-volumes {service}" in events:
            return "removed-volumes"
        case ["running", service] if {"drain", f"ended-containers {service}"} <= events:
            return "ended-containers"
        case ["running", service] if f"default-restarts {service}" in events:
            return "default-restarts"
        case ["socket-list", service] if f"worker-sockets {service}" in events:
            return "worker-sockets"
        case ["restarts" | "own-files", service]:
            return next((row for row in sorted(ROWS - {"worker-sockets"}) if f"{row} {service}" in events), None)
    return None


def overlaps(log: str, running: Set[str]) -> list[str]:
    r"""The roles of which a process started before an earlier one had ended. A killed one logs no end.

    >>> overlaps("start db 1\nstart db 2\nend db 1", {"2"}), overlaps("start db 1\nstart db 2", {"1", "2"})
    (['db'], ['db'])
    >>> overlaps("start db 1\nstart app 2\nend db 1\nstart db 3\nstart db 4", {"2", "4"})
    []
    """
    latest: dict[str, str] = {}
    found = set()
    for line in log.splitlines():
        event, role, run = line.split()
        earlier = latest.get(role, run)
        if earlier != run and (event == "end" or earlier in running):
            found.add(role)
        if event == "start":
            latest[role] = run
    return sorted(found)
