"""What a client knows about the objects that it has changed."""

import itertools
import random
from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterator
from contextlib import contextmanager

from lab import Fault


class Subject(ABC):
    """One kind of object in a few slots, which one client changes. A missing object has the state `None`.

    Once a change is acknowledged, only its result is right. A request without an answer may have taken effect or not,
    so its results stay possible until the slot's next acknowledged change.
    """

    # In how many of the cuts it works. A cut waits for the requests in progress, so slow subjects take part in fewer.
    share = 1.0

    def __init__(self, title: str, slots: list[str]) -> None:
        self.title = title
        self.slots = slots
        self.latest: dict[str, Hashable] = dict.fromkeys(slots)
        self.possible: dict[str, set[Hashable]] = {slot: {None} for slot in slots}
        self.versions = map(str, itertools.count(1))
        self.acknowledged = 0

    @abstractmethod
    def step(self, slot: str, draw: random.Random) -> None:
        """Makes one change, inside `change`."""

    @abstractmethod
    def observe(self) -> dict[str, Hashable]:
        """The states of the objects that exist. Raises a `Fault` for one that does not work."""

    @contextmanager
    def change(self, slot: str, result: Hashable, *on_the_way: Hashable) -> Iterator[None]:
        self.possible[slot] |= {result, *on_the_way}
        yield
        self.possible[slot] = {result}
        self.latest[slot] = result
        self.acknowledged += 1

    def check(self) -> None:
        found = self.observe()
        for slot in self.slots:
            if found.get(slot) not in self.possible[slot]:
                expected = " or ".join(sorted(map(str, self.possible[slot])))
                raise Fault(f"{self.title}: {slot} is {found.get(slot)}, but must be {expected}")
        self.latest = {slot: found.get(slot) for slot in self.slots}
