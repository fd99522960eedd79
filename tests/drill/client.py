"""Visitors who know only the site's name. A request goes to one of its addresses, and is never repeated."""

import itertools
import json
import random
import threading
import time
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection

from lab import ERRORS, OUTSIDE, SITE, run

TIMEOUT = 6  # longer than a round may freeze the services


@dataclass(frozen=True)
class Write:
    number: int
    sent: float
    ended: float
    error: str


class Client:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.cached: list[str] = []
        self.expiry = 0.0
        self.ttl = 0
        self.lock = threading.Lock()

    def addresses(self) -> list[str]:
        with self.lock:
            if time.time() >= self.expiry:
                records = [line.split() for line in run(f"dig @{OUTSIDE} +noall +answer {SITE}").splitlines()]
                if not records:
                    raise RuntimeError("the name has no address")
                self.cached, self.ttl = [record[4] for record in records], int(records[0][1])
                self.expiry = time.time() + self.ttl
            return self.cached

    def ask(self, method: str, path: str) -> set[int]:
        address = random.choice(self.addresses())
        try:
            with closing(HTTPConnection(address, timeout=TIMEOUT)) as connection:
                connection.request(method, path, headers={"Host": SITE})
                answer = connection.getresponse()
                if answer.status != 200:
                    raise RuntimeError(f"status {answer.status}")
                return set(json.load(answer))
        except ERRORS as error:
            raise RuntimeError(f"{address}: {error}") from error

    def write(self, number: int) -> None:
        sent, failure = time.time(), ""
        try:
            self.ask("POST", f"/{number}")
        except RuntimeError as error:
            failure = str(error)
        self.writes.append(write := Write(number, sent, time.time(), failure))
        with open("client.log", "a") as log:
            print(time.strftime("%T", time.gmtime(sent)), write, file=log)

    def keep_writing(self) -> None:
        for number in itertools.count():
            threading.Thread(target=self.write, args=[number], daemon=True).start()
            time.sleep(0.2)

    def is_served(self, since: float) -> bool:
        """Whether requests have succeeded for so long that a hanging one would have failed."""
        failures = [write.sent for write in self.writes if write.error]
        return time.time() - max([since, *failures]) > TIMEOUT + 4

    def outage(self, since: float) -> dict[str, float]:
        failed = [write.sent for write in self.writes if write.error and write.ended > since]
        answered = sorted(write.ended for write in self.writes if not write.error and write.ended > since)
        return {
            "longest gap": max(later - earlier for earlier, later in itertools.pairwise([since, *answered])),
            "last failure": max([since, *failed]) - since,
            "failed requests": len(failed),
        }
