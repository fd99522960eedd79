"""What a node keeps by itself: networks, volumes, plain containers and images."""

import hashlib
import json
import platform
import random
from collections.abc import Hashable
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote

from lab import BUSYBOX, Fault, Node, NotFound, archive
from model import Subject

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
MAIN = ["sh", "-c", "echo started; cat /etc/resolv.conf; exec sleep 99999"]


class Networks(Subject):
    def __init__(self, node: Node) -> None:
        super().__init__(f"networks of {node.name}", ["n1", "n2", "n3"])
        self.node = node

    def step(self, slot: str, draw: random.Random) -> None:
        if self.latest[slot]:
            with self.change(slot, None):
                self.node.call("DELETE", f"/networks/{slot}")
            return
        prefix = f"10.20{slot[1]}.{draw.randrange(256)}"
        addresses = {"Subnet": f"{prefix}.0/24", "Gateway": f"{prefix}.{draw.choice([1, 254])}"}
        version = next(self.versions)
        with self.change(slot, (version, addresses["Gateway"])):
            spec = {"Name": slot, "Labels": {"version": version}, "IPAM": {"Config": [addresses]}}
            self.node.call("POST", "/networks/create", spec)

    def observe(self) -> dict[str, Hashable]:
        own = [network for network in self.node.get("/networks") if network["Name"] in self.slots]
        return {each["Name"]: (each["Labels"]["version"], each["IPAM"]["Config"][0]["Gateway"]) for each in own}


class Volume(NamedTuple):
    version: str
    # Whether it has the image's file, with its content.
    is_filled: bool


class Volumes(Subject):
    def __init__(self, node: Node) -> None:
        super().__init__(f"volumes of {node.name}", ["v1", "v2", "v3"])
        self.node = node

    def step(self, slot: str, draw: random.Random) -> None:
        with suppress(NotFound):
            self.node.call("DELETE", "/containers/filler")
        volume = self.latest[slot]
        if not isinstance(volume, Volume):
            version = next(self.versions)
            with self.change(slot, Volume(version, False)):
                self.node.call("POST", "/volumes/create", {"Name": slot, "Labels": {"version": version}})
        elif any((self.node.root / "volumes" / slot / "_data").iterdir()):
            with self.change(slot, None):
                self.node.call("DELETE", f"/volumes/{slot}")
        else:
            with self.change(slot, volume._replace(is_filled=True)):
                spec = {"Image": BUSYBOX, "Cmd": MAIN, "HostConfig": {"Binds": [f"{slot}:/data"]}}
                self.node.call("POST", "/containers/create?name=filler", spec)

    def observe(self) -> dict[str, Hashable]:
        found: dict[str, Hashable] = {}
        for volume in self.node.get("/volumes")["Volumes"]:
            if volume["Name"] in self.slots:
                file = self.node.root / "volumes" / volume["Name"] / "_data/shipped"
                is_filled = file.exists() and file.read_bytes() == b"shipped"
                found[volume["Name"]] = Volume(volume["Labels"]["version"], is_filled)
        return found


class Container(NamedTuple):
    name: str
    # Its restart policy starts it after a boot, unless it was stopped.
    runs: bool = False
    shares: int = 0
    is_on_base: bool = False
    # What it has written to its own layer, and flushed.
    written: str = ""


