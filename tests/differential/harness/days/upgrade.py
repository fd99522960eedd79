"""Plays a day whose judge is an earlier release: what serves without the upgrade must serve with it."""

import json
import os
import select
import signal
import time
from collections.abc import Callable, Iterator, Set
from pathlib import Path

from days import processes
from days.observe import observe
from days.player import PATIENCE, POLL, Player
from days.project import Slot
from days.serving import lacks, serving
from days.steps import SHARED_STEPS, UPGRADE, Day, kind_of
from days.user import NODES, Outcome, shell
from days.verdict import REFUSED, Difference, View

# Seconds for which a view must last. A crashing process shows for a moment after its signal.
LASTS = 3
# The upgraded side gets longer than its judge had, so that a busy machine is no fault.
PATIENCE_AFTER_UPGRADE = 2 * PATIENCE
# Earlier releases are upgraded with all daemons stopped.
OLDEST_COMPATIBLE = (0, 6, 0)
FAILED = {"result command": "fails"}


class UpgradePlayer(Player):
    def __init__(self, slot: Slot, kinds: Set[str]) -> None:
        super().__init__(slot, True, kinds & {"names", "ports"})
        # The processes of the latest view.
        self.serving: list[processes.Process] = []

    def play(self, day: Day, meet: Callable[[], Outcome]) -> Iterator[View]:
        """Without the upgrade. A command that fails ends the day, because the cluster then lacks what the files say."""
        view: View = {}
        for at, step in self._steps(day):
            outcome = self._take(step, meet)
            if outcome.code and kind_of(step) != "bad-release":
                if UPGRADE not in day[:at] or step in SHARED_STEPS:
                    raise RuntimeError(f"the release fails the last step of {'; '.join(day[: at + 1])}\n{outcome}")
                yield FAILED | {"result errors": " ".join(outcome.errors.split())}
                return
            # Only time shows that a service does not return.
            roles = self.project.files.services
            served = {key: view[key] for key in view.keys() & {f"running {role}" for role in roles}}
            view = self._settle(served, PATIENCE)
            if self.earlier.phase == "new" and self.project.phase == "up" and len(self.serving) < len(roles):
                raise RuntimeError(f"the release does not start all services of {'; '.join(day[: at + 1])}\n{view}")
            yield view

    def check(self, day: Day, answers: list[View], meet: Callable[[], Outcome]) -> Iterator[Difference]:
        """With the upgrade. Yields the differences of the first step that has any."""
        for at, step in self._steps(day):
            expected = answers[at]
            if FAILED.items() <= expected.items():
                yield Difference(at, REFUSED, f"by the earlier release: {expected['result errors']}")
                return
            outcome = self._take(step, meet)
            if outcome.code and step in SHARED_STEPS:
                yield Difference(at, "result", str(outcome))
                return
            found = list(lacks(at, expected, self._settle(expected, PATIENCE_AFTER_UPGRADE), self.kinds))
            if step == UPGRADE and (ended := sorted(each.service for each in set(self.running) - set(self.serving))):
                found.append(Difference(at, "restarts", f"the upgrade has ended {', '.join(ended)}"))
            if found:
                self.transcript.append(str(self.user.run(f"$SKEP stack ps --no-trunc {self.slot.name}")))
                yield from found
                return

    def _take(self, step: str, meet: Callable[[], Outcome]) -> Outcome:
        outcome = meet() if step in SHARED_STEPS else self.user.take(step, self.project)
        self.transcript.append(f"# {step}\n{outcome}".strip())
        while advice := outcome.advice():
            outcome = self.user.run(advice)
            self.transcript.append(str(outcome))
        if kind_of(step) == "bad-release":
            self._wait_for_updates()
        return outcome

    def _wait_for_updates(self) -> None:
        """0.5.0 still watches the updates of an undo after its verdict. A crash or a hang at that time brings the
        failed version back, which would count as a recovery."""
        services = f"docker service ls -q --filter label=com.docker.stack.namespace={self.slot.name}"
        states = f"docker service inspect --format '{{{{json .UpdateStatus}}}}' $({services})"
        deadline = time.monotonic() + PATIENCE
        while '"updating"' in self.user.run(states).output and time.monotonic() < deadline:
            time.sleep(POLL)

    def _settle(self, expected: View, patience: int) -> View:
        """The view once it has all that is expected and no longer changes, or else the last one."""
        if self.project.phase != "up":
            return {}
        deadline, last, since = time.monotonic() + patience, None, 0.0
        while True:
            now, roles = time.monotonic(), self.project.files.services
            self.serving = [each for each in processes.find(self.slot) if each.role in roles and each.is_serving()]
            view = serving(observe(self.slot, self.project, self.serving, [], self.kinds))
            if view != last:
                last, since = view, now
            if now > deadline or (now - since >= LASTS and not any(lacks(0, expected, view, self.kinds))):
                return view
            time.sleep(POLL)

    def _to_mark(self) -> list[processes.Process]:
        """Only these are sure to get their markers on both sides."""
        return self.serving


def upgrade_lab(programs: dict[str, str]) -> Outcome:
    """Restarts the daemons with these programs as `skep cluster upgrade` would. They are the client's from then on."""
    status = json.loads(shell("$SKEP lab status --json", Path.cwd()).output)
    pids = {node["name"]: node["pid"] for node in status["nodes"]}
    version = shell("$SKEP --version", Path.cwd()).output.split()[1]
    is_compatible = tuple(map(int, version.split("."))) >= OLDEST_COMPATIBLE
    os.environ.update(programs)
    # The manager is the last of the nodes: it stops first, and starts last.
    for together in [[node] for node in NODES] if is_compatible else [NODES]:
        for node in reversed(together):
            with open(os.pidfd_open(pids[node])) as daemon:
                os.kill(pids[node], signal.SIGTERM)
                if not select.select([daemon], [], [], PATIENCE)[0]:
                    return Outcome(f"kill {pids[node]}", 1, errors=f"the daemon of {node} does not end")
        for node in together:
            if (outcome := shell(f"$SKEP lab start {node}", Path.cwd())).code:
                return outcome
    nodes = "docker node ls --format '{{.Status}} {{.EngineVersion}}' | sort -u"
    wanted = "Ready $($SKEP --version | cut -d ' ' -f 2)"
    return shell(f'until [ "$({nodes})" = "{wanted}" ]; do sleep 0.5; done', Path.cwd())
