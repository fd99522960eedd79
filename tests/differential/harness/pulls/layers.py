"""The layers of a case's image (OCI image-spec, layer.md; POSIX pax)."""

import bz2
import gzip
import io
import os
import tarfile
from dataclasses import dataclass, field
from pathlib import Path

BLOCK = 512


@dataclass
class Entry:
    name: str
    kind: bytes = tarfile.REGTYPE
    content: bytes = b""
    mode: int = 0o644
    owner: int = 0
    link: str = ""
    records: dict[str, str] = field(default_factory=dict)


@dataclass
class Layer:
    tar: bytes
    blob: bytes
    # The end of its media type.
    compression: str


def folder(name: str, mode: int = 0o755, owner: int = 0) -> Entry:
    return Entry(name, tarfile.DIRTYPE, mode=mode, owner=owner)


def symlink(name: str, target: str) -> Entry:
    return Entry(name, tarfile.SYMTYPE, mode=0o777, link=target)


def hard_link(name: str, target: str, mode: int = 0o644, owner: int = 0) -> Entry:
    return Entry(name, tarfile.LNKTYPE, mode=mode, owner=owner, link=target)


def text(name: str) -> Entry:
    return Entry(name, content=name.encode())


# What each quirk adds to the second layer.
ADDED = {
    "unlisted-parents": [text("tmp/x"), text("home/app/.cache/x"), text("new/deep/x")],
    "unlisted-twice": [text("tmp/x"), text("home/app/x")],
    "parents-listed-late": [text("home/app/x"), folder("home/app", 0o700, 7)],
    "unlisted-over-link": [text("lib/x")],
    "unlisted-over-whiteout": [Entry(".wh.tmp")],
    "whiteouts": [folder("srv"), Entry("srv/.wh.old"), Entry("srv/.wh.tree"), Entry("srv/.wh.never-there")],
    "opaque": [folder("srv"), text("srv/before"), Entry("srv/.wh..wh..opq"), text("srv/after")],
    "hard-links": [text("first"), hard_link("second", "first"), hard_link("third", "second")],
    "hard-link-with-own-mode": [text("first"), hard_link("second", "first", 0o750, 5)],
    "hard-link-before-parent": [text("first"), hard_link("runfiles/main/second", "first")],
    "repeated-entries": [text("twice"), Entry("twice", content=b"again", mode=0o600)],
    "kinds-change": [folder("srv"), text("srv/tree"), folder("srv/old"), text("srv/old/x")],
    "long-names": [folder("d" * 120), text("d" * 120 + "/" + "é" * 100), symlink("far", "t" * 300)],
    "large-ids": [Entry("nobody", owner=3_000_000)],
    "special-files": [Entry("pipe", tarfile.FIFOTYPE), Entry("su", content=b"x", mode=0o6755, owner=3)],
    "attributes": [Entry("marked", records={"SCHILY.xattr.user.a": "b", "SCHILY.xattr.com.apple.provenance": "c"})],
    "file-through-link": [folder("real"), symlink("alias", "real"), text("alias/x")],
    "file-through-dangling-link": [symlink("alias", "srv/tree"), text("alias/x")],
    "path-above-root": [text("../above")],
}
# The same for a third layer.
ADDED_ABOVE = {
    "unlisted-twice": [text("tmp/y"), folder("home", 0o711), text("home/app/y")],
    "unlisted-over-whiteout": [text("tmp/y")],
}


