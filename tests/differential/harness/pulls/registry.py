"""The hosts of one case: a registry, its token server, its store of blobs, and a name that redirects to it.

Each is an origin of its own on the loopback network (OCI distribution-spec 1.1; distribution, "Token Authentication").
"""

import base64
import json
import time
from collections import Counter
from dataclasses import dataclass, field
from email.message import Message
from urllib.parse import parse_qs, urlsplit

from pulls.documents import Image, digest_of

PORT = 15000
OTHER_PORT = 15001
USER = "user"
PASSWORD = "only-for-this-registry"
REFRESH_TOKEN = "refresh-for-this-registry"
BASIC = "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
OUTAGE_SECONDS = 20
FRONTS = {"front", "front-301", "front-with-own-root", "front-renames"}
STORES = {"store", "relative-store", "store-chain", "store-on-same-host", "store-has-manifests", "signature-expires"}


@dataclass
class Request:
    method: str
    # Of the server: `HOST:PORT`.
    origin: str
    target: str
    headers: Message
    body: str

    @property
    def path(self) -> str:
        return urlsplit(self.target).path


@dataclass
class Answer:
    # 0 closes the connection instead.
    status: int
    body: bytes = b""
    headers: list[tuple[str, str]] = field(default_factory=list)
    has_length: bool = True
    # The connection breaks after half of the body.
    is_cut: bool = False


def refusal(status: int, code: str, *headers: tuple[str, str]) -> Answer:
    body = json.dumps({"errors": [{"code": code, "message": code.lower()}]}).encode()
    return Answer(status, body, [("Content-Type", "application/json"), *headers])


def redirect(location: str, status: int = 307) -> Answer:
    return Answer(status, headers=[("Location", location)])


