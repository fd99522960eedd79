"""Runs on a host: plays the days of its standard input side by side, and prints the results. Both are JSON."""

import json
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from threading import Barrier

from days.player import Player
from days.project import Slot
from days.steps import UPGRADE, Day, shared_steps
from days.upgrade import UpgradePlayer, upgrade_lab
from days.user import Outcome, disturb_nodes
from days.verdict import OPTIONAL, Difference, View

Meet = Callable[[], Outcome]


def record(days: list[Day], is_release: bool) -> list[object]:
    """For each day its views, or why the judge has none."""

    def play(number: int, meet: Meet) -> object:
        try:
            if is_release:
                return list(UpgradePlayer(Slot(number), OPTIONAL).play(days[number], meet))
            return list(Player(Slot(number), False, OPTIONAL).record(days[number]))
        except RuntimeError as error:
            return str(error)

    return side_by_side(days, play, lambda step: Outcome() if step == UPGRADE else disturb_nodes(step))


def check(days: list[Day], answers: list[list[View]], kinds: list[str], upgrade_to: dict[str, str]) -> list[object]:
    """`upgrade_to` has SKEP and SKEP_SHIM, if the lab begins with an earlier release."""

    def play(number: int, meet: Meet) -> object:
        try:
            player = UpgradePlayer(Slot(number), set(kinds)) if upgrade_to else Player(Slot(number), True, set(kinds))
            return [asdict(each) for each in player.check(days[number], answers[number], meet)], player.transcript
        except Exception:
            # The other days of a long run still count.
            return [asdict(Difference(len(days[number]) - 1, "not-played", traceback.format_exc()))], []

    return side_by_side(days, play, lambda step: upgrade_lab(upgrade_to) if step == UPGRADE else disturb_nodes(step))


def side_by_side(days: list[Day], play: Callable[[int, Meet], object], take: Callable[[str], Outcome]) -> list[object]:
    """A step on the nodes hits all days. So it is taken once, when each has either come to it or ended."""
    steps = max(map(shared_steps, days), key=len)
    outcomes: list[Outcome] = []
    waiting: set[int] = set()

    def take_next() -> None:
        outcomes.append(take(steps[len(outcomes)]) if waiting else Outcome())
        waiting.clear()

    barrier = Barrier(len(days), take_next)

    def play_and_attend(number: int) -> object:
        def meet() -> Outcome:
            waiting.add(number)
            barrier.wait()
            return outcomes[-1]

        try:
            return play(number, meet)
        finally:
            while len(outcomes) < len(steps):
                barrier.wait()

    with ThreadPoolExecutor(len(days)) as pool:
        return list(pool.map(play_and_attend, range(len(days))))


given = json.load(sys.stdin)
json.dump(check(**given) if "answers" in given else record(**given), sys.stdout)