def layers_of(quirks: list[str], name: str) -> list[Layer]:
    """Lowest first. `name` makes them differ from those of other cases, so that they are downloaded."""
    mark = Entry("case", content=name.encode())
    lowest = [
        folder("tmp", 0o1777), folder("home"), folder("home/app", 0o750, 1000), folder("usr"), folder("usr/lib"),
        symlink("lib", "usr/lib"), folder("srv"), text("srv/old"), folder("srv/tree"), text("srv/tree/leaf"), mark,
    ]
    if "run" in quirks:
        lowest.append(Entry("busybox", content=Path(os.environ["BUSYBOX"]).read_bytes(), mode=0o755))
    second = [entry for quirk in quirks for entry in ADDED.get(quirk, [])]
    second.append(Entry("last", content=name.encode()))
    tars = [archive(lowest, []), with_ending(archive(second, quirks), quirks)]
    third = [entry for quirk in quirks for entry in ADDED_ABOVE.get(quirk, [])]
    if third:
        tars.append(archive([*third, mark], []))
    if "empty-layer" in quirks:
        tars.insert(1, bytes(2 * BLOCK))
    if "repeated-layer" in quirks:
        tars.append(tars[0])
    return [compressed(tar, quirks) for tar in tars]


def archive(entries: list[Entry], quirks: list[str]) -> bytes:
    out = io.BytesIO()
    form = tarfile.GNU_FORMAT if {"gnu-format", "signed-checksum"} & set(quirks) else tarfile.PAX_FORMAT
    shared = {"comment": "a commit", "uid": "77"} if "global-header" in quirks else {}
    prefix = "./" if "dot-names" in quirks else "/" if "absolute-names" in quirks else ""
    if "signed-checksum" in quirks:
        entries = [text("größe"), *entries]
    with tarfile.open(fileobj=out, mode="w", format=form, pax_headers=shared, encoding="utf-8") as tar:
        for entry in entries:
            info = tarfile.TarInfo(prefix + entry.name)
            info.type = entry.kind
            info.mode = entry.mode
            info.uid = info.gid = entry.owner
            info.linkname = prefix + entry.link if entry.kind == tarfile.LNKTYPE else entry.link
            info.size = len(entry.content)
            info.pax_headers = entry.records
            tar.addfile(info, io.BytesIO(entry.content))
    return with_signed_checksum(out.getvalue()) if "signed-checksum" in quirks else out.getvalue()


def with_signed_checksum(tar: bytes) -> bytes:
    """Old Sun and HP programs summed the header as signed bytes."""
    header = tar[:148] + b" " * 8 + tar[156:BLOCK]
    checksum = sum(byte - 256 if byte > 127 else byte for byte in header)
    return tar[:148] + b"%06o\0 " % checksum + tar[156:]


def with_ending(tar: bytes, quirks: list[str]) -> bytes:
    bare = tar.rstrip(b"\0")
    padded = bare + bytes(-len(bare) % BLOCK)
    endings = {
        "truncated-layer": bare[:-1],
        "no-padding": bare,
        "half-padding": bare + bytes(100),
        "no-end-blocks": padded,
        "one-end-block": padded + bytes(BLOCK),
        "data-after-end": tar + b"signature",
    }
    return next((ending for quirk, ending in endings.items() if quirk in quirks), tar)


def compressed(tar: bytes, quirks: list[str]) -> Layer:
    if "plain" in quirks:
        return Layer(tar, tar, "")
    if "zstd" in quirks:
        return Layer(tar, zstd_frame(tar), "zstd")
    if "zstd-skippable" in quirks:
        return Layer(tar, zstd_frame(tar) + b"\x50\x2a\x4d\x18\x03\0\0\0toc", "zstd")
    if "bzip2" in quirks:
        return Layer(tar, bz2.compress(tar, 1), "gzip")
    if "wrong-layer-type" in quirks:
        return Layer(tar, tar, "gzip")
    members = [tar[:300], tar[300:]] if "gzip-members" in quirks else [tar]
    return Layer(tar, b"".join(gzip.compress(member, 1, mtime=0) for member in members), "gzip")


def zstd_frame(data: bytes) -> bytes:
    """Raw blocks in a window of 128 KiB (RFC 8878, section 3.1.1)."""
    frame = bytearray(b"\x28\xb5\x2f\xfd\x00\x38")
    size = 1 << 16
    for start in range(0, len(data), size):
        block = data[start:start + size]
        is_last = start + size >= len(data)
        frame += (len(block) << 3 | is_last).to_bytes(3, "little") + block
    return bytes(frame)
