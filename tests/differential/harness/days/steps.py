"""The kinds of step, when each is possible, and what it makes of a project. Pure.

A step is a kind and its arguments, as words. An edit is applied at once, unless the project is new or down.
"""

from copy import deepcopy

from days.project import ANONYMOUS, CONF, GUEST, HOST_PATHS, NAMED_ROLES, NOTHING, ROLES, SOURCES, VOLUMES
from days.project import Files, Project, Service

Day = tuple[str, ...]
# For each kind its weight, and the choices for each argument.
Kinds = dict[str, tuple[int, list[list[str]]]]

LASTING = ["always", "unless-stopped"]
TARGETS = ["one", "two"]
MODES = ["rw", "rw", "ro"]
TRAITS = ["check", "slow-start", "slow-stop", "publish", "socket"]

EDITS: Kinds = {
    "add": (8, [ROLES, [*LASTING * 3, "on-failure", "no", "none"], SOURCES]),
    "remove": (4, [ROLES]),
    "rename": (8, [ROLES]),
    "upgrade": (4, [ROLES]),
    "mount": (12, [ROLES, TARGETS, SOURCES, MODES]),
    "host-path": (4, [ROLES, TARGETS, HOST_PATHS, MODES]),
    "unmount": (6, [ROLES, TARGETS]),
    "depend": (8, [ROLES, ROLES]),
    "edit-file": (6, []),
    **{trait: (3, [ROLES]) for trait in TRAITS},
}
# On skep alone, for each node in turn.
NODE_STEPS: Kinds = {"drain": (2, []), "reboot": (3, [])}
KINDS: Kinds = {
    **EDITS,
    **NODE_STEPS,
    "up": (2, []),
    "begin-with-compose": (1, []),
    "down": (2, []),
    "rollback": (6, []),
    "checkout": (4, []),
    "second-stack": (4, [VOLUMES + HOST_PATHS]),
    "prune-volumes": (2, []),
    "prune-images": (1, []),
    "backup": (4, [VOLUMES]),
    "crash": (4, [ROLES]),
    "sicken": (12, [ROLES]),
    "stop": (4, [NAMED_ROLES]),
    "start": (30, [NAMED_ROLES]),
    "restart": (4, [NAMED_ROLES]),
    "compose-start": (30, [ROLES]),
    **{f"compose-{verb}": (1, [ROLES]) for verb in ["logs", "exec", "cp", "stop", "restart", "run"]},
    **{f"compose-{verb}": (1, []) for verb in ["ps", "up", "down"]},
}

UPGRADE = "upgrade-skep"
# The steps of a day whose judge is an earlier release. None stops a service on purpose.
UPGRADE_KINDS: Kinds = {
    "add": (3, [ROLES, [*LASTING, "on-failure", "no", *["none"] * 4], [*SOURCES, *[NOTHING] * 5]]),
    **{kind: (2, EDITS[kind][1]) for kind in ["remove", "rename", "mount", "unmount", "depend", "edit-file"]},
    **{kind: (8, [ROLES]) for kind in ["upgrade", "check", "publish"]},
    # As `depend`, but the dependency is slow to start, and its dependants end if they start without it.
    "require": (12, [ROLES, ROLES]),
    **{kind: (2, []) for kind in ["up", "rollback", "checkout"]},
    "crash": (12, [ROLES]),
    # The health check fails until the container is started again.
    "hang": (24, [ROLES]),
    # A new version of all services, of which one fails. The next apply has it mended.
    "bad-release": (10, [ROLES, ["crashes", "never-ready"]]),
    "reboot": (3, []),
    "power-cut": (3, []),
    UPGRADE: (1, []),
}
ALL_EDITS = {*EDITS, "require"}
# These hit all days of a lab.
SHARED_STEPS = {*NODE_STEPS, "power-cut", UPGRADE}


def kind_of(step: str) -> str:
    return step.partition(" ")[0]


def shared_steps(day: Day) -> Day:
    return tuple(step for step in day if step in SHARED_STEPS)


def is_among(kinds: Kinds, step: str) -> bool:
    kind, *arguments = step.split(" ")
    if kind not in kinds or len(arguments) != len(kinds[kind][1]):
        return False
    return all(argument in choices for argument, choices in zip(arguments, kinds[kind][1]))


def possible(day: Day) -> Day:
    """The day without the steps that are unknown or impossible.

    >>> possible(("up", "add db no rows", "add x", "up", "rollback", "rename db", "rollback", "start db"))
    ('add db no rows', 'up', 'rename db', 'rollback')
    """
    project, kept = Project(), []
    for step in day:
        if changed := after(project, step):
            project = changed
            kept.append(step)
    return tuple(kept)


