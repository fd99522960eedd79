"""What a user types for each step: on Docker's host, or on a laptop beside a cluster."""

import json
import os
import re
import signal
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from days import processes
from days.project import GUEST, Project, Slot, compose_file, guest_file
from days.steps import ALL_EDITS

NODES = ["w1", "w2", "m1"]
COMPOSE_UP = "docker compose up --detach --remove-orphans"
# Long enough for a health check to fail three times, and for an engine to act on that.
SICK_SECONDS = 12


@dataclass
class Outcome:
    command: str = ""
    code: int = 0
    output: str = ""
    errors: str = ""

    def __str__(self) -> str:
        return f"$ {self.command}\n{self.output}{self.errors}".strip() if self.command else ""

    def advice(self) -> str | None:
        """The command again, with the flags by which skep offers to do what Compose does."""
        if not self.command.startswith(("$SKEP apply", "$SKEP stack rollback")):
            return None
        flags = set(re.findall(r"--prune|--(?:keep-files|accept-loss) [\w./:-]*\w", self.output + self.errors))
        flags -= {flag.replace("keep-files", "accept-loss") for flag in flags if "keep-files" in flag}
        new = sorted(flag for flag in flags if f"{flag} " not in f"{self.command} ")
        return " ".join([self.command, *new]) if new else None


class User:
    def __init__(self, slot: Slot, is_skep: bool) -> None:
        self.slot, self.is_skep = slot, is_skep
        self.folder = Path.cwd() / slot.name
        _check_out(self.folder, has_uploads=True)

    def take(self, step: str, project: Project) -> Outcome:
        """`project` is the one after the step."""
        kind, *arguments = step.split()
        name = self.slot.name
        up = "$SKEP apply --timeout 2m" if self.is_skep else COMPOSE_UP
        # Docker's host has one folder, into which the commits of all checkouts are pulled.
        if kind == "checkout" and self.is_skep:
            self.folder = self.folder.with_name(f"{self.folder.name}-clone")
            # Only a writable path is data. Until the cluster has it as such, its untracked files are copied along.
            is_data = any(("./uploads", "rw") in each.mounts.values() for each in project.files.services.values())
            _check_out(self.folder, has_uploads=not (is_data and project.phase == "up"))
        self._write(self.folder, project)
        match kind:
            case "checkout":
                return Outcome()
            case _ if kind in ALL_EDITS:
                return self.run(up) if project.phase == "up" else Outcome()
            case "begin-with-compose" if self.is_skep:
                on_node = Path(os.environ["SKEP_LAB"], "m1", name)
                _check_out(on_node, has_uploads=True)
                self._write(on_node, project)
                return self.run(f"cd {on_node} && {COMPOSE_UP}")
            case "rollback" if self.is_skep:
                return self.run(f"$SKEP stack rollback {name} --timeout 2m")
            case "up" | "begin-with-compose" | "rollback" | "bad-release":
                return self.run(up)
            case "second-stack":
                return self.run(up, GUEST)
            case "down" if self.is_skep:
                return self.run(f"$SKEP stack rm {name}")
            case "down" | "compose-down":
                return self.run("docker compose down")
            case "compose-up":
                return self.run(COMPOSE_UP)
            case "compose-ps":
                return self.run("docker compose ps --format '{{.Service}} {{.State}}' | sort")
            case "backup":
                return self.run(f"docker run --rm --network none -v {name}_{arguments[0]}:/d:ro stand-in ls /d")
            case "prune-volumes" | "prune-images":
                noun = "volume" if kind == "prune-volumes" else "image"
                hosts = [f"unix://$SKEP_LAB/{node}/docker.sock" for node in NODES] if self.is_skep else ["$DOCKER_HOST"]
                # An engine runs one prune at a time.
                prune = "flock $HOME docker -H {} {} prune --all --force --filter label!=keep"
                return self.run(" && ".join(prune.format(host, noun) for host in hosts))
            case _:
                return self._act_on_service(kind, arguments[0], project)

    def run(self, command: str, subfolder: str = "") -> Outcome:
        return shell(command, self.folder / subfolder)

    def _act_on_service(self, kind: str, role: str, project: Project) -> Outcome:
        service = project.files.services[role]
        match kind:
            case "crash" | "sicken" | "hang":
                return self._harm(kind, role)
            case "stop" | "start" | "restart":
                return self.run(f"docker {kind} {self.slot.container_name(service)}")
            case "compose-logs":
                return self.run(f"docker compose logs --no-log-prefix --tail 1 {service.name}")
            case "compose-exec":
                return self.run(f"docker compose exec -T {service.name} cat /marker")
            case "compose-cp":
                return self.run(f"docker compose cp {service.name}:/marker - | tar -xO")
            case "compose-run":
                listing = "find / -maxdepth 3 -path '/mnt/*/*-*' 2>/dev/null | sort"
                return self.run(f'docker compose run --rm --no-deps -T {service.name} sh -c "{listing}"')
            case _:
                return self.run(f"docker compose {kind.removeprefix('compose-')} {service.name}")

    def _harm(self, kind: str, role: str) -> Outcome:
        for process in processes.find(self.slot):
            if process.role == role and kind == "crash":
                # The process of a failing release may end first.
                with suppress(ProcessLookupError):
                    os.kill(process.pid, signal.SIGUSR1)
            elif process.role == role and kind == "hang":
                with suppress(ProcessLookupError, FileNotFoundError):
                    (process.root / "dev/sick").touch()
            elif process.role == role:
                (process.root / "dev/sick").touch()
                time.sleep(SICK_SECONDS)
                (process.root / "dev/sick").unlink(missing_ok=True)
        return Outcome()

    def _write(self, folder: Path, project: Project) -> None:
        (folder / "compose.yaml").write_text(json.dumps(compose_file(project.files, self.slot), indent=2))
        (folder / "conf/version").write_text(str(project.files.conf_version))
        if project.guest:
            (folder / GUEST / "compose.yaml").write_text(json.dumps(guest_file(project.guest, self.slot), indent=2))


def disturb_nodes(kind: str) -> Outcome:
    """Hits each node, so that it does not matter where a service runs: in turn, or in a power cut all at once."""
    if kind == "power-cut":
        cut = f"for node in {' '.join(NODES)}; do $SKEP lab power-off $node || exit; done"
        return shell(f"{cut}; $SKEP lab start", Path.cwd())
    commands = {
        # Services with a path of the node stay, and then the drain fails.
        "drain": "timeout 90 $SKEP node drain $node --wait; $SKEP node activate $node",
        "reboot": "$SKEP lab power-off $node && $SKEP lab start $node",
    }
    return shell(f"for node in {' '.join(NODES)}; do {commands[kind]} || exit; done", Path.cwd())


def shell(command: str, folder: Path) -> Outcome:
    arguments = ["timeout", "-k", "5", "300", "bash", "-o", "pipefail", "-c", command]
    ended = subprocess.run(arguments, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return Outcome(command, ended.returncode, ended.stdout, ended.stderr)


def _check_out(folder: Path, has_uploads: bool) -> None:
    for name in ["conf", "uploads", GUEST]:
        (folder / name).mkdir(parents=True)
    for name in ["compose.yaml", "conf/version", "uploads/.gitkeep"]:
        (folder / name).touch()
    subprocess.run("git init -q && git add .", shell=True, cwd=folder, check=True)
    if has_uploads:
        (folder / "uploads/photo").touch()
