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
# A function, a struct, an enum or a type alias, up to its name.
DECLARATION = re.compile(r"\b(fn|struct|enum|type) \w+")
# After a name or generics, a parenthesis opens parameters or the fields of a variant.
TUPLE_START = re.compile(r"(?<![\w>])\(")
INNERMOST_GENERICS = re.compile(r"<[^<>]*>")
TEST_ITEM = re.compile(r"#\[cfg\(test\)\]")
TEST_MODULE = re.compile(r"#\[cfg\(test\)\]\s*(?:pub\S* )?mod (\w+);")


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


def item_end(code: str, start: int, *, has_body: bool) -> int:
    """The position after the item that continues at `start`, or of its opening brace if the body is left out.

    >>> item_end("fn f(a: [u8; 4]) { g(); }", 0, has_body=False)
    17
    >>> item_end("struct A { b: u8 } struct C;", 0, has_body=True)
    18
    """
    end = start
    while code[end] not in "{;)]}":
        end = group(code, end + 1)[1] if code[end] in "([" else end + 1
    return group(code, end + 1)[1] if has_body and code[end] == "{" else end


def tuple_length(top: str) -> int:
    """Counts the types at the top level of a tuple.

    >>> tuple_length("Result<A, Map<B, C>>, fn_ -> D,")
    2
    """
    top = top.replace("->", "")
    while INNERMOST_GENERICS.search(top):
        top = INNERMOST_GENERICS.sub("", top)
    return sum(1 for part in top.split(",") if part.strip())


def long_tuples(code: str) -> Iterator[int]:
    """Yields the positions of tuples of three or more types in signatures, fields and type aliases.

    >>> list(long_tuples("fn f<T>(a: A, b: B, (c, d, e): (C, D, E)) -> Vec<(A, B, C)> { (a, b, c) }"))
    [31, 49]
    >>> list(long_tuples("struct S { a: Option<(A, B, C)> } enum E { V(A, B, C) } type T = (A, B, C);"))
    [21, 65]
    >>> list(long_tuples("fn f(g: impl Fn(A, B, C)) -> (Map<A, B>, C);"))
    []
    >>> list(long_tuples("#[cfg(test)] mod tests { fn f() -> (A, B, C) {} }"))
    []
    """
    tests = [range(found.end(), item_end(code, found.end(), has_body=True)) for found in TEST_ITEM.finditer(code)]
    for declaration in DECLARATION.finditer(code):
        if any(declaration.start() in test for test in tests):
            continue
        end = item_end(code, declaration.end(), has_body=declaration[1] != "fn")
        for found in TUPLE_START.finditer(code, declaration.end(), end):
            top, after = group(code, found.end())
            is_pattern = code[after:end].lstrip(")").startswith(":")
            if tuple_length(top) >= 3 and not is_pattern:
                yield found.start()


def test_modules(path: Path, code: str) -> Iterator[Path]:
    """Yields the modules that the file declares only for tests, as paths without a suffix.

    >>> [str(module) for module in test_modules(Path("src/store.rs"), "#[cfg(test)] pub mod fake; mod table;")]
    ['src/store/fake']
    """
    folder = path.parent if path.stem in ("lib", "main", "mod") else path.with_suffix("")
    for found in TEST_MODULE.finditer(code):
        yield folder / found[1]


def is_test(path: Path, modules: set[Path]) -> bool:
    """`modules` are those that are declared only for tests.

    >>> [is_test(Path(path), {Path("a/fake")}) for path in ("a/tests/b.rs", "a/b_tests.rs", "a/fake/b.rs", "a/b.rs")]
    [True, True, True, False]
    """
    module = path.with_suffix("")
    return "tests" in module.parts or module.name.endswith("_tests") or not modules.isdisjoint([module, *path.parents])


def sources() -> Iterator[Path]:
    for top in sorted(Path().iterdir()):
        if top not in SKIPPED:
            yield from (path for path in sorted(top.rglob("*.rs")) if SKIPPED.isdisjoint(path.parents))


def main() -> int:
    status = 0
    codes = {path: without_text(path.read_text()) for path in sources()}
    modules = {module for path, code in codes.items() for module in test_modules(path, code)}
    for path, code in codes.items():
        found = list(faults(code))
        if not is_test(path, modules):
            found += [(position, "use a struct with named fields") for position in long_tuples(code)]
        for position, advice in found:
            line = code.count("\n", 0, position) + 1
            print(f"{path}:{line}: {advice}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