class Containers(Subject):
    def __init__(self, node: Node) -> None:
        super().__init__(f"containers of {node.name}", ["c1", "c2"])
        self.node = node

    def step(self, slot: str, draw: random.Random) -> None:
        old = self.latest[slot]
        name = f"{slot}-{next(self.versions)}"
        if not isinstance(old, Container):
            with self.change(slot, Container(name)):
                settings = {"RestartPolicy": {"Name": "unless-stopped"}, "Init": True}
                spec = {"Image": BUSYBOX, "Cmd": MAIN, "Labels": {"slot": slot}, "HostConfig": settings}
                self.node.call("POST", f"/containers/create?name={name}", spec)
            return
        path = f"/containers/{old.name}"
        by_state = ["stop", "restart", "restart", "write", "write"] if old.runs else ["start"] * 8
        match draw.choice([*by_state, "rename", "update", "connect", "remove"]):
            case "start":
                with self.change(slot, old._replace(runs=True)):
                    self.node.call("POST", f"{path}/start")
            case "stop":
                with self.change(slot, old._replace(runs=False)):
                    self.node.call("POST", f"{path}/stop?t=0")
            case "restart":
                with self.change(slot, old, old._replace(runs=False)):
                    self.node.call("POST", f"{path}/restart?t=0")
            case "write":
                text = f"{name:20}"
                with self.change(slot, old._replace(written=text)):
                    self.node.execute(old.name, f"printf '{text}' | dd of=/kept conv=notrunc,fsync")
            case "rename":
                with self.change(slot, old._replace(name=name)):
                    self.node.call("POST", f"{path}/rename?name={name}")
            case "update":
                shares = draw.randrange(2, 1000)
                with self.change(slot, old._replace(shares=shares)):
                    self.node.call("POST", f"{path}/update", {"CpuShares": shares})
            case "connect":
                verb = "disconnect" if old.is_on_base else "connect"
                with self.change(slot, old._replace(is_on_base=not old.is_on_base)):
                    self.node.call("POST", f"/networks/base/{verb}", {"Container": old.name})
            case "remove":
                with self.change(slot, None, old._replace(runs=False)):
                    self.node.call("DELETE", f"{path}?force=1")

    def observe(self) -> dict[str, Hashable]:
        found: dict[str, Hashable] = {}
        for listed in self.node.get("/containers/json?all=1"):
            if slot := listed["Labels"].get("slot"):
                if slot in found:
                    raise Fault(f"{self.title}: a removed container of {slot} is back")
                found[slot] = self.state_of(self.node.get(f"/containers/{listed['Id']}/json"))
        return found

    def state_of(self, shown: dict[str, Any]) -> Container:
        name = shown["Name"].removeprefix("/")
        if shown["State"]["Running"]:
            self.check_log(name, shown["State"]["StartedAt"])
        return Container(
            name=name,
            runs=shown["State"]["Running"],
            shares=shown["HostConfig"]["CpuShares"],
            is_on_base="base" in shown["NetworkSettings"]["Networks"],
            # A first write without an answer may leave zeros.
            written=self.node.read(name, "/kept").strip("\0"),
        )

    def check_log(self, name: str, started_at: str) -> None:
        """The log has the lines of this run, whatever the cut has left of the earlier ones."""
        log = self.node.send("GET", f"/containers/{name}/logs?stdout=1")
        if b"nameserver" not in log.rpartition(b"started\n")[2] or b"started\n" not in log:
            raise Fault(f"{self.title}: {name} has started at {started_at}, and its log ends with {log[-200:]!r}")


class Images(Subject):
    """The state of a tag is the text of the image's file `/version`."""

    def __init__(self, node: Node) -> None:
        super().__init__(f"images of {node.name}", ["i1", "i2"])
        self.node = node

    def step(self, slot: str, draw: random.Random) -> None:
        version = next(self.versions)
        layer = archive({"version": version.encode()})
        other = draw.choice(self.slots)
        match draw.choice(["import", "load", "build", "tag", "remove", "prune"]):
            case "load":
                with self.change(slot, version):
                    self.node.follow("/images/load", saved_image(slot, layer))
            case "build":
                steps = f"FROM {BUSYBOX}\nCOPY text /\nRUN cp /text /version\n"
                with self.change(slot, version):
                    self.node.follow(f"/build?t={slot}", archive({"Dockerfile": steps.encode(), "text": version.encode()}))
            case "tag" if self.latest[other]:
                with self.change(slot, self.latest[other]):
                    self.node.call("POST", f"/images/{other}/tag?repo={slot}&tag=latest")
            case "remove" if self.latest[slot]:
                with self.change(slot, None):
                    self.node.call("DELETE", f"/images/{slot}")
            case "prune":
                with self.change(slot, self.latest[slot]):
                    self.node.call("POST", "/images/prune?filters=" + quote('{"dangling":["true"]}'))
            case _:
                with self.change(slot, version):
                    self.node.follow(f"/images/create?fromSrc=-&repo={slot}", layer)

    def observe(self) -> dict[str, Hashable]:
        tags = [tag for image in self.node.get("/images/json") for tag in image["RepoTags"] or []]
        return {slot: self.version_of(slot) for slot in self.slots if f"{slot}:latest" in tags}

    def version_of(self, image: str) -> str:
        """Reads the unpacked layer through a container, and the blobs through `save`."""
        self.node.send("GET", f"/images/{image}/get")
        reader = self.node.call("POST", "/containers/create", {"Image": image, "Cmd": ["none"]})["Id"]
        try:
            return self.node.read(reader, "/version")
        finally:
            self.node.call("DELETE", f"/containers/{reader}")


def saved_image(name: str, layer: bytes) -> bytes:
    """An archive as `docker save` writes it."""
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = json.dumps({"os": "linux", "architecture": ARCHITECTURE, "config": {}, "rootfs": layers}).encode()
    manifest = json.dumps([{"Config": "config.json", "RepoTags": [f"{name}:latest"], "Layers": ["layer.tar"]}]).encode()
    return archive({"manifest.json": manifest, "config.json": config, "layer.tar": layer})
