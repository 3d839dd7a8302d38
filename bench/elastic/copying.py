"""How fast a lost node's segments are copied, and how much the balancing of disks copies."""

import contextlib
import time
from collections import Counter, defaultdict

import rig
import samples
from rig import DELAY_SECONDS, FACTOR, SCALE, judge

from part import require, wait_for

REPAIR_NODES = 12
REPAIR_PARTITIONS = 48
# So low that the limit decides the rate, and not the disk that the nodes share.
REPAIR_BYTES_PER_SECOND = (512 << 10) // SCALE
REPAIR_TOPIC_BYTES = (320 << 20) // SCALE
REPLACE_AFTER_SECONDS = 5
HOT_NODES = 9
HOT_DELAYS = 12


def repair() -> bool:
    """Twelve nodes and one topic. A node is lost."""
    settings = {
        "REPLACE_AFTER_MS": REPLACE_AFTER_SECONDS * 1000,
        "REPAIR_BYTES_PER_SECOND": REPAIR_BYTES_PER_SECOND,
        "SEGMENT_MAX_BYTES": REPAIR_BYTES_PER_SECOND,
    }
    with rig.start("repair", REPAIR_NODES, settings) as nodes:
        nodes.create_topic(REPAIR_PARTITIONS)
        traffic = rig.Traffic(nodes, REPAIR_PARTITIONS, 8000 // SCALE, skew=0)
        wait_for("the topic to fill", lambda: sum(traffic.ticks()[-1]["bytes"]) >= REPAIR_TOPIC_BYTES)
        is_intact = traffic.finish()

        nodes.services[-1].kill()
        # No copy can begin earlier. The time to notice the loss counts against the rate.
        started = time.monotonic() + REPLACE_AFTER_SECONDS
        lost_bytes = wait_for("the loss to show", lambda: missing_bytes(nodes), 120)
        while (missing := missing_bytes(nodes)) != 0:
            require(time.monotonic() < started + 600, "the repair did not end")
            # It grows as the node's open segments are sealed.
            lost_bytes = max(lost_bytes, missing or 0)
            time.sleep(1)
        seconds = time.monotonic() - started
        require(seconds > 0, "the copies were replaced before their node counted as lost")
    print(f"copied {lost_bytes / 1e6:,.1f} MB in {seconds:.1f} s")
    limits = (REPAIR_NODES - 1) * REPAIR_BYTES_PER_SECOND
    return (
        judge("repair rate over the survivors' limits", lost_bytes / seconds / limits, low=1 / 3)
        and is_intact
    )


def missing_bytes(nodes: rig.Nodes) -> int | None:
    """The size of the copies that sealed segments lack. `None` while the topic's vnode has no leader."""
    try:
        segments = nodes.segments()
    except RuntimeError:
        nodes.check()
        return None
    total = 0
    for segment in segments:
        if segment["state"] == "sealed":
            copies = sum(replica["health"] == "complete" for replica in segment["replicas"])
            total += segment["bytes"] * max(0, FACTOR - copies)
    return total


def copies() -> bool:
    """One hot partition on nine nodes."""
    # A segment stays open for several looks, so its first nodes are known.
    with rig.start("copies", HOT_NODES, {"SEGMENT_MAX_BYTES": (8 << 20) // SCALE}) as nodes:
        nodes.create_topic(1)
        traffic = rig.Traffic(nodes, 1, 3000 // SCALE, skew=0)
        ever_held = defaultdict(set)
        end = time.monotonic() + HOT_DELAYS * DELAY_SECONDS
        while time.monotonic() < end:
            # The listing fails while the topic's vnode moves.
            with contextlib.suppress(RuntimeError):
                segments = nodes.segments("--metadata-only")
                for segment in segments:
                    ever_held[segment["segment"]].update(samples.holders(segment))
            time.sleep(0.5)
        is_intact = traffic.finish()

    stored = Counter()
    copied = 0
    for segment in segments:
        copied += segment["bytes"] * max(0, len(ever_held[segment["segment"]]) - FACTOR)
        for node in samples.holders(segment):
            stored[node] += segment["bytes"]
    print("stored, MB: " + ", ".join(f"{node} {stored[node] / 1e6:,.0f}" for node in sorted(stored)))
    # Copying nothing is easy for a cluster that leaves the partition where it began.
    is_spread = judge("nodes that store a part", len(+stored), low=HOT_NODES)
    return judge("copied over stored bytes", copied / stored.total(), high=1 / 3) and is_spread and is_intact
