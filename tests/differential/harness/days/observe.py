"""What the containers of a day see, and the markers that they get after each step."""

import json
import os
import socket
from collections.abc import Iterator, Set
from contextlib import suppress
from pathlib import Path

from days.processes import Process
from days.project import GUEST, NAMED_ROLES, Project, Slot
from days.verdict import View, overlaps

OWN_MARKER = "marker"


def observe(slot: Slot, project: Project, running: list[Process], before: list[Process], kinds: Set[str]) -> View:
    """`before` ran before the step. Observations that take time are made only for `kinds`."""
    view: View = {}
    for process in running:
        name = process.service
        if not (process.root / "dev/ready").exists():
            view[f"running {name}"] = "not ready"
            continue
        count = sum(other.service == name for other in running)
        view[f"running {name}"] = f"{count} of version {process.version}"
        view[f"restarts {name}"] = "same process" if process in before else "new process"
        try:
            view[f"own-files {name}"] = _read(process.root / OWN_MARKER) or "none"
            view.update(_storage(project, process, running))
            view.update(_network(slot, project, process, running, kinds))
        except OSError as error:
            view[f"running {name}"] = f"not ready: {error.strerror}"
    return view


def mark(process: Process, number: int) -> None:
    # A marker that cannot be written is missed after the next step.
    with suppress(OSError):
        (process.root / OWN_MARKER).write_text(f"of step {number}")
        for mount in process.mounts():
            if _is_writable(mount):
                (mount / f"{number}-{process.role}").touch()


def _storage(project: Project, process: Process, running: list[Process]) -> Iterator[tuple[str, str]]:
    service = project.service(process.role)
    for mount in process.mounts():
        source = service.mounts[mount.name][0] if service and mount.name in service.mounts else "unknown"
        files = [path for path in mount.rglob("*") if path.is_file() and path.name != "log"]
        words = sorted(f"{path.relative_to(mount)}={_read(path)}".rstrip("=") for path in files)
        yield f"data {process.service} {mount.name} {source}", " ".join(["rw" if _is_writable(mount) else "ro", *words])
        if roles := overlaps(_read(mount / "log"), {other.run for other in running}):
            yield f"writers {source}", "two of " + " ".join(roles)


def _network(
    slot: Slot, project: Project, process: Process, running: list[Process], kinds: Set[str]
) -> Iterator[tuple[str, str]]:
    name, service = process.service, project.files.services.get(process.role)
    if not service:
        return
    peers = [peer for peer in running if peer.role != GUEST]
    names = {
        "names": [peer.service for peer in peers],
        "container-names": [f"{slot.name}-{peer.service}-1" for peer in peers if peer.role not in NAMED_ROLES],
    }
    for kind, asked in names.items():
        if kind in kinds and asked:
            yield f"{kind} {name}", " ".join(answer or "nobody" for answer in process.call("ask", *asked))
    if "own-address" in kinds:
        yield f"own-address {name}", " ".join(process.call("owns", name))
    if "ports" in kinds and "publish" in service.traits:
        yield f"ports {name}", _exchange((os.environ["NODE_ADDRESS"], slot.port(process.role)), b"") or "nobody"
    if "socket-list" in kinds and "socket" in service.traits:
        answer = _exchange(f"{process.root}/docker.sock", b"GET /containers/json HTTP/1.0\r\n\r\n")
        body = answer.partition("\r\n\r\n")[2]
        labels = [container["Labels"] for container in json.loads(body)] if body.startswith("[") else []
        yield f"socket-list {name}", " ".join(sorted(each[slot.name] for each in labels if slot.name in each)) or "none"


def _exchange(address: str | tuple[str, int], request: bytes) -> str:
    with suppress(OSError), socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET) as connection:
        connection.settimeout(10)
        connection.connect(address)
        connection.sendall(request)
        return connection.makefile("rb").read().decode().strip()
    return ""


def _is_writable(mount: Path) -> bool:
    return not os.statvfs(mount).f_flag & os.ST_RDONLY


def _read(path: Path) -> str:
    return path.read_text().strip() if path.exists() else ""
