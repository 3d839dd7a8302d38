"""Drives an application that reads words from the topic `words`, and writes each new count to `counts`.

While the file `hold` exists in its directory, the application stops in its next transaction. A fault can
thus be placed in an open transaction on a machine of any speed.
"""

import contextlib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import kcat
from cluster import NODES, Cluster, create_topic
from part import Service, require, wait_for

PARTITIONS = 3


class Counting:
    def __init__(self, nodes: Cluster, directory: Path, workers: list[Service]):
        self.nodes, self.hold, self.workers = nodes, directory / "hold", workers
        self.sent = Counter()
        for topic in ("words", "counts"):
            create_topic(nodes.bootstrap, topic, PARTITIONS)

    def send(self, words: list[str] | None = None) -> None:
        """By default sends new and recent words, so that the counts of the others are only in old state."""
        words = words or [f"w{len(self.sent) + it}" for it in range(-10, 10)] * 20
        kcat.write(self.nodes.bootstrap, "words", [f"{key}:{word}" for key, word in enumerate(words)])
        self.sent.update(words)

    def read(self, committed: bool = True) -> list[kcat.Record]:
        for worker in self.workers:
            worker.check()
        return kcat.read(self.nodes.bootstrap, "counts", committed)

    def is_complete(self) -> bool:
        """Fails unless each word's counts are 1, 2, 3 and so on, and no more than were sent."""
        seen = Counter()
        for record in self.read():
            word = record.key.decode()
            seen[word] += 1
            problem = f"{record} is number {seen[word]} of a word that was sent {self.sent[word]} times"
            require(int(record.value) == seen[word] <= self.sent[word], problem)
        return seen == self.sent

    def verify(self) -> None:
        wait_for(f"{self.sent.total()} counts", self.is_complete, interval=1)

    @contextlib.contextmanager
    def open_transaction(self) -> Iterator[None]:
        """Runs the block while new counts are written but not committed."""
        self.verify()
        before = set(self.read(committed=False))
        self.hold.touch()
        self.send()
        wait_for("uncommitted counts", lambda: set(self.read(committed=False)) - before)
        require(not self.is_complete(), "the application did not hold its transaction open")
        yield
        self.hold.unlink()

    def kill_each_broker(self) -> None:
        for node in NODES:
            with self.open_transaction():
                self.nodes.kill(node)
            self.verify()
            self.send()
            self.nodes.restart(node)

    def verify_state(self) -> None:
        """Sends every word once more, which shows the count that the application has for it."""
        self.send(list(self.sent))
        self.verify()
