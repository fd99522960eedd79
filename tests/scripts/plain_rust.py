"""Finds compressed idioms in the Rust sources below the current folder. CONTRIBUTING.md has the rules."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

# Samples of other projects, and build output.
SKIPPED = {Path("target"), Path("tests/dockerfiles")}
# Comments, strings and characters, which may contain anything.
TEXT = re.compile(r"""//[^\n]*|\bb?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)
INNERMOST_GROUP = re.compile(r"[(\[{][^()\[\]{}]*[)\]}]")
# A statement that begins by binding or assigning a tuple, up to the parenthesis of its value.
TUPLE_STATEMENT = re.compile(r"^ *(?:let )?\([^=;{}]*,[^=;{}]*\)(?:: [^=;]*)? =\s*\(", re.MULTILINE)
EXTEND = re.compile(r"\.extend\(")
PATTERNS = {
    re.compile(r"\b(?:Vec|VecDeque|(?:BTree|Hash)(?:Set|Map))(?:::<[^(]*>)?::from_iter\("): "use collect()",
    re.compile(r"\.filter\(\|_\|"): "use `if` for a condition that ignores the value",
}


def without_text(source: str) -> str:
    """Keeps the line breaks.

    >>> without_text('f("(", x) // )')
    'f(_, x) _'
    """
    return TEXT.sub(lambda found: "_" + "\n" * found[0].count("\n"), source)


def group(code: str, start: int) -> tuple[str, int]:
    """The top level of the parentheses that open before `start`, and the position after them.

    >>> group("f(a, g(b, c));", 2)
    ('a, g_', 13)
    """
    end = start
    depth = 1
    while depth > 0:
        depth += (code[end] in "([{") - (code[end] in ")]}")
        end += 1
    top = code[start : end - 1]
    while INNERMOST_GROUP.search(top):
        top = INNERMOST_GROUP.sub("_", top)
    return top, end


def faults(code: str) -> Iterator[tuple[int, str]]:
    """Yields positions with advice.

    >>> [advice for _, advice in faults("let (a, b) = (f(x), y);")]
    ['write one statement for each value']
    >>> list(faults("let (a, b) = (f(x, y)).split();"))
    []
    >>> [advice for _, advice in faults("all.extend(is_late.then(|| text));")]
    ['use `if` and push']
    """
    for pattern, advice in PATTERNS.items():
        for found in pattern.finditer(code):
            yield found.start(), advice
    for found in TUPLE_STATEMENT.finditer(code):
        values, end = group(code, found.end())
        if "," in values and code[end] == ";":
            yield found.start(), "write one statement for each value"
    for found in EXTEND.finditer(code):
        argument, _ = group(code, found.end())
        if re.search(r"\.then(?:_some)?_,?\s*$", argument):
            yield found.start(), "use `if` and push"


def sources() -> Iterator[Path]:
    for top in sorted(Path().iterdir()):
        if top not in SKIPPED:
            yield from (path for path in sorted(top.rglob("*.rs")) if SKIPPED.isdisjoint(path.parents))


def main() -> int:
    status = 0
    for path in sources():
        code = without_text(path.read_text())
        for position, advice in faults(code):
            line = code.count("\n", 0, position) + 1
            print(f"{path}:{line}: {advice}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
