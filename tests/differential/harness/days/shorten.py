"""Shortens a day that fails. Pure."""

from collections.abc import Callable

from days.steps import Day, possible


def shorten(day: Day, failing: Callable[[list[Day]], set[Day]]) -> Day:
    """A day that fails, but no longer without any one of its steps. `failing` tries many days side by side.

    >>> day = ("add db no rows", "add app no rows", "up", "upgrade db", "rename app", "checkout", "crash db")
    >>> shorten(day, lambda days: {day for day in days if "crash db" in day})
    ('add db no rows', 'up', 'crash db')
    """

    def without(omitted: list[int]) -> Day:
        return possible(tuple(step for at, step in enumerate(day) if at not in omitted))

    while True:
        shorter = [without([at]) for at in range(len(day))]
        failed = failing([each for each in shorter if each])
        if not failed:
            return day
        # Steps that can go one by one can mostly go together, which saves a round for each.
        spare = [at for at, each in enumerate(shorter) if each in failed]
        combined = {without(spare[first:]) for first in range(len(spare))}
        day = min(sorted(failed | failing(sorted(combined - failed - {()}))), key=len)
