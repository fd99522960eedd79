"""What a user has written and done so far, and the Compose files that say it. Pure."""

from dataclasses import dataclass, field

# A role is a service's identity through renames. Two processes of one role must never write to one storage.
ROLES = ["db", "app", "web", "cron"]
# These have a `container_name`, which the steps with Docker's own commands use.
NAMED_ROLES = ROLES[:2]
VOLUMES = ["rows", "media"]
ANONYMOUS = "anonymous"
CONF = "./conf"
# In place of a source, for a service without mounts.
NOTHING = "nothing"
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
        return bool(self.traits & {"check", "slow-start", "required"})

    def has_storage(self) -> bool:
        return any(source != CONF for source, _ in self.mounts.values())


@dataclass
class Files:
    services: dict[str, Service] = field(default_factory=dict)
    conf_version: int = 1
    # The stand-in's FAULT, by role. It lasts for one step.
    faults: dict[str, str] = field(default_factory=dict)

    def mounts(self) -> dict[str, dict[str, tuple[str, str]]]:
        return {role: service.mounts for role, service in self.services.items()}

    def sources(self) -> set[str]:
        return {source for service in self.services.values() for source, _ in service.mounts.values()}

    def required_by(self, service: Service) -> Service | None:
        """The dependency without which the service ends at its start."""
        needed = self.services.get(service.needs or "")
        return needed if needed and "required" in needed.traits else None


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
    is_upgraded: bool = False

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
    is_slow = service.traits & {"slow-start", "required"}
    seconds = ["12" if is_slow else "0", "6" if "slow-stop" in service.traits else "1"]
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
        start = {"start_period": "30s", "start_interval": "2s"} if "required" in service.traits else {}
        keys["healthcheck"] = {"test": ["CMD", "stand-in", "check"], "interval": "2s", "retries": 3, **start}
    if "publish" in service.traits:
        keys["ports"] = [f"{slot.port(role)}:80"]
    if needed := files.services.get(service.needs or ""):
        # Compose gives up on a dependency whose start outlasts its check.
        is_gated = needed.has_check() and "slow-start" not in needed.traits
        keys["depends_on"] = {needed.name: {"condition": "service_healthy" if is_gated else "service_started"}}
    environment = {"REQUIRED": required.name} if (required := files.required_by(service)) else {}
    if role in files.faults:
        environment["FAULT"] = files.faults[role]
        keys["deploy"] = {"labels": {"skep.start-timeout": "20s"}}
    if environment:
        keys["environment"] = environment
    return keys
