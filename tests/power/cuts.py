"""Cuts the power while the subjects of a node work, and checks what is left."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from cluster_subjects import Membership, Objects, Services, Stack, Tokens
from lab import ERRORS, Fault, Lab, Node, eventually
from model import Subject
from node_subjects import Containers, Images, Networks, Volumes


class Work:
    """Each subject makes changes on a thread of its own, until the power is cut."""

    def __init__(self, subjects: list[Subject], seed: str) -> None:
        self.is_cutting = False
        self.over = threading.Event()
        self.failures: list[str] = []
        self.has_changed = {subject: threading.Event() for subject in subjects}
        self.threads = [threading.Thread(target=self.keep_changing, args=(subject, seed)) for subject in subjects]
        for thread in self.threads:
            thread.start()

    def keep_changing(self, subject: Subject, seed: str) -> None:
        draw = random.Random(f"{seed} {subject.title}")
        try:
            # The pauses vary which subject has flushed last, since any flush also commits the journal for the others.
            while not self.over.wait(draw.uniform(0, 0.6)):
                subject.step(draw.choice(subject.slots), draw)
                self.has_changed[subject].set()
        except Exception as error:
            if not self.is_cutting or not isinstance(error, ERRORS):
                self.failures.append(f"{subject.title}: {error!r}")
        finally:
            self.has_changed[subject].set()

    def finish(self) -> None:
        """A request may fail only because of the cut."""
        self.over.set()
        for thread in self.threads:
            thread.join()
        if self.failures:
            raise Fault(f"ordinary work fails: {'; '.join(self.failures)}")


class Cuts:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        # Each subject, with the node that acknowledges its changes.
        self.subjects: dict[Subject, Node] = {}
        for node in lab.nodes:
            self.subjects |= {kind(node): node for kind in (Networks, Volumes, Containers, Images)}
        self.subjects |= {kind(lab): lab.manager for kind in (Objects, Tokens, Services, Stack)}
        self.membership = Membership(lab)
        self.subjects[self.membership] = lab.nodes[1]

    def cut(self, seed: str) -> str:
        """The cut follows a change of one subject, at once or a little later. Returns what it has done."""
        draw = random.Random(seed)
        subject, node = draw.choice(list(self.subjects.items()))
        victims = self.lab.nodes if draw.random() < 0.1 else [node]
        options = ["--lose-journal"] if draw.random() < 0.4 else []
        affected = [each for each, acknowledging in self.subjects.items() if acknowledging in victims]
        # The second node is ready only with the manager, and needs it to join.
        if self.membership not in affected:
            affected.append(self.membership)
        work = Work([each for each in affected if draw.random() < each.share or each is subject], seed)
        try:
            work.has_changed[subject].wait()
            time.sleep(draw.choice([0, draw.uniform(0, 1)]))
            work.is_cutting = True
            for victim in victims:
                self.lab.command("power-off", victim.name, *options)
            work.over.set()
            self.lab.boot(victims)
        finally:
            work.over.set()
        work.finish()
        check(affected)
        return " ".join([*(victim.name for victim in victims), *options, "after a change of", subject.title])


def check(subjects: list[Subject]) -> None:
    with ThreadPoolExecutor(len(subjects)) as pool:
        list(pool.map(eventually, [subject.check for subject in subjects]))
