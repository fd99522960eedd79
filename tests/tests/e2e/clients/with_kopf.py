"""An operator that registers its own admission webhooks, behind the Service `kopf`."""

from collections.abc import AsyncIterator
from pathlib import Path

import kopf


async def serve(review: kopf.WebhookFn) -> AsyncIterator[kopf.WebhookClientConfig]:
    server = kopf.WebhookServer(addr="0.0.0.0", port=9443, certfile="own.pem", pkeyfile="own.key")
    async for _ in server(review):
        yield {"service": {"namespace": "default", "name": "kopf"}, "caBundle": Path("bundle").read_text()}


@kopf.on.startup()
def configure(settings: kopf.OperatorSettings, **_: object) -> None:
    settings.admission.server = serve
    settings.admission.managed = "greetings.example.com"


# Without `persistent`, kopf removes its webhooks when it has time to stop.
@kopf.on.mutate("greetings", persistent=True)
def complete(spec: kopf.Spec, patch: kopf.Patch, warnings: list[str], **_: object) -> None:
    if "text" not in spec:
        patch.spec["text"] = "hello"
        warnings.append("the text is a default")


@kopf.on.validate("greetings", persistent=True)
def check(spec: kopf.Spec, **_: object) -> None:
    if spec["text"].isupper():
        raise kopf.AdmissionError("do not shout", code=400)


@kopf.on.create("greetings")
def greet(spec: kopf.Spec, **_: object) -> str:
    return f"{spec['text']} {spec['to']}"
