"""Samples the nodes in the background, and derives their loads without the balancer's help."""

import contextlib
import json
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import pairwise

from rig import Nodes

INTERVAL_SECONDS = 1
SERVED = "malachi_bytes_consumed_total"
MOVES = re.compile(r'malachi_balance_moves_total\{reason="(.+)"\}')
COPIES = re.compile(r'malachi_segment_moves_total\{reason="(.+)"\}')


@dataclass(frozen=True)
class Sample:
    at: float
    metrics: dict[str, dict[str, float]]
    disk_bytes: dict[str, int]
    writers: dict[int, list[str]]
    """The nodes of each partition's open segment."""


@dataclass(frozen=True)
class Interval:
    """What happened between two samples."""

    start: float
    end: float
    load_bytes: Counter[str]
    """What each node appended and served. Its counter of flushed bytes would include copied segments."""
    moves: Counter[str]
    copies: Counter[str]
    """The moves of sealed segments."""


@contextlib.contextmanager
def sampling(nodes: Nodes) -> Iterator[list[Sample]]:
    samples = []
    is_over = threading.Event()

    def run() -> None:
        writers = {}
        while not is_over.wait(INTERVAL_SECONDS):
            # The listing fails while the topic's vnode elects a leader.
            with contextlib.suppress(RuntimeError):
                writers = writers | open_segments(nodes)
            numbers = range(len(nodes.services))
            metrics = {f"n{node}": nodes.metrics(node) for node in numbers}
            disk_bytes = {f"n{node}": nodes.disk_bytes(node) for node in numbers}
            samples.append(Sample(time.time(), metrics, disk_bytes, writers))

    with ThreadPoolExecutor(1) as pool:
        task = pool.submit(run)
        try:
            yield samples
        finally:
            is_over.set()
        task.result()


def open_segments(nodes: Nodes) -> dict[int, list[str]]:
    """A topic that has never grown numbers its ranges like its partitions."""
    active = [segment for segment in nodes.segments("--metadata-only") if segment["state"] == "active"]
    return {segment["range"]: holders(segment) for segment in active}


def holders(segment: dict) -> list[str]:
    return [short_name(replica) for replica in segment["replicas"]]


def stored_bytes(segments: list[dict]) -> Counter[str]:
    stored = Counter()
    for segment in segments:
        for node in holders(segment):
            stored[node] += segment["bytes"]
    return stored


def short_name(node: dict) -> str:
    return node["name"].partition("@")[0]


def reported_loads(nodes: Nodes) -> dict[str, int | None]:
    """The balancer's own figures."""
    status = json.loads(nodes.cli("cluster", "status", "--json"))
    return {short_name(node): node.get("load_bytes_per_s") for node in status["nodes"]}


def intervals(samples: list[Sample], ticks: list[dict]) -> list[Interval]:
    return [between(before, after, ticks) for before, after in pairwise(samples)]


def between(before: Sample, after: Sample, ticks: list[dict]) -> Interval:
    load_bytes = Counter()
    moves = Counter()
    copies = Counter()
    for partition, writers in after.writers.items():
        written = acknowledged(ticks, partition, after.at) - acknowledged(ticks, partition, before.at)
        for node in writers:
            load_bytes[node] += written
    for node, metrics in after.metrics.items():
        earlier = before.metrics.get(node)
        # Counters start again with their process.
        if not earlier:
            continue
        for name, value in metrics.items():
            growth = max(0, value - earlier.get(name, 0))
            if name == SERVED:
                load_bytes[node] += growth
            elif reason := MOVES.fullmatch(name):
                moves[reason[1]] += int(growth)
            elif reason := COPIES.fullmatch(name):
                copies[reason[1]] += int(growth)
    return Interval(before.at, after.at, load_bytes, moves, copies)


def acknowledged(ticks: list[dict], partition: int, at: float) -> float:
    """The bytes that the producers had written to a partition, interpolated between their reports."""
    for before, after in pairwise(ticks):
        if at <= after["at"]:
            part = max(0, at - before["at"]) / (after["at"] - before["at"])
            return (1 - part) * before["bytes"][partition] + part * after["bytes"][partition]
    return ticks[-1]["bytes"][partition]


def mean_loads(history: list[Interval], names: list[str], start: float, end: float) -> dict[str, float]:
    """Bytes per second, over the intervals that overlap a time."""
    chosen = [interval for interval in history if interval.end > start and interval.start < end]
    seconds = chosen[-1].end - chosen[0].start
    return {name: sum(interval.load_bytes[name] for interval in chosen) / seconds for name in names}
