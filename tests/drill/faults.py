"""What can happen to a node. Each fault lasts while its `with` block runs. A node's volumes have a disk of their own."""

import os
import random
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lab import NODES, run


def disk(node: str) -> tuple[str, str]:
    """Its file, and where it is mounted. The file is on the node's own disk, so a power cut stops the writes to both."""
    home = f"{os.environ['SKEP_LAB']}/{node}"
    return f"{home}/volumes.disk", f"{home}/root/volumes"


def mount(node: str) -> None:
    """Boots a node. Its loss of power has unmounted the disk."""
    run("mount -o loop {} {}".format(*disk(node)))
    shutil.rmtree(Path(disk(node)[1], "lost+found"), ignore_errors=True)
    run(f"skep lab start {node}")
    run(f"skep lab exec {node} -- mountpoint {disk(node)[1]}")


def add_disk(node: str) -> None:
    """Boots a node with an empty one."""
    Path(disk(node)[1]).mkdir(parents=True, exist_ok=True)
    run(f"mkfs.ext4 -Fqm0 -e remount-ro {disk(node)[0]} 8G")
    mount(node)


def add_disks() -> None:
    for node in NODES:
        run(f"skep lab power-off {node}")
        add_disk(node)


def remove_disks() -> None:
    for node in NODES:
        run(f"umount --lazy {disk(node)[1]}", check=False)
        Path(disk(node)[0]).unlink(missing_ok=True)


@contextmanager
def power(node: str) -> Iterator[None]:
    run(f"skep lab power-off {node}")
    yield
    mount(node)


@contextmanager
def daemon(node: str) -> Iterator[None]:
    run(f"skep lab kill {node}")
    yield
    run(f"skep lab start {node}")


@contextmanager
def dead_disk(node: str) -> Iterator[None]:
    """As after an I/O error, it is read-only until it has been checked."""
    file, folder = disk(node)
    device = run(f"findmnt -no SOURCE {folder}").strip().removeprefix("/dev/")
    Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text("1")
    yield
    run(f"skep lab power-off {node}")
    run(f"e2fsck -fy {file}", check=False)
    mount(node)


@contextmanager
def full_disk(node: str) -> Iterator[None]:
    """Something else than the application has filled it."""
    filler = Path(disk(node)[1], ".filler")
    if not filler.parent.is_mount():
        raise RuntimeError(f"{node} has no disk of its own")
    with filler.open("wb") as file:
        size, step = 0, 1 << 28
        while step >= 4096:
            try:
                os.posix_fallocate(file.fileno(), size, step)
                size += step
            except OSError:
                step //= 2
    yield
    filler.unlink()


@contextmanager
def one_way_cut(node: str) -> Iterator[None]:
    """It can send, but receives nothing from the other nodes."""
    rule = "chain in { type filter hook prerouting priority -300; iifname eth0 ip saddr & 0.0.0.255 != 0.0.0.1 drop; }"
    run(f"skep lab exec {node} -- nft -f -", f"table ip drill {{\n{rule}\n}}")
    yield
    run(f"skep lab exec {node} -- nft delete table ip drill", check=False)


@contextmanager
def flapping_cut(node: str) -> Iterator[None]:
    over = threading.Event()

    def flap() -> None:
        while not over.is_set():
            run(f"skep lab cut {node}")
            over.wait(random.uniform(3, 25))
            run(f"skep lab heal {node}")
            over.wait(random.uniform(2, 8))

    thread = threading.Thread(target=flap)
    thread.start()
    yield
    over.set()
    thread.join()


ALL = [power, daemon, dead_disk, full_disk, one_way_cut, flapping_cut]
# They leave a manager its vote, so two nodes may have them at once.
OF_DISKS = [dead_disk, full_disk]
