"""Counts what a registry is asked while three nodes each run five images. Runs as the client of a cluster."""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

from pulls.registry import Answer, Registry, Request
from pulls.server import serve

IMAGES = 5
# The first two numbers of the registries' addresses.
NETWORK = "10.77"
COLUMNS = ["HEADs of tags", "GETs of manifests", "GETs of layers"]
# An index, a manifest and two layers for each image. The node that looks a new image up may not be the one that pulls.
LIMITS = {
    "apply": [IMAGES, 4 * IMAGES, 2 * IMAGES],
    "apply again": [0, 0, 0],
    "apply --pull": [IMAGES, 0, 0],
    "apply --pull after a restart of the manager": [IMAGES, 0, 0],
}


class CountingRegistry(Registry):
    def __init__(self, network: str, counts: Counter[str]) -> None:
        super().__init__(["token", "index", "run"], network)
        self.counts = counts

    def answer(self, request: Request) -> Answer:
        answer = super().answer(request)
        if answer.status != 200:
            return answer
        if request.method == "HEAD":
            self.counts["HEADs of tags"] += request.path.endswith("/manifests/1")
        elif "/manifests/" in request.path:
            self.counts["GETs of manifests"] += 1
        elif "/blobs/" in request.path and not request.path.endswith(self.image.config_digest):
            self.counts["GETs of layers"] += 1
        return answer


def skep(*arguments: str) -> None:
    subprocess.run([os.environ["SKEP"], *arguments], check=True, stdout=sys.stderr, stdin=subprocess.DEVNULL)


def main() -> None:
    subprocess.run(["ip", "address", "add", f"{NETWORK}.0.1/16", "dev", "lo"], check=True)
    counts: Counter[str] = Counter()
    networks = [f"{NETWORK}.{number}" for number in range(1, IMAGES + 1)]
    registries: dict[str, Registry] = {network: CountingRegistry(network, counts) for network in networks}
    serve(registries)
    service = {"command": "/busybox sleep 999", "stop_signal": "SIGKILL", "deploy": {"mode": "global"}}
    images = [registry.reference() for registry in registries.values()]
    services = {f"app{number}": service | {"image": image} for number, image in enumerate(images)}
    Path("compose.yml").write_text(json.dumps({"name": "five", "services": services}))
    results = {}
    for step in LIMITS:
        if "restart" in step:
            skep("lab", "kill", "m1")
            skep("lab", "start", "m1")
        counts.clear()
        skep("apply", *(["--pull"] if "--pull" in step else []))
        results[step] = [counts[column] for column in COLUMNS]
    json.dump(results, sys.stdout)


if __name__ == "__main__":
    main()