class Registry:
    def __init__(self, quirks: list[str], network: str) -> None:
        """`network` is the first three numbers of its addresses."""
        self.quirks = set(quirks)
        self.image = Image(quirks, " ".join([network, *quirks]))
        self.host, self.tokens, self.store, self.front = (f"{network}.{host}:{PORT}" for host in range(1, 5))
        if "store-on-same-host" in quirks:
            self.store = f"{network}.1:{OTHER_PORT}"
        self.repository = "team/app"
        self.front_repository = "app" if "front-renames" in quirks else self.repository
        self.scope = "aws" if "own-scope" in quirks else f"repository:{self.repository}:pull"
        self.is_private = bool(self.quirks & {"private-token", "private-basic", "identity-token"})
        self.has_front = bool(self.quirks & FRONTS)
        self.valid_tokens: set[str] = set()
        self.events: Counter[str] = Counter()
        self.outage_began: float | None = None
        # The GETs of manifests that were answered, which registries count against their limits.
        self.counted = 0
        # The origins that got credentials or tokens which are not theirs.
        self.leaks: set[str] = set()

    def reference(self) -> str:
        name = f"{self.front}/{self.front_repository}" if self.has_front else f"{self.host}/{self.repository}"
        return f"{name}@{self.image.digest}" if "by-digest" in self.quirks else f"{name}:1"

    def credentials(self) -> dict[str, str]:
        """For `X-Registry-Auth`. They are for the host in the reference."""
        server = {"serveraddress": self.reference().split("/")[0]}
        if "identity-token" in self.quirks:
            return server | {"identitytoken": REFRESH_TOKEN}
        if "wrong-password" in self.quirks:
            return server | {"username": USER, "password": "guess"}
        return server | {"username": USER, "password": PASSWORD} if self.is_private else {}

    def answer(self, request: Request) -> Answer:
        self.note_leak(request)
        if request.origin == self.front:
            return self.of_front(request)
        if request.origin == self.tokens:
            return self.of_token_server(request)
        if request.origin == self.store or request.path.startswith("/signed/"):
            return self.of_store(request)
        return self.of_registry(request)

    def note_leak(self, request: Request) -> None:
        authorization = request.headers["Authorization"]
        if request.origin == self.store and authorization:
            self.leaks.add("store")
        has_credentials = authorization == BASIC or PASSWORD in request.body or REFRESH_TOKEN in request.body
        if self.has_front and request.origin != self.front and has_credentials:
            self.leaks.add("target of the redirect")

    def happens(self, quirk: str, times: int = 1) -> bool:
        """Whether the case has this fault, and it has not happened often enough yet."""
        self.events[quirk] += 1
        return quirk in self.quirks and self.events[quirk] <= times

    def of_front(self, request: Request) -> Answer:
        if request.path == "/v2/" and "front-with-own-root" in self.quirks:
            return Answer(200, b"{}")
        target = request.target.replace(f"/v2/{self.front_repository}/", f"/v2/{self.repository}/")
        return redirect(f"http://{self.host}{target}", 301 if "front-301" in self.quirks else 307)

    def of_token_server(self, request: Request) -> Answer:
        query = urlsplit(request.target).query
        if "token-redirect" in self.quirks and request.path == "/token":
            return redirect(f"/moved?{query}")
        if self.happens("token-server-fails-once"):
            return Answer(503)
        given = parse_qs(f"{query}&{request.body}")
        if "realm-with-query" in self.quirks and given.get("tenant") != ["a"]:
            return Answer(400)
        is_known = request.headers["Authorization"] == BASIC or given.get("password") == [PASSWORD]
        if self.is_private and not is_known and given.get("refresh_token") != [REFRESH_TOKEN]:
            return refusal(401, "UNAUTHORIZED")
        scopes = " ".join(given.get("scope", [])).split()
        if "repository:user/image:pull" in scopes:
            return refusal(403, "DENIED")
        self.events["token"] += 1
        token = f"token-{self.events['token']}"
        if self.scope in scopes:
            self.valid_tokens.add(token)
        key = "access_token" if request.method == "POST" or "access-token-key" in self.quirks else "token"
        if "capital-token-key" in self.quirks:
            key = key.capitalize()
        return Answer(200, json.dumps({key: token, "expires_in": 300}).encode(), [("Content-Type", "application/json")])

    def of_registry(self, request: Request) -> Answer:
        is_root = request.path == "/v2/"
        if is_root and "open-root" in self.quirks:
            return Answer(200, b"{}")
        if is_root and "root-not-found" in self.quirks:
            return Answer(404)
        if request.path.endswith(self.image.top_layer) and self.happens("token-expires"):
            self.valid_tokens.clear()
        if not self.admits(request):
            return refusal(401, "UNAUTHORIZED", *(("WWW-Authenticate", text) for text in self.challenges(request)))
        if is_root:
            return Answer(200, b"{}")
        kind, _, name = request.path.removeprefix(f"/v2/{self.repository}/").partition("/")
        digest = self.image.digest if (kind, name) == ("manifests", "1") else name
        if digest not in self.image.content:
            return refusal(404, "MANIFEST_UNKNOWN" if kind == "manifests" else "BLOB_UNKNOWN")
        is_stored = "store-has-manifests" in self.quirks if kind == "manifests" else bool(self.quirks & STORES)
        if is_stored and request.method == "GET":
            origin = "" if "relative-store" in self.quirks else f"http://{self.store}"
            return redirect(f"{origin}/signed/{kind}/{digest}?signature=a%2Fb", 302)
        return self.manifest(request, digest) if kind == "manifests" else self.blob(request, digest)

    def admits(self, request: Request) -> bool:
        authorization = request.headers["Authorization"] or ""
        if "private-basic" in self.quirks:
            return authorization == BASIC
        if self.is_private or "token" in self.quirks:
            return authorization.removeprefix("Bearer ") in self.valid_tokens
        return True

    def challenges(self, request: Request) -> list[str]:
        quirks = self.quirks
        first = ["Negotiate"] if "negotiate-first" in quirks else []
        if "private-basic" in quirks:
            return [*first, 'Basic realm="registry"']
        if "basic-first" in quirks:
            first = ['Basic realm="registry"']
        parameters = {"error_description": r"say \"realm=x\", please"} if "escaped-challenge" in quirks else {}
        parameters["realm"] = f"http://{self.tokens}/token" + ("?tenant=a" if "realm-with-query" in quirks else "")
        if "challenge-without-service" not in quirks:
            parameters["service"] = "registry"
        if request.path != "/v2/":
            parameters["scope"] = self.scope
        elif "root-with-sample-scope" in quirks:
            parameters["scope"] = "repository:user/image:pull"
        if request.headers["Authorization"]:
            parameters["error"] = "invalid_token"
        text = ",".join(f'{key}="{value}"' for key, value in parameters.items())
        if "unquoted-challenge" in quirks:
            text = text.replace('service="registry"', " service=registry")
        return [*first, f"{'bearer' if 'lower-case-challenge' in quirks else 'Bearer'} {text}"]

    def of_store(self, request: Request) -> Answer:
        if urlsplit(request.target).query.split("&")[0] != "signature=a%2Fb":
            return Answer(403, b"<Error><Code>SignatureDoesNotMatch</Code></Error>")
        if "store-chain" in self.quirks and not request.target.endswith("&edge"):
            return redirect(request.target + "&edge", 308)
        kind, digest = request.path.split("/")[2:]
        if digest == self.image.top_layer and self.happens("signature-expires"):
            return Answer(403, b"<Error><Code>AccessDenied</Code></Error>")
        return self.manifest(request, digest) if kind == "manifests" else self.blob(request, digest)

    def manifest(self, request: Request, digest: str) -> Answer:
        quirks = self.quirks
        if request.method == "HEAD" and quirks & {"head-not-allowed", "head-not-found"}:
            return Answer(405 if "head-not-allowed" in quirks else 404)
        if request.method == "GET":
            if self.happens("manifest-limit"):
                return refusal(429, "TOOMANYREQUESTS", ("Retry-After", "1"))
            if self.happens("manifest-fails-once") or self.happens("manifest-fails-four-times", 4):
                return Answer(503, b"<html>later</html>")
            if self.happens("manifest-reset"):
                return Answer(0)
            self.counted += 1
        suffix = "; charset=utf-8" if "type-with-charset" in quirks else ""
        headers = [("Content-Type", self.image.media_types[digest] + suffix)]
        if "no-digest-header" not in quirks:
            is_wrong = "wrong-digest-header" in quirks and request.path.endswith("/1")
            headers.append(("Docker-Content-Digest", digest_of(b"before a conversion") if is_wrong else digest))
        return Answer(200, self.image.content[digest], headers, has_length="no-content-length" not in quirks)

    def blob(self, request: Request, digest: str) -> Answer:
        quirks = self.quirks
        data = self.image.content[digest]
        is_top = digest == self.image.top_layer
        if ("layer-outage" in quirks and is_top) or ("config-outage" in quirks and digest == self.image.config_digest):
            self.outage_began = self.outage_began or time.monotonic()
            if time.monotonic() - self.outage_began < OUTAGE_SECONDS:
                return Answer(503, b"<html>later</html>")
        if is_top and self.happens("blob-limit"):
            return refusal(429, "TOOMANYREQUESTS", ("Retry-After", "1"))
        if is_top and self.happens("blob-fails-once"):
            return Answer(502, b"<html>later</html>")
        if is_top and any(self.happens(quirk) for quirk in quirks if quirk.startswith("blob-cut")):
            return Answer(200, data, is_cut=True)
        start = int((request.headers["Range"] or "0-").removeprefix("bytes=").split("-")[0])
        if start == 0 or "blob-cut-without-ranges" in quirks:
            return Answer(200, data)
        if "blob-cut-range-refused" in quirks:
            return Answer(416)
        if "blob-cut-range-from-start" in quirks:
            start = 0
        return Answer(206, data[start:], [("Content-Range", f"bytes {start}-{len(data) - 1}/{len(data)}")])
