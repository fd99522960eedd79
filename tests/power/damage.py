"""Damages each file of the manager's root in turn, also those that no power cut can damage, and starts its daemon."""

import random
from collections.abc import Callable, Iterator
from pathlib import Path

from cuts import Cuts, check
from lab import Fault, eventually, run
from node_subjects import Containers

DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda content: b"",
    "truncated": lambda content: content[: len(content) // 2],
    "zeros": lambda content: bytes(len(content)),
}
# The files of images, containers and volumes are not records of skep.
CONTENT = {"fs", "upper", "_data", "blobs"}


def records(root: Path) -> Iterator[Path]:
    """One file of each kind: those that differ only in the ids in their paths count as one."""
    kinds = set()
    for path in sorted(root.rglob("*")):
        parts = path.relative_to(root).parts
        kind = tuple(Path(part).suffix if len(part) > 24 else part for part in parts)
        if path.is_file() and path.stat().st_size and CONTENT.isdisjoint(parts) and kind not in kinds:
            kinds.add(kind)
            yield path


def damage_each_file(cuts: Cuts, seed: int) -> int:
    """Returns the number of faults. The daemon must start, and either lack nothing, or say what is wrong."""
    lab = cuts.lab
    node = lab.manager
    draw = random.Random(seed)
    for subject in cuts.subjects:
        # A container's first step only creates it.
        for slot in subject.slots * (3 if isinstance(subject, Containers) else 1):
            subject.step(slot, draw)
    check(list(cuts.subjects))
    run("sync", "--file-system", node.home)
    lab.command("power-off", node.name)
    intact = lab.folder / "intact"
    run("cp", "-a", node.root, intact)
    faults = 0
    for record in records(intact):
        name = record.relative_to(intact)
        for title, damage in DAMAGES.items():
            run("rm", "-r", node.root)
            run("cp", "-a", intact, node.root)
            (node.root / name).write_bytes(damage(record.read_bytes()))
            try:
                lab.boot([node])
                print(f"{name}, {title}: {outcome(cuts)}")
            except Fault as fault:
                faults += 1
                print(f"{name}, {title}: FAULT: {fault}")
            lab.command("power-off", node.name)
    return faults


def outcome(cuts: Cuts) -> str:
    node = cuts.lab.manager
    swarm = node.get("/info")["Swarm"]
    if swarm["LocalNodeState"] == "error":
        return f"it stays out of its cluster: {swarm['Error']}"
    try:
        for subject, acknowledging in cuts.subjects.items():
            if acknowledging is node:
                eventually(subject.check, timeout=15)
    except Fault:
        if cuts.lab.reported_losses(node):
            return "doctor reports the loss"
        if error := node.get("/info")["Swarm"]["Error"]:
            return f"it has no leader: {error}"
        raise
    return "nothing is lost"
