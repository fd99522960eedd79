"""A manager and a second node, each on a disk of its own, and the requests that the subjects send to them."""

import io
import json
import os
import socket
import subprocess
import tarfile
import time
from collections.abc import Callable
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

NODES = ["m1", "w1"]
# A registry that nobody has, so that no node asks a public one.
BUSYBOX = "127.0.0.1:1/busybox:1"
TIMEOUT = 90
ERRORS = (OSError, RuntimeError, HTTPException, subprocess.TimeoutExpired)


class Fault(Exception):
    """skep has broken a promise."""


class NotFound(RuntimeError):
    pass


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * TIMEOUT)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command[1:]))}: {done.stdout}{done.stderr}")
    return done.stdout


def eventually(attempt: Callable[[], object], timeout: float = TIMEOUT) -> None:
    """Repeats the attempt until it raises nothing."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            attempt()
            return
        except (Fault, *ERRORS) as error:
            if time.monotonic() > deadline:
                raise Fault(str(error)) from error
        time.sleep(0.1)


def archive(files: dict[str, bytes], links: dict[str, str] | None = None) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = 0o755
            tar.addfile(entry, io.BytesIO(data))
        for name, target in (links or {}).items():
            entry = tarfile.TarInfo(name)
            entry.type = tarfile.SYMTYPE
            entry.linkname = target
            tar.addfile(entry)
    return content.getvalue()


class Node:
    def __init__(self, home: Path) -> None:
        self.name = home.name
        self.home = home
        self.root = home / "root"

    def send(self, method: str, path: str, body: object = None) -> bytes:
        """A body of bytes is an archive, and any other is sent as JSON."""
        is_archive = isinstance(body, bytes)
        data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        connection = HTTPConnection("skep")
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(TIMEOUT)
            connection.sock.connect(str(self.home / "docker.sock"))
            content_type = "application/x-tar" if is_archive else "application/json"
            connection.request(method, f"/v1.44{path}", data, {"Content-Type": content_type})
            answer = connection.getresponse()
            content = answer.read()
        finally:
            connection.close()
        if answer.status >= 400:
            kind = NotFound if answer.status == 404 else RuntimeError
            raise kind(f"{method} {path} on {self.name}: {answer.status} {content.decode().strip()}")
        return content

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.send(method, path, body) or "null")

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def follow(self, path: str, body: bytes) -> None:
        """Posts to a route that reports its failure in a stream of progress."""
        for line in self.send("POST", path, body).splitlines():
            if error := json.loads(line).get("error"):
                raise RuntimeError(f"POST {path} on {self.name}: {error}")

    def execute(self, container: str, script: str) -> None:
        session = self.call("POST", f"/containers/{container}/exec", {"Cmd": ["sh", "-c", script], "AttachStderr": True})
        output = self.send("POST", f"/exec/{session['Id']}/start", {})
        if self.get(f"/exec/{session['Id']}/json")["ExitCode"] != 0:
            raise RuntimeError(f"{script} fails in {container} on {self.name}: {output!r}")

    def read(self, container: str, path: str) -> str:
        """The text of a file in a container; empty if it is missing."""
        try:
            content = self.send("GET", f"/containers/{container}/archive?path={path}")
        except NotFound:
            return ""
        with tarfile.open(fileobj=io.BytesIO(content)) as tar:
            file = tar.extractfile(Path(path).name)
            return file.read().decode(errors="replace") if file else ""


class Lab:
    def __init__(self, folder: Path, daemons: str) -> None:
        """`daemons` is the program that the nodes run. The lab's other commands are those of `$SKEP`."""
        self.folder = folder
        self.daemons = daemons
        self.nodes = [Node(folder / "lab" / name) for name in NODES]
        self.manager = self.nodes[0]

    def command(self, verb: str, *arguments: str, program: str = "") -> str:
        return run(program or os.environ["SKEP"], "lab", verb, "--dir", self.folder / "lab", *arguments)

    def skep(self, *arguments: str, cwd: Path | None = None) -> str:
        return run(self.daemons, "-H", f"unix://{self.manager.home}/docker.sock", *arguments, cwd=cwd)

    def up(self, file_system: str) -> None:
        self.command("up", "--managers", "1", "--workers", "1", "--no-cluster", "--separate-files", "--disks", file_system)
        for node in self.nodes:
            self.command("power-off", node.name)
            run("rm", "-r", node.root)
        self.boot(self.nodes)
        self.skep("swarm", "init", "--task-history-limit", "1")
        program = Path(os.environ["BUSYBOX"]).read_bytes()
        applets = {f"bin/{name}": "busybox" for name in ["sh", "cat", "cp", "dd", "sleep"]}
        image = archive({"bin/busybox": program, "data/shipped": b"shipped"}, applets)
        for node in self.nodes:
            node.follow(f"/images/create?fromSrc=-&repo={BUSYBOX}&changes=ENV+PATH=/bin", image)
            node.call("POST", "/networks/create", {"Name": "base"})

    def boot(self, nodes: list[Node]) -> None:
        for node in nodes:
            try:
                self.command("start", node.name, program=self.daemons)
            except RuntimeError as error:
                last_line = (node.home / "daemon.log").read_text(errors="replace").splitlines()[-1]
                raise Fault(f"the daemon of {node.name} does not start: {last_line}") from error
            self.command("exec", node.name, "--", "ip", "route", "replace", "unreachable", "default")
        # A node of a lab boots with a new hardware address.
        for node in self.nodes:
            if node not in nodes:
                self.command("exec", node.name, "--", "ip", "neighbour", "flush", "all")

    def reported_losses(self, node: Node) -> list[str]:
        """The lines of doctor's check `records` on a node."""
        try:
            printed = run(self.daemons, "-H", f"unix://{node.home}/docker.sock", "doctor")
        except RuntimeError as error:
            printed = str(error)
        if " checks" not in printed:
            raise Fault(f"doctor does not check {node.name}: {printed}")
        return [line for line in printed.splitlines() if ": records: " in line]
