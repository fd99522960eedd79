"""Generated days of an operator, played on skep and on Swarm. `tests/scripts/operator-days` starts both.

After each step, skep must run at least as many tasks of each service as Swarm, spread at least as well. During the
step, it must not have run fewer either, apart from the one task that a stop-first replaces.
"""

import http.client
import json
import random
import socket
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

ZONES = {"m1": "a", "w1": "a", "w2": "b", "w3": "b"}
STEPS = 4
POLL = 0.1
# A cluster whose tasks have not changed for so many seconds has settled.
QUIET = 3.0


@dataclass(frozen=True)
class Service:
    name: str
    replicas: int
    starts_first: bool
    has_zones: bool
    max_per_node: int

    def spec(self) -> dict[str, Any]:
        preferences = [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}] if self.has_zones else []
        task = {
            "ContainerSpec": {"Image": "idle:1", "StopSignal": "SIGKILL"},
            "Placement": {"Preferences": preferences, "MaxReplicas": self.max_per_node},
            "RestartPolicy": {"Condition": "any", "Delay": 1_000_000_000},
        }
        update = {"Parallelism": 1, "Monitor": 1, "Order": "start-first" if self.starts_first else "stop-first"}
        mode = {"Replicated": {"Replicas": self.replicas}}
        return {"Name": self.name, "TaskTemplate": task, "Mode": mode, "UpdateConfig": update}


@dataclass(frozen=True)
class Step:
    verb: str
    subject: str
    replicas: int = 0


@dataclass(frozen=True)
class Outcome:
    """Of one service after one step."""

    fewest: int
    nodes: list[str]

    def survivors(self, has_zones: bool) -> list[int]:
        """The tasks that the loss of the fullest zone and of the fullest node would leave.

        >>> Outcome(0, ["m1", "m1", "w1", "w2"]).survivors(has_zones=True)
        [1, 2]
        """
        levels = [[ZONES[node] for node in self.nodes], self.nodes] if has_zones else [self.nodes]
        return [len(places) - max(Counter(places).values(), default=0) for places in levels]


