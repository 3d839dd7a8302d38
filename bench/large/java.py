"""Kafka's Java producers and a consumer group, with their default timeouts, as bystanders of each step."""

import contextlib
import re
import time
from collections.abc import Iterator

import rig
from fleet import Fleet
from steps import WAIT_SECONDS, Steps

from part import require, wait_for

TIMEOUTS = re.compile(r"due to request timeout|REQUEST_TIMED_OUT|TimeoutException")


class Bystanders(rig.Traffic):
    def __init__(self, nodes: Fleet, partitions: int, records_per_second: int):
        super().__init__(nodes, partitions, records_per_second, skew=0)
        self.wait_for_every_partition()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Prints the longest pause that began in the block."""
        start = time.time()
        try:
            yield
        finally:
            self.wait_for_every_partition()
            during = [tick["acknowledged"] for tick in self.ticks() if tick["at"] > start]
            longest_ms = max(latencies["max"] for latencies in during if latencies)
            print(f"Java producers' longest wait, s: {longest_ms / 1000:.2f}")

    def wait_for_every_partition(self) -> None:
        """A pause shows only in the acknowledgement that ends it."""
        start = time.time()

        def has_advanced() -> bool:
            written = [tick["bytes"] for tick in self.ticks() if tick["at"] > start]
            return bool(written) and all(old < new for old, new in zip(written[0], written[-1], strict=True))

        self.service.check()
        wait_for("the Java producers to write to every partition", has_advanced, WAIT_SECONDS)

    def timeouts(self) -> int:
        return len(TIMEOUTS.findall(self.service.output()))

    def stop(self, steps: Steps) -> None:
        with steps.step("the Java group has read what the Java producers wrote"):
            require(self.finish(), "the records differ")
