"""The configuration, manifest and index of a case's image (OCI image-spec 1.1; Docker's manifest schema 2)."""

import base64
import hashlib
import json
import os
from typing import Any

from pulls.layers import Layer, layers_of

Json = dict[str, Any]

OCI_TYPES = {
    "index": "application/vnd.oci.image.index.v1+json",
    "manifest": "application/vnd.oci.image.manifest.v1+json",
    "config": "application/vnd.oci.image.config.v1+json",
    "": "application/vnd.oci.image.layer.v1.tar",
    "gzip": "application/vnd.oci.image.layer.v1.tar+gzip",
    "zstd": "application/vnd.oci.image.layer.v1.tar+zstd",
    "foreign": "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
}
DOCKER_TYPES = OCI_TYPES | {
    "index": "application/vnd.docker.distribution.manifest.list.v2+json",
    "manifest": "application/vnd.docker.distribution.manifest.v2+json",
    "config": "application/vnd.docker.container.image.v1+json",
    "gzip": "application/vnd.docker.image.rootfs.diff.tar.gzip",
    "foreign": "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
}
PLATFORM = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]}
SCRIPT = "/busybox id -u; /busybox pwd; /busybox stat -c '%n %a %u' /tmp /home /home/app"

# What each quirk adds to the defaults for containers.
DEFAULTS: dict[str, Json] = {
    "user-twice": {"User": "", "user": "1001", "workingdir": "/usr", "WORKINGDIR": "/home"},
    "null-values": {"Entrypoint": None, "Volumes": None, "Healthcheck": {"Test": ["NONE"], "Interval": None}},
    "null-items": {"Labels": {"a": None}, "ExposedPorts": {"80/tcp": None}, "Shell": ["sh", None]},
    "lone-surrogate": {"Labels": {"a": "cut \ud83d"}},
    "port-range": {"ExposedPorts": {"3306/tcp": {}, "33060-33061/tcp": {}}},
    "port-without-protocol": {"ExposedPorts": {"80": {}, "53/UDP": {}}},
    "nonsense-port": {"ExposedPorts": {"80/tcp": {}, "${PORT}/tcp": {}, "443/https": {}}},
    "negative-health-interval": {"Healthcheck": {"Test": ["NONE"], "Interval": -1, "Retries": -1}},
    "labels-in-two-cases": {"Labels": {"user": "a", "User": "b"}},
    "config-not-utf8": {"Labels": {"author": "LATIN-1"}},
}


def digest_of(data: bytes, algorithm: str = "sha256") -> str:
    return f"{algorithm}:{hashlib.new(algorithm, data).hexdigest()}"


def respelled(value: Any, spell: Any) -> Any:
    """With other keys, except those that are the user's own."""
    if isinstance(value, list):
        return [respelled(item, spell) for item in value]
    if not isinstance(value, dict):
        return value
    own = {"Labels", "ExposedPorts", "Volumes", "annotations"}
    return {spell(key): item if key in own else respelled(item, spell) for key, item in value.items()}


class Image:
    def __init__(self, quirks: list[str], name: str) -> None:
        self.quirks = quirks
        self.types = DOCKER_TYPES if "docker-types" in quirks else OCI_TYPES
        # By digest.
        self.content: dict[str, bytes] = {}
        self.media_types: dict[str, str] = {}
        layers = layers_of(quirks, name)
        config = self.add("config", self.config(layers))
        if "inline-config" in quirks:
            config["data"] = base64.b64encode(self.content[config["digest"]]).decode()
        described = [self.layer(layer, is_odd=layer is layers[-1]) for layer in layers]
        self.config_digest: str = config["digest"]
        # The layer that faults of the registry hit.
        self.top_layer: str = described[-1]["digest"]
        self.digest: str = self.index(self.document("manifest", {"config": config, "layers": described}))["digest"]

    def add(self, kind: str, data: bytes, algorithm: str = "sha256") -> Json:
        digest = digest_of(data, algorithm)
        self.content[digest] = data
        self.media_types[digest] = self.types[kind]
        return {"mediaType": self.types[kind], "digest": digest, "size": len(data)}

    def config(self, layers: list[Layer]) -> bytes:
        quirks = self.quirks
        defaults: Json = {"User": "1000", "Env": ["PATH=/", "A=b"], "Cmd": ["/busybox", "sh", "-c", SCRIPT]}
        for quirk in quirks:
            defaults |= DEFAULTS.get(quirk, {})
        if "lower-case-user" in quirks:
            defaults["user"] = defaults.pop("User")
        config: Json = {
            **PLATFORM,
            "created": "2024-01-02T03:04:05Z",
            "config": defaults,
            "rootfs": {"type": "layers", "diff_ids": [digest_of(layer.tar) for layer in layers]},
        }
        if "no-created" in quirks:
            del config["created"]
        if "null-values" in quirks:
            config |= {"history": None, "author": None, "variant": None}
        if "config-twice" in quirks:
            config["Config"] = {"WorkingDir": "/usr"}
        if "lower-case-config" in quirks:
            config = respelled(config, str.lower)
        if "upper-case-config" in quirks:
            config = respelled(config, str.upper)
        return json.dumps(config).encode().replace(b"LATIN-1", b"Ren\xe9")

    def layer(self, layer: Layer, is_odd: bool) -> Json:
        quirks = self.quirks if is_odd else []
        described = self.add(layer.compression, layer.blob, "sha512" if "sha512-layer" in quirks else "sha256")
        if "wrong-layer-size" in quirks:
            described["size"] = len(layer.blob) + 7
        if "forged-layer" in quirks:
            self.content[described["digest"]] = layer.blob[:-1] + b"?"
        if "foreign-layer" in quirks and layer.compression == "gzip":
            described["mediaType"] = self.types["foreign"]
        return described

    def document(self, kind: str, fields: Json) -> Json:
        document = {"schemaVersion": 2, "mediaType": self.types[kind], **fields}
        if "no-media-type" in self.quirks:
            del document["mediaType"]
        if "null-annotations" in self.quirks:
            document["annotations"] = {"org.opencontainers.image.url": None}
        if "capital-manifest-keys" in self.quirks:
            document = respelled(document, lambda key: key[0].upper() + key[1:])
        return self.add(kind, json.dumps(document).encode())

    def index(self, manifest: Json) -> Json:
        """The document that the tag names."""
        own = manifest | {"platform": PLATFORM}
        # The registry lacks it, as after a copy of one platform.
        other = manifest | {"digest": digest_of(b"other"), "platform": {"os": "linux", "architecture": "s390x"}}
        attestation = other | {
            "platform": {"os": "unknown", "architecture": "unknown"},
            "annotations": {"vnd.docker.reference.type": "attestation-manifest"},
        }
        entries = {
            "index": [other, own],
            "nested-index": [own],
            "index-with-attestation": [attestation, own],
            "index-without-platform": [manifest],
            "index-with-nulls": [own | {"platform": PLATFORM | {"variant": None}, "annotations": None, "urls": None}],
            "index-with-sha512-entry": [other | {"digest": digest_of(b"other", "sha512")}, own],
        }
        listed = next((entries[quirk] for quirk in self.quirks if quirk in entries), None)
        if listed is None:
            return manifest
        index = self.document("index", {"manifests": listed})
        return self.document("index", {"manifests": [index]}) if "nested-index" in self.quirks else index
