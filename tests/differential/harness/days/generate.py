"""Draws the day of a seed. Pure."""

from collections.abc import Set
from random import Random

from days.project import Project
from days.steps import EDITS, KINDS, Day, after


def generate(seed: int, length: int, kinds: Set[str]) -> Day:
    """A first file, its start, and `length` steps of these kinds. `up` is always among them.

    >>> from days.steps import kind_of, possible
    >>> days = [generate(seed, 10, KINDS.keys()) for seed in range(100)]
    >>> KINDS.keys() - {kind_of(step) for day in days for step in day}
    set()
    >>> possible(days[1]) == days[1] == generate(1, 10, KINDS.keys())
    True
    """
    random, project, day = Random(seed), Project(), []

    def draw(among: Set[str]) -> None:
        nonlocal project
        names = sorted(among)
        while True:
            [kind] = random.choices(names, [KINDS[name][0] for name in names])
            step = " ".join([kind, *map(random.choice, KINDS[kind][1])])
            if changed := after(project, step):
                project = changed
                day.append(step)
                return

    for _ in range(random.randint(2, 3)):
        draw({"add"})
    for _ in range(3):
        draw((kinds & EDITS.keys()) - {"remove", "unmount", "rename"} | {"upgrade"})
    draw(kinds & {"begin-with-compose"} | {"up"})
    for _ in range(length):
        # A project that is down shows little, so it soon comes up again.
        if project.phase == "down" and random.random() < 0.7:
            draw((kinds & {"prune-volumes", "prune-images"}) - set(day[-2:]) | {"up"})
        else:
            draw(kinds | {"up"})
    return tuple(day)
