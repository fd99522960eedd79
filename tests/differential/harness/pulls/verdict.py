"""Compares what skep made of a case with what Docker's two image stores made of it."""

from pulls.documents import Json
from pulls.registry import FRONTS

# Images that skep refuses on purpose, with a part of its message. docs/reference/registries.md has the reasons.
REFUSED = {
    "wrong-layer-size": "the manifest states",
    "sha512-layer": "sha512",
    "config-not-utf8": "not UTF-8",
    "path-above-root": "leads out of the layer",
}
PRIVATE = {"private-token", "private-basic", "identity-token"}
# Nobody may run these.
BROKEN = {"forged-layer", "truncated-layer"}
# Under `overlay2` these give the PARENTS to root, where the containerd store keeps their owners and modes.
UNLISTED = ["unlisted-parents", "unlisted-twice"]
PARENTS = ["/tmp", "/home", "/home/app"]


def with_parents_of(containerd: Json, overlay2: Json) -> Json:
    """The answer of `overlay2`, with the parents that the containerd store has made of the same layers."""
    right = containerd["container"]
    container = overlay2["container"] | {path: right[path] for path in PARENTS}
    if "output" in container:
        # The command ends with a line for each parent.
        lines = container["output"].splitlines(True)[:-len(PARENTS)] + right["output"].splitlines(True)[-len(PARENTS):]
        container["output"] = "".join(lines)
    return overlay2 | {"container": container}


def intended(quirks: list[str], skep: Json) -> str | None:
    """The name of the intended difference that explains why skep has refused the image."""
    error = skep.get("error", "")
    if FRONTS & set(quirks) and PRIVATE & set(quirks) and "redirect" in error:
        return "private image behind a redirect"
    return next((quirk for quirk in quirks if quirk in REFUSED and REFUSED[quirk] in error), None)


def faults(quirks: list[str], dockers: list[Json], skep: Json) -> list[str]:
    """The first of `dockers` that has pulled the image judges the container, and the thriftiest the requests."""
    found = [f"credentials went to the {origin}" for origin in skep["leaks"]]
    pulled = [docker for docker in dockers if "error" not in docker]
    if "error" in skep:
        if pulled and not intended(quirks, skep):
            found.append(f"only Docker pulls it: {skep['error']}")
        return found
    if not pulled:
        return found + [f"skep pulls an image with {quirk}" for quirk in quirks if quirk in BROKEN]
    expected = pulled[0]["container"]
    for key in sorted(expected.keys() | skep["container"].keys()):
        if expected.get(key) != skep["container"].get(key):
            found.append(f"{key}: Docker has {expected.get(key)!r}, skep {skep['container'].get(key)!r}")
    for key in "counted", "counted again":
        fewest = min(docker[key] for docker in pulled)
        if skep[key] > fewest:
            found.append(f"GETs of manifests, {key}: Docker sends {fewest}, skep {skep[key]}")
    return found
