"""Pulls generated images from a registry with quirks, by Docker and by skep, and compares the results."""

import argparse
import hashlib
import json
import sys
from collections import Counter
from pathlib import Path

import hosts

from pulls import cluster, quirks, verdict
from pulls.documents import Json

# Docker's image stores with the options of their hosts. containerd's is the default from Docker 29 on.
STORES = {"containerd": ["no-images", "containerd"], "overlay2": ["no-images"]}
# Cases for one start of an engine.
BATCH = 250


def cases_of(words: list[str]) -> list[str]:
    """Each case is the network of its hosts, and its quirks."""
    numbered: dict[int, list[str]] = {}
    first_seed = 1000
    for word in words:
        if word == "each":
            numbered |= {number: quirks.alone(name) for number, name in enumerate(quirks.ALL)}
        elif word[0].isdigit():
            first, _, last = word.partition("-")
            numbered |= {first_seed + seed: quirks.of_seed(seed) for seed in range(int(first), int(last or first) + 1)}
        elif unknown := set(word.split(",")) - set(quirks.ALL):
            sys.exit(f"no such quirk: {', '.join(unknown)}")
        else:
            numbered[len(quirks.ALL) + words.index(word)] = word.split(",")
    if max(numbered) >= 250 * 256:
        sys.exit("seeds end at 60000")
    return [" ".join([f"127.{1 + number // 256}.{number % 256}", *names]) for number, names in numbered.items()]


def play(engine: str, options: list[str], cases: list[str]) -> list[Json]:
    seen: list[Json] = json.loads(hosts.run(engine, options, ["pulls.observe"], json.dumps(cases)))
    return seen


def ask_docker(store: str, cases: list[str], answers: Path) -> list[Json]:
    """Docker's answers are kept for as long as the registry and the observer stay the same."""
    sources = ["layers.py", "documents.py", "registry.py", "server.py", "observe.py"]
    version = hashlib.sha256(b"".join((Path(__file__).parent / name).read_bytes() for name in sources)).hexdigest()
    file = answers / f"{store}-{version[:16]}.json"
    known: dict[str, Json] = json.loads(file.read_text()) if file.exists() else {}
    if new := [case for case in cases if case not in known]:
        known |= zip(new, play("docker", STORES[store], new))
        answers.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(known))
    return [known[case] for case in cases]


def ask_for_parents(answers: Path) -> dict[frozenset[str], Json]:
    """The containerd store's answers by the quirks that decide on parents, for cases that only `overlay2` pulls."""
    kinds = [[quirk, *more] for quirk in verdict.UNLISTED for more in ([], ["repeated-layer"])]
    cases = [" ".join([f"127.255.{number}", "run", *kind]) for number, kind in enumerate(kinds)]
    return dict(zip(map(frozenset, kinds), ask_docker("containerd", cases, answers)))


def judge(case: str, dockers: list[Json], skep: Json, is_verbose: bool) -> str:
    """Prints what is wrong, and returns the kind of result."""
    names = case.split()[1:]
    found = verdict.faults(names, dockers, skep)
    if found or is_verbose:
        print(",".join(names) or "(no quirk)", *found, sep="\n    ", flush=True)
    if is_verbose:
        for engine, seen in zip([*STORES, "skep"], [*dockers, skep]):
            print(f"    {engine}: {seen.get('error') or str(seen['counted']) + ' counted'}")
    if found:
        return "WRONG"
    if all("error" in docker for docker in dockers):
        return "refused by both" if "error" in skep else "pulled only by skep"
    return f"intended: {verdict.intended(names, skep)}" if "error" in skep else "pulled alike"


def count_in_cluster() -> int:
    """Prints the requests of each step, and returns the exit code."""
    results: dict[str, list[int]] = json.loads(hosts.run("skep-cluster", ["no-images"], ["pulls.cluster"]))
    is_wrong = False
    for step, counts in results.items():
        print(step)
        for column, count, limit in zip(cluster.COLUMNS, counts, cluster.LIMITS[step]):
            print(f"{count:5} {column}" + (f": WRONG, at most {limit}" if count > limit else ""))
            is_wrong |= count > limit
    return int(is_wrong)


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/scripts/pulls", epilog="quirks: " + " ".join(quirks.ALL))
    parser.add_argument("cases", nargs="*", help="a seed, FIRST-LAST, `each` for each quirk alone, or QUIRK,QUIRK")
    parser.add_argument("--answers", type=Path, required=True, help="the folder that keeps Docker's answers")
    parser.add_argument("--docker", action="store_true", help="only get Docker's answers")
    parser.add_argument("--cluster", action="store_true", help="count the requests of applies on three nodes instead")
    parser.add_argument("--verbose", action="store_true", help="show the result of each engine")
    arguments = parser.parse_args()
    if arguments.cluster:
        sys.exit(count_in_cluster())
    cases = cases_of(arguments.cases or ["each"])
    parents = ask_for_parents(arguments.answers)
    results: Counter[str] = Counter()
    for start in range(0, len(cases), BATCH):
        batch = cases[start:start + BATCH]
        by_store = [ask_docker(store, batch, arguments.answers) for store in STORES]
        if arguments.docker:
            continue
        for case, skep, containerd, overlay2 in zip(batch, play("skep", ["no-images"], batch), *by_store):
            kind = frozenset(case.split()) & {*verdict.UNLISTED, "repeated-layer"}
            if kind in parents and "error" not in overlay2:
                overlay2 = verdict.with_parents_of(parents[kind], overlay2)
            results[judge(case, [containerd, overlay2], skep, arguments.verbose)] += 1
    for result, count in results.most_common():
        print(f"{count:5} {result}")
    sys.exit(1 if results["WRONG"] else 0)


main()
