"""What a user has written and done so far, and the Compose files that say it. Pure."""

from dataclasses import dataclass, field

# A role is a service's identity through renames. Two processes of one role must never write to one storage.
ROLES = ["db", "app", "web", "cron"]
# These have a `container_name`, which the steps with Docker's own commands use.
NAMED_ROLES = ROLES[:2]
VOLUMES = ["rows", "media"]
ANONYMOUS = "anonymous"
CONF = "./conf"
SOURCES = [*VOLUMES, "./data", "./data/db", "./uploads", CONF, ANONYMOUS]
HOST_PATHS = ["/srv", "/srv/a", "/srv/b"]
GUEST = "guest"

Json = dict[str, object]


@dataclass
class Service:
    name: str
    restart: str
    # Source and mode, by the folder below /mnt.
    mounts: dict[str, tuple[str, str]]
    version: int = 1
    traits: set[str] = field(default_factory=set)
    needs: str | None = None

    def has_check(self) -> bool:
        return bool(self.traits & {"check", "slow-start"})


@dataclass
class Files:
    services: dict[str, Service] = field(default_factory=dict)
    conf_version: int = 1

    def mounts(self) -> dict[str, dict[str, tuple[str, str]]]:
        return {role: service.mounts for role, service in self.services.items()}

    def sources(self) -> set[str]:
        return {source for service in self.services.values() for source, _ in service.mounts.values()}


@dataclass
class Project:
    files: Files = field(default_factory=Files)
    # What a rollback returns to.
    earlier: Files | None = None
    # "new", "compose" (before it moves to skep), "up" or "down".
    phase: str = "new"
    stopped: set[str] = field(default_factory=set)
    # The only service of a second stack.
    guest: Service | None = None
    has_had_node_step: bool = False

    def service(self, role: str) -> Service | None:
        return self.guest if role == GUEST else self.files.services.get(role)


@dataclass
class Slot:
    """Keeps apart the days that share an engine."""

    number: int

    @property
    def name(self) -> str:
        return f"day{self.number:03}"

    def port(self, role: str) -> int:
        return 20000 + self.number * len(ROLES) + ROLES.index(role)

    def container_name(self, service: Service) -> str:
        return f"{self.name}.{service.name}"


def compose_file(files: Files, slot: Slot) -> Json:
    services = {service.name: _service(role, service, files, slot) for role, service in files.services.items()}
    # The label spares them from the prunes of other days.
    volumes = {name: {"labels": {"keep": "1"}} for name in VOLUMES if name in files.sources()}
    return {"name": slot.name, "services": services, "volumes": volumes}


def guest_file(guest: Service, slot: Slot) -> Json:
    files = Files({GUEST: guest})
    volumes = {name: {"external": True, "name": f"{slot.name}_{name}"} for name in VOLUMES if name in files.sources()}
    return compose_file(files, slot) | {"name": f"{GUEST}-{slot.name}", "volumes": volumes}


def _service(role: str, service: Service, files: Files, slot: Slot) -> Json:
    seconds = ["12" if "slow-start" in service.traits else "0", "6" if "slow-stop" in service.traits else "1"]
    own_srv = f"/srv/{slot.name}"
    mounts = [
        f"/mnt/{target}" if source == ANONYMOUS else f"{source.replace('/srv', own_srv)}:/mnt/{target}:{mode}"
        for target, (source, mode) in sorted(service.mounts.items())
    ]
    keys: Json = {
        "image": "stand-in",
        "pull_policy": "never",
        "command": ["stand-in", "serve", slot.name, service.name, role, str(service.version), *seconds],
        "labels": {slot.name: service.name},
        "volumes": mounts + (["/var/run/docker.sock:/docker.sock"] if "socket" in service.traits else []),
    }
    if service.restart != "none":
        keys["restart"] = service.restart
    if role in NAMED_ROLES:
        keys["container_name"] = slot.container_name(service)
    if service.has_check():
        keys["healthcheck"] = {"test": ["CMD", "stand-in", "check"], "interval": "2s", "retries": 3}
    if "publish" in service.traits:
        keys["ports"] = [f"{slot.port(role)}:80"]
    if needed := files.services.get(service.needs or ""):
        # Compose gives up on a dependency whose start outlasts its check.
        is_gated = needed.has_check() and "slow-start" not in needed.traits
        keys["depends_on"] = {needed.name: {"condition": "service_healthy" if is_gated else "service_started"}}
    return keys
