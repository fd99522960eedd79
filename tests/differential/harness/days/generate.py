"""Draws the day of a seed. Pure."""

from collections.abc import Set
from random import Random

from days.project import Project
from days.steps import ALL_EDITS, KINDS, SHARED_STEPS, UPGRADE, Day, Kinds, after


def generate(seed: int, length: int, kinds: Set[str], table: Kinds = KINDS) -> Day:
    """A first file, its start, and `length` steps of these kinds. `up` is always among them.

    If the table has the upgrade of skep, that follows the first quarter of the steps, and precedes any reboot.

    >>> from days.steps import UPGRADE_KINDS, kind_of, possible, shared_steps
    >>> days = [generate(seed, 10, KINDS.keys()) for seed in range(100)]
    >>> KINDS.keys() - {kind_of(step) for day in days for step in day}
    set()
    >>> possible(days[1]) == days[1] == generate(1, 10, KINDS.keys())
    True
    >>> days = [generate(seed, 10, UPGRADE_KINDS.keys(), UPGRADE_KINDS) for seed in range(100)]
    >>> UPGRADE_KINDS.keys() - {kind_of(step) for day in days for step in day}
    set()
    >>> sorted({shared_steps(day) for day in days})
    [('upgrade-skep',), ('upgrade-skep', 'power-cut'), ('upgrade-skep', 'reboot')]
    """
    random, project, day = Random(seed), Project(), []

    def draw(among: Set[str]) -> None:
        nonlocal project
        names = sorted(among)
        while True:
            [kind] = random.choices(names, [table[name][0] for name in names])
            step = " ".join([kind, *map(random.choice, table[kind][1])])
            if changed := after(project, step):
                project = changed
                day.append(step)
                return

    for _ in range(random.randint(2, 3)):
        draw({"add"})
    for _ in range(3):
        draw((kinds & ALL_EDITS) - {"remove", "unmount", "rename"} | {"upgrade"})
    draw(kinds & {"begin-with-compose"} | {"up"})
    for at in range(length):
        if UPGRADE in table and at == length // 4:
            draw({UPGRADE})
        # A project that is down shows little, so it soon comes up again.
        if project.phase == "down" and random.random() < 0.7:
            draw((kinds & {"prune-volumes", "prune-images"}) - set(day[-2:]) | {"up"})
        elif UPGRADE in table and not project.is_upgraded:
            draw(kinds - SHARED_STEPS | {"up"})
        else:
            draw(kinds | {"up"})
    return tuple(day)
