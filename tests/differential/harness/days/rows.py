"""When a row of the manual's table of differences explains one. Pure."""

from collections.abc import Iterator

from days.processes import Process
from days.project import ANONYMOUS, CONF, Project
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
    for role in old.services.keys() & new.services.keys():
        service = new.services[role]
        if old.conf_version != new.conf_version and (CONF, "ro") in service.mounts.values():
            yield f"sent-files {service.name}"
        if "publish" in service.traits ^ old.services[role].traits:
            yield f"published-ports {service.name}"
        for target, (source, _) in old.services[role].mounts.items():
            if source == ANONYMOUS and target not in service.mounts:
                yield f"removed-volumes {service.name}"
        may_have_ended = service.restart in ("no", "none")
        if role in earlier.stopped and (may_have_ended or kind_of(step) not in ("start", "compose-start")):
            yield f"ended-containers {service.name}"


def of_failure(step: str, project: Project, errors: str) -> str | None:
    """The row for a command that fails on skep alone."""
    if step == "compose-down" and "skep stack rm" in errors:
        return "compose-down"
    for service in project.files.services.values():
        has_storage = any(mode == "rw" for _, mode in service.mounts.values())
        is_undone = f"_{service.name}: the update failed and was rolled back (task: unhealthy" in errors
        if is_undone and "slow-start" in service.traits and not has_storage:
            return "unhealthy-updates"
    return None
