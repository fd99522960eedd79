"""Plays one day: records it on Docker, or checks it on skep."""

import time
from collections.abc import Callable, Iterator, Set

from days import processes
from days.observe import mark, observe
from days.project import Project, Slot
from days.rows import events, of_failure, of_flags
from days.steps import NODE_STEPS, Day, after, kind_of
from days.user import Outcome, User
from days.verdict import OPTIONAL, REFUSED, Difference, View, compare

# Seconds in which an engine must arrive at the expected state.
PATIENCE = 45
# Seconds between two observations, each of which starts processes in every container.
POLL = 1.5
# Seconds for which that state must last, where the fault would be a later restart. Swarm's delay is five.
LASTS = {"stop": 12, "compose-stop": 12, "crash": 12, "sicken": 4, "reboot": 12}
# Steps whose output is compared.
PRINTING = {"backup", "compose-ps", "compose-logs", "compose-exec", "compose-cp", "compose-run"}


class Player:
    def __init__(self, slot: Slot, is_skep: bool, kinds: Set[str]) -> None:
        self.slot, self.user, self.kinds = slot, User(slot, is_skep), set(kinds)
        self.project = self.earlier = Project()
        self.running: list[processes.Process] = []
        self.transcript: list[str] = []

    def record(self, day: Day) -> Iterator[View]:
        for at, step in self._steps(day):
            outcome = Outcome() if step in NODE_STEPS else self.user.take(step, self.project)
            view = self._wait(step, self._is_complete)
            if outcome.code or not self._is_complete(view):
                raise RuntimeError(f"Docker fails the last step of {'; '.join(day[: at + 1])}\n{outcome}\n{view}")
            yield view | _result(step, outcome)

    def check(self, day: Day, answers: list[View], meet: Callable[[], Outcome]) -> Iterator[Difference]:
        """Yields the first differences of each kind. `meet` takes a step on the nodes, together with the other days."""
        for at, step in self._steps(day):
            before = self._state()
            outcome = meet() if step in NODE_STEPS else self.user.take(step, self.project)
            self.transcript.append(f"# {step}\n{outcome}".strip())
            while (advice := outcome.advice()) and (not outcome.code or self._state() == before):
                outcome = self.user.run(advice)
                self.transcript.append(str(outcome))
            if _is_refusal(step, outcome) and self._state() == before:
                yield Difference(at, REFUSED, str(outcome))
                # These have changed nothing on Docker either.
                if kind_of(step) in ("backup", "compose-run"):
                    continue
                return
            if outcome.code and (row := of_failure(step, self.project, outcome.errors)):
                yield Difference(at, row, str(outcome))
                return
            found = self._compare(at, step, answers[at], outcome)
            yield from found
            faults = {difference.verdict for difference in found if difference.is_fault()}
            if faults - OPTIONAL:
                self.transcript.append(str(self.user.run(f"$SKEP stack ps --no-trunc {self.slot.name}")))
                return
            if any(difference.ends_day() for difference in found):
                return
            self.kinds -= faults

    def _steps(self, day: Day) -> Iterator[tuple[int, str]]:
        """Advances the project before each step, and writes the markers after it."""
        for at, step in enumerate(day):
            project = after(self.project, step)
            assert project, "days have possible steps only"
            self.earlier, self.project = self.project, project
            yield at, step
            self.running = self._to_mark()
            for process in self.running:
                mark(process, at + 1)

    def _to_mark(self) -> list[processes.Process]:
        return processes.find(self.slot)

    def _compare(self, at: int, step: str, docker: View, outcome: Outcome) -> list[Difference]:
        result, flagged = _result(step, outcome), set(of_flags(outcome.command, self.project))

        def differences(view: View) -> list[Difference]:
            found = events(step, self.earlier, self.project, self.running, processes.find(self.slot))
            return list(compare(at, docker, view | result, self.kinds, flagged.union(found)))

        def is_settled(view: View) -> bool:
            return not any(each.is_fault() and each.verdict != "result" for each in differences(view))

        return differences(self._wait(step, is_settled))

    def _wait(self, step: str, is_expected: Callable[[View], bool]) -> View:
        """The view once it has been as expected for long enough, or else the last one."""
        deadline, since = time.monotonic() + PATIENCE, None
        while True:
            now = time.monotonic()
            view = observe(self.slot, self.project, processes.find(self.slot), self.running, self.kinds)
            since = (since or now) if is_expected(view) else None
            if (now - since >= LASTS.get(kind_of(step), 0)) if since else (now > deadline):
                return view
            time.sleep(POLL)

    def _is_complete(self, view: View) -> bool:
        """Whether all that should run on Docker does, and answers."""
        project = self.project
        count = len(project.files.services) - len(project.stopped) if project.phase in ("compose", "up") else 0
        has_all = sum(key.startswith("running ") for key in view) == count + bool(project.guest)
        return has_all and not any("not ready" in value or "nobody" in value for value in view.values())

    def _state(self) -> View:
        """What a refusal must leave as it is."""
        return observe(self.slot, self.earlier, processes.find(self.slot), self.running, set())


def _result(step: str, outcome: Outcome) -> View:
    output = outcome.output.split() if kind_of(step) in PRINTING else []
    return {"result command": " ".join(["fails" if outcome.code else "succeeds", *output])}


def _is_refusal(step: str, outcome: Outcome) -> bool:
    """A plan may refuse. So may the commands that create or remove containers, if they name a command of skep."""
    if outcome.command.startswith(("$SKEP apply", "$SKEP stack rollback")):
        return outcome.code == 1 and "nothing was changed" in outcome.errors.lower()
    may_refuse = kind_of(step) in ("backup", "compose-up", "compose-run", "compose-down")
    return may_refuse and outcome.code != 0 and "skep " in outcome.errors
