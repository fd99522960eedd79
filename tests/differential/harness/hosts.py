"""Runs a module of the harness as the client of a new engine."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable

from family import HOME

# What scenarios and engines see of the caller's environment.
PASSED = ["PATH", "SKEP", "SKEP_SHIM", "BUSYBOX", "COMPOSE", "DOCKER_ENGINE", "DOCKER_TOOLS"]
PASSED += ["SCENARIO_CLI", "SCENARIO_PROGRAMS", "SCENARIO_RUNC"]


class HostFailed(Exception):
    pass


def run(engine: str, options: Iterable[str], module: list[str], given: str = "", **own: str) -> str:
    """What the module prints. `module` is its name and arguments, and `given` its standard input. `own` overrides the
    caller's environment."""
    env = {name: os.environ[name] for name in PASSED if name in os.environ} | own
    env.update(LC_ALL="C", TZ="UTC", PYTHONPATH=str(HOME / "harness"), AWS_EC2_METADATA_DISABLED="true")
    with tempfile.TemporaryDirectory(prefix="skep-diff-", dir=os.environ.get("TMPDIR", "/var/tmp")) as work:
        env.update(HOME=work, FILES=str(HOME / "files"), OPTIONS=" ".join(options))
        command = [f"{HOME}/harness/host", engine, sys.executable, "-B", "-m", *module]
        ended = subprocess.run(command, cwd=work, env=env, input=given, capture_output=True, text=True)
    if ended.returncode:
        raise HostFailed(f"the host with {engine} failed:\n{ended.stderr}")
    return ended.stdout