class Cluster:
    def __init__(self, path: str) -> None:
        self.path = path
        self.names = {node["ID"]: node["Description"]["Hostname"] for node in self.ask("GET", "/nodes")}

    def ask(self, method: str, path: str, body: object = None) -> Any:
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(self.path)
        content = None if body is None else json.dumps(body)
        connection.request(method, path, content, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read()
        connection.close()
        if answer.status >= http.HTTPStatus.BAD_REQUEST:
            sys.exit(f"{self.path}: {method} {path}: {text.decode()}")
        return json.loads(text or "null")

    def set_node(self, name: str, availability: str) -> None:
        node = self.ask("GET", f"/nodes/{name}")
        spec = node["Spec"] | {"Availability": availability, "Labels": {"zone": ZONES[name]}}
        self.ask("POST", f"/nodes/{node['ID']}/update?version={node['Version']['Index']}", spec)

    def take(self, step: Step) -> None:
        if step.verb in {"active", "drain", "pause"}:
            self.set_node(step.subject, step.verb)
            return
        service = self.ask("GET", f"/services/{step.subject}")
        spec = service["Spec"]
        if step.verb == "scale":
            spec["Mode"]["Replicated"]["Replicas"] = step.replicas
        else:
            spec["TaskTemplate"]["ForceUpdate"] = spec["TaskTemplate"].get("ForceUpdate", 0) + 1
        self.ask("POST", f"/services/{service['ID']}/update?version={service['Version']['Index']}", spec)

    def settle(self) -> dict[str, Outcome]:
        services = {service["ID"]: service["Spec"]["Name"] for service in self.ask("GET", "/services")}
        outcomes: dict[str, Outcome] = {}
        last = None
        changed_at = time.monotonic()
        while time.monotonic() - changed_at < QUIET:
            tasks = self.ask("GET", "/tasks")
            states = {task["ID"]: (task["Status"]["State"], task["DesiredState"]) for task in tasks}
            if states != last:
                last = states
                changed_at = time.monotonic()
            running = [task for task in tasks if task["Status"]["State"] == "running"]
            for key, name in services.items():
                nodes = sorted(self.names[task["NodeID"]] for task in running if task["ServiceID"] == key)
                fewest = min(len(nodes), outcomes[name].fewest) if name in outcomes else len(nodes)
                outcomes[name] = Outcome(fewest, nodes)
            time.sleep(POLL)
        return outcomes

    def play(self, services: list[Service], steps: list[Step]) -> list[dict[str, Outcome]]:
        for name in ZONES:
            self.set_node(name, "active")
        for service in services:
            self.ask("POST", "/services/create", service.spec())
        self.settle()
        outcomes = []
        for step in steps:
            self.take(step)
            outcomes.append(self.settle())
        for service in services:
            self.ask("DELETE", f"/services/{service.name}")
        return outcomes


def draw(seed: int) -> tuple[list[Service], list[Step]]:
    """At most one node is out of service at a time."""
    rng = random.Random(seed)
    services = []
    for name in ("web", "api", "worker"):
        starts_first = rng.choice([False, True])
        has_zones = rng.choice([False, True])
        services.append(Service(name, rng.randint(2, 5), starts_first, has_zones, rng.choice([0, 0, 1, 2])))
    steps = []
    absent = None
    for _ in range(STEPS):
        verb = rng.choice(["update", "update", "scale", "drain", "drain", "pause"])
        if verb in {"update", "scale"}:
            steps.append(Step(verb, rng.choice(services).name, rng.randint(2, 6) if verb == "scale" else 0))
        elif absent:
            steps.append(Step("active", absent))
            absent = None
        else:
            absent = rng.choice(list(ZONES))
            steps.append(Step(verb, absent))
    return services, steps


def compare(service: Service, ours: Outcome, theirs: Outcome) -> str:
    """
    >>> web = Service("web", 2, starts_first=True, has_zones=False, max_per_node=0)
    >>> compare(web, Outcome(2, ["w1", "w1"]), Outcome(2, ["w1", "w2"]))
    'worse'
    """
    # Where each node is at its limit, Swarm's start-first never ends, and skep stops one task first.
    replaced = 0 if service.starts_first and not service.max_per_node else 1
    may_dip_to = min(theirs.fewest, len(theirs.nodes) - replaced)
    our_score = [len(ours.nodes), *ours.survivors(service.has_zones)]
    their_score = [len(theirs.nodes), *theirs.survivors(service.has_zones)]
    if our_score < their_score or ours.fewest < may_dip_to:
        return "worse"
    return "better" if our_score > their_score or ours.fewest > theirs.fewest else "equal"


def main() -> None:
    first, last = sys.argv[1].split("-")
    clusters = [Cluster(path) for path in sys.argv[2:4]]
    verdicts: Counter[str] = Counter()
    for seed in range(int(first), int(last) + 1):
        services, steps = draw(seed)
        with ThreadPoolExecutor() as pool:
            skep, swarm = [pool.submit(cluster.play, services, steps) for cluster in clusters]
        for number, (ours, theirs) in enumerate(zip(skep.result(), swarm.result(), strict=True)):
            for service in services:
                verdict = compare(service, ours[service.name], theirs[service.name])
                verdicts[verdict] += 1
                if verdict == "worse":
                    print(f"day {seed}: {service} after {steps[: number + 1]}")
                    print(f"  skep: {ours[service.name]}\n  Swarm: {theirs[service.name]}", flush=True)
    print(f"skep is better in {verdicts['better']}, equal in {verdicts['equal']} and worse in {verdicts['worse']}")
    sys.exit(1 if verdicts["worse"] else 0)


if __name__ == "__main__":
    main()
