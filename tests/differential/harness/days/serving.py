"""Compares what serves after an upgrade with what serves without it. Pure."""

from collections.abc import Iterator, Set

from days.verdict import Difference, View

# The verdict for each kind of observation that lacks something.
VERDICTS = {"running": "not-serving", "data": "lost-marker", "names": "names", "ports": "ports"}


def serving(view: View) -> View:
    """What an upgrade must keep of a view. Releases undo differently, so it has neither versions nor new names.

    >>> serving({"running new-db": "1 of version 2", "data new-db one rows": "ro 1-db version=2", "own-files db": "1"})
    {'running db': 'serves', 'data db one': '1-db'}
    >>> serving({"running db": "not ready", "names db": "db", "running app": "1", "names app": "nobody new-app"})
    {'running app': 'serves', 'names app': 'app'}
    """
    kept: View = {}
    for key, value in view.items():
        kind, subject, *rest = key.split()
        role = subject.removeprefix("new-")
        if kind == "writers":
            kept[key] = value
        elif kind not in VERDICTS or view[f"running {subject}"].startswith("not ready"):
            continue
        elif kind == "running":
            kept[f"running {role}"] = "serves"
        else:
            # A file with content is the client's, and belongs to a version.
            words = {word.removeprefix("new-") for word in value.split() if "=" not in word} - {"nobody", "ro"}
            if words:
                kept[" ".join([kind, role, *rest[:1]])] = " ".join(sorted(words))
    return kept


def lacks(step: int, without: View, upgraded: View, kinds: Set[str]) -> Iterator[Difference]:
    """More than the judge has is no difference, except a second writer. `kinds` are the optional observations.

    >>> verdicts = lambda *views: [each.verdict for each in lacks(0, *views, {"names"})]
    >>> db = {"running db": "serves", "data db one": "1-db rw", "names db": "db", "ports db": "db"}
    >>> verdicts({}, db), verdicts(db, db | {"data db one": "1-db 2-app rw"}), verdicts(db, {})
    ([], [], ['not-serving'])
    >>> verdicts(db, {"running db": "serves", "data db one": "rw", "writers rows": "two of db"})
    ['lost-marker', 'names', 'two-writers']
    """
    # A service that is down would show in all other observations too.
    down = {key for key in without.keys() - upgraded.keys() if key.startswith("running ")}
    for key in sorted(down or without.keys() | upgraded.keys()):
        kind, theirs, ours = key.split()[0], without.get(key, ""), upgraded.get(key, "")
        text = f"{key}\n  without the upgrade: {theirs or 'nothing'}\n  with it:             {ours or 'nothing'}"
        if kind == "writers":
            if not theirs:
                yield Difference(step, "two-writers", text)
        elif kind in {"running", "data", *kinds} and set(theirs.split()) - set(ours.split()):
            yield Difference(step, VERDICTS[kind], text)
