"""Reads the options, runs the days, and reports. See tests/scripts/days."""

import argparse
import doctest
import os
import signal
import sys
from collections import Counter
from pathlib import Path
from textwrap import indent

import hosts
import judge
from days import generate, runner, serving, shorten, steps, verdict
from days.runner import Report, Runner
from days.steps import KINDS, UPGRADE_KINDS, Day
from days.verdict import OPTIONAL
from family import HOME

MANUAL = "docs/reference/compose.md"


def main() -> int:
    given = options()
    # Where --only names no step, or no observation, it does not limit those.
    drawn, observed = ((every & given.only or every) - given.without for every in (set(given.table), OPTIONAL))
    numbers = (seed for each in given.seeds for seed in each)
    names = {generate.generate(seed, given.steps, drawn, given.table): f"seed {seed}" for seed in numbers}
    names |= {each: f"day {number}" for number, each in enumerate(given.day, 1)}
    if given.print:
        print("\n".join(f"{name}: {'; '.join(each)}" for each, name in names.items()))
        return 0
    if faults := judge.faults_of_table((HOME / "../.." / MANUAL).read_text(), verdict.ROWS | verdict.OTHER_ROWS):
        sys.exit(f"{MANUAL}: {', '.join(faults)}")
    if any(doctest.testmod(module).failed for module in (generate, runner, serving, shorten, steps, verdict)):
        sys.exit("the harness fails its examples")

    labs, reports = Runner(given.answers, given.together, given.release), []
    for report in labs.run(list(names), observed):
        show(names[report.day], report, given.verbose)
        reports.append(report)
    failed = [report for report in reports if report.faults()]
    counts = Counter(name for report in reports for name in {each.verdict for each in report.differences})
    print(f"\n{len(reports)} days, {len(failed)} with faults")
    print("".join(f"{count:5} {name}\n" for name, count in counts.most_common()), end="", flush=True)
    if not given.no_shorten:
        show_shortest(failed, labs)
    return 1 if failed else 0


def options() -> argparse.Namespace:
    listing = f"Steps: {', '.join(KINDS)}. Observations: {', '.join(sorted(OPTIONAL))}."
    listing += f" Steps with --from: {', '.join(UPGRADE_KINDS)}."
    parser = argparse.ArgumentParser(prog="tests/scripts/days", epilog=listing)
    add = parser.add_argument
    add("seeds", nargs="*", type=seeds, metavar="SEED[-SEED]")
    add("--day", action="append", type=day, default=[], help="steps with semicolons between them; may be repeated")
    add("--from", dest="commit", help="this earlier release judges, in place of Docker")
    add("--steps", type=count, default=10, metavar="N", help="after the first start (default 10)")
    add("--only", type=kinds, default=set(), metavar="KIND,...", help="only these steps, or observations, or both")
    add("--without", type=kinds, default=set(), metavar="KIND,...", help="not these steps and observations")
    add("--together", type=count, default=12, metavar="N", help="days side by side in one lab (default 12)")
    add("--answers", type=Path, required=True, metavar="DIR", help="keeps the judge's answers (default: the cache)")
    add("--no-shorten", action="store_true", help="does not shorten the days that fail")
    add("--verbose", action="store_true", help="prints the commands on skep, and their output")
    add("--print", action="store_true", help="only prints the days")
    given = parser.parse_args()
    if not given.seeds and not given.day:
        parser.error("name seeds or a day")
    given.table = UPGRADE_KINDS if given.commit else KINDS
    if foreign := [step for each in given.day for step in each if not steps.is_among(given.table, step)]:
        parser.error(f"'{foreign[0]}' is no step {'with' if given.commit else 'without'} --from")
    # tests/scripts/days has found or built it.
    given.release = Path(os.environ["SKEP_RELEASE"]) if given.commit and not given.print else None
    return given


def seeds(text: str) -> range:
    first, _, last = text.partition("-")
    if found := range(int(first), int(last or first) + 1):
        return found
    raise ValueError(text)


def count(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def day(text: str) -> Day:
    found = tuple(" ".join(step.split()) for step in text.split(";"))
    for number, step in enumerate(found, 1):
        if len(steps.possible(found[:number])) < number:
            raise argparse.ArgumentTypeError(f"step {number}, '{step}', is unknown or impossible there")
    return found


def kinds(text: str) -> set[str]:
    found = set(text.split(","))
    if unknown := found - KINDS.keys() - UPGRADE_KINDS.keys() - OPTIONAL:
        raise argparse.ArgumentTypeError(f"--help lists the kinds, which do not include {', '.join(sorted(unknown))}")
    return found


def show(name: str, report: Report, is_verbose: bool) -> None:
    shown = [each for each in report.differences if each.verdict not in verdict.ROWS]
    print(f"{name}: {'; '.join(report.day) if shown else 'right'}")
    for each in shown:
        print(indent(f"step {each.step + 1} ({report.day[each.step]}), {each.verdict}: {each.text}", "  "))
    if is_verbose:
        print(indent("\n".join(report.transcript), "    | "))
    sys.stdout.flush()


def show_shortest(failed: list[Report], labs: Runner) -> None:
    """Shortens one day for each verdict and kind of step: the one that fails first."""
    cases: dict[tuple[str, str], Day] = {}
    for report, fault in sorted(((each, fault) for each in failed for fault in each.faults()), key=lambda x: x[1].step):
        cases.setdefault((fault.verdict, steps.kind_of(report.day[fault.step])), report.day[: fault.step + 1])
    command = f"tests/scripts/days --from {labs.release.name}" if labs.release else "tests/scripts/days"
    for (name, kind), case in cases.items():

        def failing(days: list[Day]) -> set[Day]:
            reports = labs.run([each for each in days if steps.kind_of(each[-1]) == kind], OPTIONAL & {name})
            return {each.day for each in reports if any(fault.verdict == name for fault in each.faults())}

        print(f"{name}: {command} --day '{'; '.join(shorten.shorten(case, failing))}'", flush=True)


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
try:
    sys.exit(main())
except hosts.HostFailed as error:
    sys.exit(str(error))
