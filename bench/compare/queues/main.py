"""Measures share groups against their targets and beside Kafka's, on three nodes, on Linux.

BINARY=optimized/malachi python3 -B bench/compare/queues/main.py [MEASURE...]

The measures are rate, workers, stuck, idle, pause and neighbour. Each figure is the median of ROUNDS (3) new
clusters, and the brokers take turns. RECORDS (200000) and SECONDS_EACH (20) size the loads. Both brokers have
their default settings, so Kafka does not fsync. It exits with 1 if a target is missed.
"""

# ruff: noqa: E402

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE.parent / "cpu"), str(HERE.parents[2] / "compat")]

from mirror_benchmark import judge

import brokers
import jvm
import servers
from part import WORK, require, wait_for

CLASSES = WORK / "queues-benchmark"
LOGS = WORK / "logs/queues-benchmark"
ROUNDS = int(os.environ.get("ROUNDS", "3"))
RECORDS = int(os.environ.get("RECORDS", "200000"))
SECONDS = int(os.environ.get("SECONDS_EACH", "20"))


class Arm(NamedTuple):
    broker: str
    kind: str
    """Of its group: `share` or `ordinary`."""


SHARE = Arm("Malachi", "share")
ORDINARY = Arm("Malachi", "ordinary")
KAFKA = Arm("Kafka", "share")
Figures = dict[str, float]


def kill_each(nodes: servers.Servers) -> None:
    """One of the three leads the partition, and one its locks."""
    for node in nodes.nodes:
        node.kill()
        time.sleep(SECONDS)
        node.start()
        wait_for("the node to rejoin", nodes.is_ready, brokers.START_SECONDS)
        time.sleep(SECONDS)


def run_once(measure: str, arm: Arm) -> Figures:
    logs = LOGS / f"{measure}.{arm.broker}.{arm.kind}"
    logs.mkdir(parents=True, exist_ok=True)
    binary = brokers.malachi_binary() if arm.broker == "Malachi" else None
    with (
        tempfile.TemporaryDirectory(dir=WORK) as scratch,
        servers.start(binary, 3, False, Path(scratch), logs, times_core=False) as nodes,
        (logs / "clients.log").open("a") as log,
    ):
        arguments = [nodes.bootstrap, measure, arm.kind, str(RECORDS), str(SECONDS)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
        with subprocess.Popen([*servers.java(CLASSES), "Queues", *arguments], text=True, **pipes) as clients:
            try:
                if measure == "pause" and clients.stdout.readline():
                    kill_each(nodes)
                clients.stdin.close()
                output = clients.stdout.read()
                require(clients.wait() == 0, f"the clients failed: see {logs}")
            finally:
                clients.kill()
    return json.loads(output)


def compare(measure: str, *arms: Arm) -> dict[Arm, Figures]:
    rounds = [{arm: run_once(measure, arm) for arm in arms} for _ in range(ROUNDS)]
    medians = {arm: {} for arm in arms}
    for arm in arms:
        for name in rounds[0][arm]:
            values = [figures[arm][name] for figures in rounds]
            medians[arm][name] = statistics.median(values)
            spread = f"{min(values):,.1f} to {max(values):,.1f}"
            print(f"{measure}, {arm.broker}, {arm.kind}, {name}: {medians[arm][name]:,.1f} ({spread})")
    return medians


def rate() -> bool:
    rates = {arm: it["records/s"] for arm, it in compare("rate", SHARE, KAFKA, ORDINARY).items()}
    over_kafka = judge("rate over Kafka's", rates[SHARE] / rates[KAFKA], low=1)
    return judge("rate over an ordinary group's", rates[SHARE] / rates[ORDINARY], low=0.5) and over_kafka


def workers() -> bool:
    ours = compare("workers", SHARE, KAFKA)[SHARE]
    return judge("64 workers over one", ours["jobs/s of 64"] / ours["jobs/s of 1"])


def stuck() -> bool:
    ours = compare("stuck", SHARE, KAFKA)[SHARE]
    return judge("rate with a locked record", ours["records/s with a lock"] / ours["records/s"], low=0.9)


def over_ordinary(measure: str, name: str, high: float = float("inf")) -> bool:
    figures = compare(measure, SHARE, KAFKA, ORDINARY)
    ratio = figures[SHARE][name] / figures[ORDINARY][name]
    return judge(f"{measure}, over an ordinary group", ratio, high=high)


def idle() -> bool:
    return over_ordinary("idle", "delivery p99, ms", 2)


def pause() -> bool:
    return over_ordinary("pause", "longest delay, ms", 2)


def neighbour() -> bool:
    return over_ordinary("neighbour", "produce p99, ms")


def main() -> int:
    measures = {it.__name__: it for it in (rate, workers, stuck, idle, pause, neighbour)}
    chosen = sys.argv[1:] or list(measures)
    if not os.environ.get("BINARY") or not set(chosen) <= set(measures):
        sys.exit(__doc__)
    CLASSES.mkdir(parents=True, exist_ok=True)
    jvm.build(HERE / "Queues.java", CLASSES, [brokers.kafka_jars()])
    results = [measures[name]() for name in chosen]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    sys.exit(main())
