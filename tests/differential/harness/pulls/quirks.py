"""The switches of the test registry, and the cases that seeds stand for."""

import random
from dataclasses import dataclass


@dataclass(frozen=True)
class Group:
    """A case has at most one quirk of a group."""

    chance: float
    quirks: list[str]


def group(chance: float, names: str) -> Group:
    return Group(chance, names.split())


GROUPS = [
    # Logins and challenges (registry.py).
    group(0.7, "token private-token private-basic identity-token"),
    group(0.2, "open-root root-not-found root-with-sample-scope"),
    group(0.3, "unquoted-challenge challenge-without-service negotiate-first basic-first escaped-challenge "
               "lower-case-challenge own-scope realm-with-query"),
    group(0.3, "access-token-key capital-token-key token-redirect token-expires token-server-fails-once"),
    # Redirects.
    group(0.25, "front front-301 front-with-own-root front-renames"),
    group(0.5, "store relative-store store-chain store-on-same-host store-has-manifests"),
    # Answers for manifests.
    group(0.25, "head-not-allowed head-not-found no-digest-header wrong-digest-header type-with-charset "
                "no-content-length"),
    # Limits and outages.
    group(0.25, "manifest-limit manifest-fails-once manifest-fails-four-times manifest-reset blob-limit "
                "blob-fails-once blob-cut blob-cut-without-ranges blob-cut-range-refused blob-cut-range-from-start "
                "signature-expires"),
    group(0.015, "layer-outage config-outage"),
    # Documents (documents.py).
    group(0.5, "docker-types"),
    group(0.6, "index nested-index index-with-attestation index-without-platform index-with-nulls "
               "index-with-sha512-entry"),
    group(0.2, "no-media-type capital-manifest-keys null-annotations inline-config foreign-layer"),
    group(0.15, "by-digest"),
    group(0.4, "lower-case-user lower-case-config upper-case-config user-twice config-twice null-values "
               "null-items lone-surrogate"),
    group(0.25, "port-range port-without-protocol nonsense-port negative-health-interval no-created "
                "labels-in-two-cases"),
    # Layers (layers.py).
    group(0.4, "plain zstd zstd-skippable bzip2 gzip-members wrong-layer-type"),
    group(0.25, "no-padding half-padding no-end-blocks one-end-block data-after-end"),
    group(0.25, "dot-names absolute-names gnu-format global-header signed-checksum"),
    group(0.35, "unlisted-parents unlisted-twice parents-listed-late unlisted-over-link unlisted-over-whiteout"),
    group(0.5, "whiteouts opaque hard-links hard-link-with-own-mode hard-link-before-parent repeated-entries "
               "kinds-change long-names large-ids special-files attributes file-through-link"),
    group(0.2, "empty-layer repeated-layer"),
    group(0.05, "run"),
    # Where skep differs on purpose (verdict.py), and what nobody may pull.
    group(0.04, "wrong-layer-size sha512-layer config-not-utf8 path-above-root file-through-dangling-link "
                "forged-layer truncated-layer wrong-password"),
]
ALL = [name for each in GROUPS for name in each.quirks]
LOGINS = set(GROUPS[0].quirks)
# These only show when the registry wants a token.
NEED_TOKEN = {name for each in GROUPS[1:6] for name in each.quirks}


def of_seed(seed: int) -> list[str]:
    draw = random.Random(seed)
    return [draw.choice(each.quirks) for each in GROUPS if draw.random() < each.chance]


def alone(name: str) -> list[str]:
    """The smallest case that shows a quirk."""
    if name == "wrong-password":
        return ["private-token", name]
    return ["token", name] if name in NEED_TOKEN else [name]
