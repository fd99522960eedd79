"""Pulls cases with the engine at DOCKER_HOST. Reads them from standard input, and prints what came of each, as JSON."""

import base64
import hashlib
import http.client
import io
import json
import os
import re
import socket
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote

from pulls.documents import Json
from pulls.registry import Registry
from pulls.server import serve

# Most of a pull with a fault is waiting.
AT_ONCE = 6
TIMEOUT_SECONDS = 240
# What engines add to a container.
ADDED = {"dev", "etc", "proc", "sys", ".dockerenv"}
SETTINGS = ["User", "Cmd", "Entrypoint", "Env", "Labels", "Volumes"]


class Refused(Exception):
    pass


def call(method: str, path: str, body: Json | None = None, auth: dict[str, str] | None = None) -> bytes:
    connection = http.client.HTTPConnection("engine")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.settimeout(TIMEOUT_SECONDS)
        connection.sock.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
        headers = {"Content-Type": "application/json"}
        if auth:
            headers["X-Registry-Auth"] = base64.urlsafe_b64encode(json.dumps(auth).encode()).decode()
        connection.request(method, f"/v1.51{path}", json.dumps(body) if body else None, headers)
        answer = connection.getresponse()
        content = answer.read()
    if answer.status >= 400:
        raise Refused(content.decode().strip())
    return content


def pull(registry: Registry) -> None:
    progress = call("POST", f"/images/create?fromImage={quote(registry.reference())}", auth=registry.credentials())
    for line in progress.splitlines():
        if error := json.loads(line).get("errorDetail"):
            raise Refused(error["message"])


def files_of(container: str) -> dict[str, str]:
    files = {}
    with tarfile.open(fileobj=io.BytesIO(call("GET", f"/containers/{container}/export")), encoding="utf-8") as tar:
        for entry in tar:
            name = os.path.normpath(entry.name)
            if name == "." or name.split("/")[0] in ADDED:
                continue
            # Which name of a file an archive has first is of no account.
            source = tar.extractfile(entry) if entry.isfile() or entry.islnk() else None
            content = hashlib.sha256(source.read()).hexdigest()[:12] if source else entry.linkname
            kind = "0" if source else entry.type.decode()
            files[name] = f"type {kind} mode {entry.mode & 0o7777:o} owner {entry.uid}:{entry.gid} {content}"
    return files


def ports_of(exposed: Json) -> list[str]:
    """The ports that the keys stand for."""
    ports = []
    for key in exposed:
        if found := re.fullmatch(r"(\d+)(?:-(\d+))?(?:/(tcp|udp|sctp))?", key.lower()):
            ports += [f"{port}/{found[3] or 'tcp'}" for port in range(int(found[1]), int(found[2] or found[1]) + 1)]
    return sorted(ports)


def container_of(registry: Registry) -> Json:
    request = {"Image": registry.reference(), "Tty": True, "HostConfig": {"NetworkMode": "none"}}
    container = json.loads(call("POST", "/containers/create", request))["Id"]
    try:
        config = json.loads(call("GET", f"/containers/{container}/json"))["Config"]
        seen: dict[str, Any] = {key: config.get(key) or None for key in SETTINGS}
        # A container without a working directory runs in the root.
        seen["WorkingDir"] = config["WorkingDir"] or "/"
        seen["ports"] = ports_of(config.get("ExposedPorts") or {})
        seen |= {f"/{name}": file for name, file in files_of(container).items()}
        if "run" in registry.quirks:
            call("POST", f"/containers/{container}/start")
            call("POST", f"/containers/{container}/wait")
            seen["output"] = call("GET", f"/containers/{container}/logs?stdout=1&stderr=1").decode()
        return seen
    finally:
        call("DELETE", f"/containers/{container}?force=1&v=1")


def observe(registry: Registry) -> Json:
    try:
        pull(registry)
        seen: Json = {"counted": registry.counted, "container": container_of(registry)}
        pull(registry)
        seen["counted again"] = registry.counted - seen["counted"]
        call("DELETE", f"/images/{registry.reference()}")
    except Refused as error:
        seen = {"error": str(error)}
    return seen | {"leaks": sorted(registry.leaks)}


def main() -> None:
    registries: dict[str, Registry] = {}
    serve(registries)

    def play(case: str) -> Json:
        network, *quirks = case.split()
        registries[network] = Registry(quirks, network)
        return observe(registries[network])

    with ThreadPoolExecutor(AT_ONCE) as pool:
        json.dump(list(pool.map(play, json.load(sys.stdin))), sys.stdout)


if __name__ == "__main__":
    main()
