"""Power cuts at random moments of ordinary work. tests/scripts/power-cuts describes the options."""

import argparse
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from cuts import Cuts
from damage import damage_each_file
from lab import Fault, Lab


def cut_again_and_again(cuts: Cuts, seed: int, count: int) -> None:
    began = time.monotonic()
    for number in range(1, count + 1):
        done = cuts.cut(f"{seed} {number}")
        print(f"{time.monotonic() - began:4.0f} s, cut {number}: {done}")
    for node in cuts.lab.nodes:
        if losses := cuts.lab.reported_losses(node):
            raise Fault(f"doctor reports a loss: {losses}")
    changes = sum(subject.acknowledged for subject in cuts.subjects)
    print(", ".join(f"{subject.title} {subject.acknowledged}" for subject in cuts.subjects))
    print(f"{count} cuts in {time.monotonic() - began:.0f} s, and {changes} acknowledged changes, of which none is lost")


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/scripts/power-cuts")
    parser.add_argument("file_system", choices=["ext4", "xfs"])
    parser.add_argument("--cuts", type=int, default=200)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--daemons", default=os.environ["SKEP"])
    parser.add_argument("--damage", action="store_true")
    options = parser.parse_args()
    print(f"{options.file_system}, seed {options.seed}")
    lab = Lab(Path(tempfile.mkdtemp(prefix="skep-power-")), options.daemons)
    try:
        lab.up(options.file_system)
        if options.damage:
            return min(damage_each_file(Cuts(lab), options.seed), 1)
        cut_again_and_again(Cuts(lab), options.seed, options.cuts)
        return 0
    except Fault as fault:
        logs = tempfile.mkdtemp(prefix="skep-power-logs-")
        for node in lab.nodes:
            shutil.copy(node.home / "daemon.log", f"{logs}/{node.name}.log")
        print(f"FAULT: {fault}\nThe logs of the daemons are in {logs}.")
        return 1
    finally:
        if (lab.folder / "lab/lab.json").exists():
            lab.command("down")
        shutil.rmtree(lab.folder)


if __name__ == "__main__":
    sys.exit(main())
