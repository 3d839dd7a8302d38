"""How fast a lost node's segments are copied, and how much the balancing of disks copies.

The limit on repairs is so low that the shared disk does not matter. With one hot partition on nine nodes, the
leader stays and gets every segment, so about two ninths of the stored bytes must be copied.
"""

import contextlib
import time
from collections import Counter, defaultdict
from itertools import chain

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
REPLACEMENT_PARTITIONS = 8
REPLACEMENT_TOPIC_BYTES = (100 << 20) // SCALE
HOT_NODES = 9
HOT_DELAYS = 12
LISTINGS_MAX = 120 * DELAY_SECONDS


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
        traffic.wait_for_bytes(REPAIR_TOPIC_BYTES)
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


def replacement() -> bool:
    """A node of four is lost and stays listed. Once its copies are rebuilt, another joins."""
    settings = {"REPLACE_AFTER_MS": REPLACE_AFTER_SECONDS * 1000, "SEGMENT_MAX_BYTES": (1 << 20) // SCALE}
    with rig.start("replacement", 4, settings) as nodes:
        nodes.create_topic(REPLACEMENT_PARTITIONS)
        traffic = rig.Traffic(nodes, REPLACEMENT_PARTITIONS, 8000 // SCALE, skew=0)
        traffic.wait_for_bytes(REPLACEMENT_TOPIC_BYTES)
        is_intact = traffic.finish()

        nodes.services[3].kill()
        wait_for("the loss to show", lambda: missing_bytes(nodes), 120)
        wait_for("the repair", lambda: missing_bytes(nodes) == 0)
        nodes.add(1)
        stored = samples.stored_bytes(follow_segments(nodes, time.monotonic() + 3 * DELAY_SECONDS)[-1])
        require("n3" in samples.reported_loads(nodes), "the dead node is not listed any more")
    print_stored(stored)
    share = stored["n4"] / (stored.total() / 4)
    return judge("the new node's bytes over the mean", share, low=0.8) and is_intact


def copies() -> bool:
    """One hot partition on nine nodes."""
    # A segment stays open for several looks, so its first nodes are known.
    with rig.start("copies", HOT_NODES, {"SEGMENT_MAX_BYTES": (6 << 20) // SCALE}) as nodes:
        nodes.create_topic(1)
        nodes.wait_until_balanced()
        traffic = rig.Traffic(nodes, 1, 3000 // SCALE, skew=0)
        busy = follow_segments(nodes, time.monotonic() + HOT_DELAYS * DELAY_SECONDS)
        is_intact = traffic.finish()
        # Most copies wait until no new segments can even out the disks.
        quiet = follow_segments(nodes, time.monotonic() + 3 * DELAY_SECONDS)

    ever_held = defaultdict(set)
    for segment in chain(*busy, *quiet):
        ever_held[segment["segment"]].update(samples.holders(segment))
    copied = sum(it["bytes"] * max(0, len(ever_held[it["segment"]]) - FACTOR) for it in quiet[-1])
    stored = samples.stored_bytes(quiet[-1])
    print_stored(stored)
    # Copying nothing is easy for a cluster that leaves the partition where it began.
    spread = len(+samples.stored_bytes(busy[-1]))
    is_spread = judge("nodes that had a part when the writes ended", spread, low=HOT_NODES)
    return judge("copied over stored bytes", copied / stored.total(), high=1 / 3) and is_spread and is_intact


def follow_segments(nodes: rig.Nodes, end: float) -> list[list[dict]]:
    """Lists the segments again and again, until `end` and until none has moved for a delay."""
    listings = []
    sealed = {}
    while time.monotonic() < end:
        # The listing fails while the topic's vnode moves.
        with contextlib.suppress(RuntimeError):
            listings.append(nodes.segments("--metadata-only"))
            now = {it["segment"]: set(samples.holders(it)) for it in listings[-1] if it["state"] == "sealed"}
            if any(now.get(segment, holders) != holders for segment, holders in sealed.items()):
                end = max(end, time.monotonic() + DELAY_SECONDS)
            sealed = now
        require(len(listings) < LISTINGS_MAX, "the segments do not stop moving")
        time.sleep(0.5)
    return listings


def print_stored(stored: Counter[str]) -> None:
    print("stored, MB: " + ", ".join(f"{node} {stored[node] / 1e6:,.0f}" for node in sorted(stored)))