def after(before: Project, step: str) -> Project | None:
    """None if the step is impossible."""
    if not is_among(KINDS, step) and not is_among(UPGRADE_KINDS, step):
        return None
    words, before = step.split(" "), deepcopy(before)
    before.files.faults = {}
    project = deepcopy(before)
    if words[0] not in ALL_EDITS:
        is_possible = _act(project, words)
    else:
        _edit(project.files, words)
        is_possible = project.files != before.files
        if before.phase in ("compose", "up"):
            project.earlier = before.files if before.phase == "up" else None
            project.phase, project.stopped = "up", set()
    return project if is_possible and not _inherits_mount(before.files, project.files) else None


def _inherits_mount(before: Files, files: Files) -> bool:
    """Where an anonymous volume replaces another mount, Compose keeps that one, against the file."""
    return any(
        source != ANONYMOUS and files.services[role].mounts.get(target) == _mount(ANONYMOUS, "rw")
        for role in before.services.keys() & files.services.keys()
        for target, (source, _) in before.services[role].mounts.items()
    )


def _edit(files: Files, words: list[str]) -> None:
    services = files.services
    match words:
        case ["add", role, restart, source]:
            mounts = {} if source == NOTHING else {TARGETS[0]: _mount(source, "rw")}
            services.setdefault(role, Service(role, restart, mounts))
        case ["edit-file"] if CONF in files.sources():
            files.conf_version += 1
        case [_, role, *_] if role not in services:
            pass
        case ["remove", role] if len(services) > 1:
            del services[role]
        case ["rename", role]:
            services[role].name = f"new-{role}" if services[role].name == role else role
        case ["upgrade", role]:
            services[role].version += 1
        case ["mount" | "host-path", role, target, source, mode]:
            services[role].mounts[target] = _mount(source, mode)
        case ["unmount", role, target]:
            services[role].mounts.pop(target, None)
        case ["depend" | "require" as kind, role, needed] if needed in services.keys() & ROLES[: ROLES.index(role)]:
            services[role].needs = needed
            if kind == "require":
                services[needed].traits.add("required")
        case ["check", role] if services[role].has_check():
            pass
        case [trait, role] if trait in TRAITS:
            services[role].traits.add(trait)


def _mount(source: str, mode: str) -> tuple[str, str]:
    return source, {CONF: "ro", ANONYMOUS: "rw"}.get(source, mode)


def _act(project: Project, words: list[str]) -> bool:
    """Whether the step is possible."""
    services = project.files.services
    match words:
        case ["up"] if services:
            project.phase, project.stopped = "up", set()
        case ["begin-with-compose"] if services and project.phase == "new":
            project.phase = "compose"
        case ["checkout" | "prune-volumes" | "prune-images"]:
            return project.phase in ("up", "down")
        case _ if project.phase != "up":
            return False
        case ["down" | "compose-down"]:
            project.phase, project.earlier = "down", None
        case ["compose-up"]:
            project.stopped = set()
        case ["rollback"] if project.earlier:
            project.files, project.earlier, project.stopped = project.earlier, None, set()
        case ["second-stack", source] if not project.guest and source in project.files.sources():
            project.guest = Service(GUEST, "always", {TARGETS[0]: (source, "rw")})
        case ["backup", volume]:
            return volume in project.files.sources()
        case [kind] if kind == UPGRADE and not project.is_upgraded:
            project.is_upgraded = True
        case ["bad-release", role, fault] if role in services:
            project.earlier, project.stopped = deepcopy(project.files), set()
            project.files.faults = {role: fault}
            for service in services.values():
                service.version += 1
            # A living writer is left running on purpose, where 0.5.0 put the earlier version back.
            return fault == "crashes" or not services[role].has_storage()
        case ["reboot" | "power-cut" as kind] if project.is_upgraded and not project.has_had_node_step:
            project.has_had_node_step = True
            # When nodes reboot in turn, placement decides whether a service starts before its dependency.
            dependants = [service for service in services.values() if project.files.required_by(service)]
            return kind == "power-cut" or all(service.restart not in ("no", "none") for service in dependants)
        case ["drain" | "reboot" as kind] if not project.has_had_node_step:
            project.has_had_node_step = True
            # Docker's host is not rebooted, so the same containers must run after a boot as before.
            return kind == "drain" or all(
                (service.restart != "always") if role in project.stopped else (service.restart in LASTING)
                for role, service in services.items()
            )
        case ["start" | "compose-start" as kind, role] if role in project.stopped:
            project.stopped.remove(role)
            return kind == "start" or services[role].needs not in project.stopped
        case [kind, role] if role in services.keys() - project.stopped and kind not in ("start", "compose-start"):
            if kind in ("stop", "compose-stop") or (kind == "crash" and services[role].restart in ("no", "none")):
                project.stopped.add(role)
            return kind not in ("sicken", "hang") or services[role].has_check()
        case _:
            return words == ["compose-ps"]
    return True
