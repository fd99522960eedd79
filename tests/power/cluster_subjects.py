"""What the managers keep: secrets, configs, networks, services, tokens, a stack, and the second node's membership."""

import base64
import json
import random
from collections.abc import Hashable
from typing import Any

from lab import BUSYBOX, Fault, Lab
from model import Subject

ON_MANAGER = "node.hostname==m1"


class Objects(Subject):
    """A slot is named by the route of its kind."""

    def __init__(self, lab: Lab) -> None:
        super().__init__("objects", ["secrets", "configs", "networks"])
        self.manager = lab.manager

    def step(self, slot: str, draw: random.Random) -> None:
        if self.latest[slot]:
            with self.change(slot, None):
                self.manager.call("DELETE", f"/{slot}/object")
            return
        version = next(self.versions)
        content = {"Driver": "overlay"} if slot == "networks" else {"Data": base64.b64encode(b"text").decode()}
        with self.change(slot, version):
            self.manager.call("POST", f"/{slot}/create", {"Name": "object", "Labels": {"version": version}, **content})

    def observe(self) -> dict[str, Hashable]:
        found: dict[str, Hashable] = {}
        for slot in self.slots:
            for listed in self.manager.get(f"/{slot}"):
                spec = listed.get("Spec", listed)
                if spec["Name"] == "object":
                    found[slot] = spec["Labels"]["version"]
        return found


class Tokens(Subject):
    def __init__(self, lab: Lab) -> None:
        super().__init__("tokens", ["first", "second"])
        self.lab = lab

    def step(self, slot: str, draw: random.Random) -> None:
        exists = self.latest[slot]
        with self.change(slot, None if exists else True):
            self.lab.skep("token", "rm" if exists else "create", slot)

    def observe(self) -> dict[str, Hashable]:
        return dict.fromkeys(self.lab.skep("token", "ls").split(), True)


class Services(Subject):
    """A service with Swarm's life cycle, and a published port. It has one task on each node."""

    def __init__(self, lab: Lab) -> None:
        super().__init__("services", ["web"])
        self.lab = lab
        self.manager = lab.manager

    def step(self, slot: str, draw: random.Random) -> None:
        version = next(self.versions)
        spec = {
            "Name": slot,
            "Labels": {"version": version},
            "Mode": {"Global": {}},
            "TaskTemplate": {"ContainerSpec": {"Image": "skep/whoami:latest"}, "RestartPolicy": {"Delay": 10**8}},
            "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
        }
        if not self.latest[slot]:
            with self.change(slot, version):
                self.manager.call("POST", "/services/create", spec)
        elif draw.random() < 0.3:
            with self.change(slot, None):
                self.manager.call("DELETE", f"/services/{slot}")
        else:
            with self.change(slot, version):
                self.lab.skep("service", "update", "--detach", "--label-add", f"version={version}", slot)

    def observe(self) -> dict[str, Hashable]:
        found = {each["Spec"]["Name"]: each["Spec"]["Labels"].get("version") for each in self.manager.get("/services")}
        if "web" in found:
            containers = self.manager.get("/containers/json")
            if not any(each["Labels"].get("com.docker.swarm.service.name") == "web" for each in containers):
                raise Fault("services: web does not run on the manager")
        return found


class Stack(Subject):
    """A Compose project with a sent file and a volume. Its container is restarted in place."""

    share = 0.3

    def __init__(self, lab: Lab) -> None:
        super().__init__("stack", ["shop"])
        self.lab = lab
        self.project = lab.folder / "shop"
        (self.project / "site").mkdir(parents=True)

    def step(self, slot: str, draw: random.Random) -> None:
        version = next(self.versions)
        service = {
            "image": BUSYBOX,
            "command": ["sleep", "99999"],
            "restart": "always",
            "stop_signal": "SIGKILL",
            "labels": {"version": version},
            "volumes": ["./site:/site:ro", "data:/data"],
            "deploy": {"placement": {"constraints": [ON_MANAGER]}},
        }
        project = {"services": {"app": service}, "volumes": {"data": {}}}
        (self.project / "compose.yml").write_text(json.dumps(project))
        (self.project / "site/version").write_text(version)
        with self.change(slot, version):
            self.lab.skep("apply", "--wait=ready", "--timeout", "60s", cwd=self.project)

    def observe(self) -> dict[str, Hashable]:
        manager = self.lab.manager
        specs = [each["Spec"] for each in manager.get("/services") if each["Spec"]["Name"] == "shop_app"]
        if not specs:
            return {}
        version = specs[0]["TaskTemplate"]["ContainerSpec"]["Labels"]["version"]
        running = [each for each in manager.get("/containers/json") if each["Labels"].get("com.docker.compose.service")]
        served = [manager.read(each["Id"], "/site/version") for each in running]
        if served != [version]:
            raise Fault(f"stack: the service has version {version}, and its running containers have {served}")
        return {"shop": version}


class Membership(Subject):
    """The second node joins as a worker, and leaves."""

    share = 0.15

    def __init__(self, lab: Lab) -> None:
        super().__init__("membership", ["w1"])
        self.manager = lab.manager
        self.node = lab.nodes[1]

    def step(self, slot: str, draw: random.Random) -> None:
        if self.latest[slot]:
            with self.change(slot, None):
                self.node.call("POST", "/swarm/leave")
            return
        for earlier in self.manager.get("/nodes"):
            if earlier["Spec"]["Role"] == "worker":
                self.manager.call("DELETE", f"/nodes/{earlier['ID']}?force=1")
        request = {
            "ListenAddr": "0.0.0.0:2377",
            "RemoteAddrs": [self.manager.get("/info")["Swarm"]["NodeAddr"]],
            "JoinToken": self.manager.get("/swarm")["JoinTokens"]["Worker"],
        }
        with self.change(slot, "member"):
            self.node.call("POST", "/swarm/join", request)

    def observe(self) -> dict[str, Hashable]:
        swarm: dict[str, Any] = self.node.get("/info")["Swarm"]
        if swarm["LocalNodeState"] == "inactive":
            return {}
        if swarm["LocalNodeState"] != "active" or self.manager.get(f"/nodes/{swarm['NodeID']}")["Status"]["State"] != "ready":
            raise Fault(f"membership: w1 is not ready, and says {swarm['LocalNodeState']} {swarm['Error']}")
        return {"w1": "member"}
