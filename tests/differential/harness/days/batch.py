"""Runs on a host: plays the days of its standard input side by side, and prints the results. Both are JSON."""

import json
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from threading import Barrier

from days.player import Player
from days.project import Slot
from days.steps import Day, node_step
from days.user import Outcome, disturb_nodes
from days.verdict import OPTIONAL, Difference, View


def record(days: list[Day]) -> list[object]:
    """For each day its views, or why Docker has none."""

    def play(number: int) -> object:
        try:
            return list(Player(Slot(number), False, OPTIONAL).record(days[number]))
        except RuntimeError as error:
            return str(error)

    with ThreadPoolExecutor(len(days)) as pool:
        return list(pool.map(play, range(len(days))))


def check(days: list[Day], docker: list[list[View]], kinds: list[str]) -> list[object]:
    """A drain or reboot hits all days. So it is taken once, when each has either come to it or ended."""
    outcomes: list[Outcome] = []
    waiting: set[int] = set()

    def disturb() -> None:
        if waiting:
            outcomes.append(disturb_nodes(node_step(days[min(waiting)])))

    barrier = Barrier(len(days), disturb)

    def play(number: int) -> object:
        def meet() -> Outcome:
            waiting.add(number)
            barrier.wait()
            return outcomes[0]

        try:
            player = Player(Slot(number), True, set(kinds))
            return [asdict(each) for each in player.check(days[number], docker[number], meet)], player.transcript
        except Exception:
            # The other days of a long run still count.
            return [asdict(Difference(len(days[number]) - 1, "not-played", traceback.format_exc()))], []
        finally:
            if number not in waiting:
                barrier.wait()

    with ThreadPoolExecutor(len(days)) as pool:
        return list(pool.map(play, range(len(days))))


given = json.load(sys.stdin)
json.dump(check(**given) if "docker" in given else record(**given), sys.stdout)
