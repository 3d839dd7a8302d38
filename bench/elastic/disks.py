"""Five nodes, of which one has a quarter of the others' space. Mounting their volumes needs root.

They take about 10 GB of memory. The small one is fuller by its journal, by the balancer's slack and by the
writes between two passes, each of which is about 5% of so small a disk.
"""

import shutil
import time
from pathlib import Path

import rig
from rig import DELAY_SECONDS, judge

from part import require

# SCALE does not apply, because a node's journal and Raft log do not shrink with it.
VOLUME_BYTES = [3 << 30] * 4 + [768 << 20]
SMALL = 4
PARTITIONS = 10
RECORDS_PER_SECOND = 12_000
# An equal share of three replicas would not fit on the small volume.
TOPIC_BYTES = 1200 << 20
# The journal, the balancer's slack and the writes between its passes each take 5% of the small volume.
GAP_POINTS_MAX = 15
FILLED_FRACTION = 0.97
# Above this, the volume fills slowly enough for a node to give up its partitions.
SLOW_FROM_FRACTION = 0.75
FAST_BYTES_PER_SECOND = 32 << 20
SLOW_BYTES_PER_SECOND = 4 << 20
# A node lets no segment grow into this part of a small volume.
HEADROOM = 1 / 8


def run() -> bool:
    with rig.start("disks", len(VOLUME_BYTES), {"SEGMENT_MAX_BYTES": 2 << 20}, VOLUME_BYTES) as nodes:
        nodes.create_topic(PARTITIONS)
        traffic = rig.Traffic(nodes, PARTITIONS, RECORDS_PER_SECOND, skew=0)
        traffic.wait_for_bytes(TOPIC_BYTES)
        fractions = used_fractions(nodes, "under load")

        fill(nodes)
        time.sleep(DELAY_SECONDS)
        used_fractions(nodes, "after another program has filled the small volume")
        results = [traffic.finish()]
        failures = sum(failed_writes(nodes, node) for node in range(len(VOLUME_BYTES)))

    gap = 100 * (max(fractions) - min(fractions))
    results.append(judge("fullest less emptiest disk, percentage points", gap, high=GAP_POINTS_MAX))
    results.append(judge("failed writes to a disk", failures, high=0))
    return all(results)


def used_fraction(nodes: rig.Nodes, node: int) -> float:
    usage = shutil.disk_usage(nodes.services[node].cwd)
    return usage.used / (usage.total * (1 - HEADROOM))


def used_fractions(nodes: rig.Nodes, when: str) -> list[float]:
    fractions = [used_fraction(nodes, node) for node in range(len(VOLUME_BYTES))]
    print(f"used {when}: " + ", ".join(f"n{node} {part:.0%}" for node, part in enumerate(fractions)))
    return fractions


def fill(nodes: rig.Nodes) -> None:
    """Takes the small volume's space, also what its node frees."""
    with Path(nodes.services[SMALL].cwd, "ballast").open("wb", buffering=0) as ballast:
        while (used := used_fraction(nodes, SMALL)) < FILLED_FRACTION:
            ballast.write(
                bytes(FAST_BYTES_PER_SECOND if used < SLOW_FROM_FRACTION else SLOW_BYTES_PER_SECOND)
            )
            time.sleep(1)


def failed_writes(nodes: rig.Nodes, node: int) -> int:
    counters = ("malachi_disk_failures_total", "malachi_storage_failures_total")
    metrics = nodes.metrics(node)
    require(metrics, f"n{node} has no metrics")
    return int(sum(value for name, value in metrics.items() if name.startswith(counters)))
