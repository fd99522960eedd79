"""When a row of the manual's table of differences explains one. Pure."""

from collections.abc import Iterator

from days.processes import Process
from days.project import ANONYMOUS, CONF, Files, Project
from days.steps import kind_of


def events(step: str, earlier: Project, project: Project, before: list[Process], now: list[Process]) -> Iterator[str]:
    """The step's kind, and "ROW SERVICE" for each row that applies."""
    yield kind_of(step)
    old, new = earlier.files, project.files
    nodes = {process.role: process.node for process in before}
    for process in now:
        # A drain can bring a service back to its node. Other moves are for applies that join storage.
        has_moved = nodes.get(process.role) != process.node and old.mounts() != new.mounts()
        if has_moved or step == "drain" or earlier.phase == "compose":
            yield f"moved-containers {process.service}"
        if process.node.startswith("w") and process.role in _with_storage(old) | _with_storage(new):
            yield f"worker-sockets {process.service}"
    for role in old.services.keys() & new.services.keys():
        service = new.services[role]
        if old.conf_version != new.conf_version and (CONF, "ro") in service.mounts.values():
            yield f"sent-files {service.name}"
        for source, _ in service.mounts.values():
            if source.startswith("./") and _is_written(new, source) and not _is_written(old, source):
                yield f"sent-files {service.name}"
        if "publish" in service.traits ^ old.services[role].traits:
            yield f"published-ports {service.name}"
        for target, (source, _) in old.services[role].mounts.items():
            if source == ANONYMOUS and target not in service.mounts:
                yield f"removed-volumes {service.name}"
        if step == f"crash {role}" and service.restart == "none" and "publish" in service.traits:
            yield f"default-restarts {service.name}"
        may_have_ended = service.restart in ("no", "none")
        if role in earlier.stopped and (may_have_ended or kind_of(step) not in ("start", "compose-start")):
            yield f"ended-containers {service.name}"


def of_failure(step: str, project: Project, errors: str) -> str | None:
    """The row for a command that fails on skep alone."""
    if step == "compose-down" and "skep stack rm" in errors:
        return "compose-down"
    for service in project.files.services.values():
        has_storage = any(mode == "rw" for _, mode in service.mounts.values())
        is_undone = f"_{service.name}: the update " in errors and "unhealthy container" in errors
        if is_undone and "slow-start" in service.traits and not has_storage:
            return "unhealthy-updates"
    return None


def of_flags(command: str, project: Project) -> Iterator[str]:
    """As `events`, for the flags that an apply has needed."""
    for service in project.files.services.values():
        if any(f"--keep-files {source}" in command for source, _ in service.mounts.values()):
            yield f"sent-files {service.name}"


def _with_storage(files: Files) -> set[str]:
    return {role for role, own in files.services.items() if own.has_storage()}


def _is_written(files: Files, path: str) -> bool:
    mounts = (mount for service in files.services.values() for mount in service.mounts.values())
    return any(mode == "rw" and (source.startswith(path) or path.startswith(source)) for source, mode in mounts)
