"""Six nodes, and four hot partitions that share a leader.

Their twelve replicas cannot be divided evenly, because a leader also serves the group. The best that is
possible leaves the busiest node at 1.1 to 1.2 times the mean.
"""

import contextlib
import statistics
import time

import moves
import rig
import samples
from rig import DELAY_SECONDS, judge
from timeline import LOAD_HIGH, MEASURED_TOLERANCE

from protocol import Connection

NODES = 6
HOT_PARTITIONS = 4
PARTITIONS = NODES * HOT_PARTITIONS


def run() -> bool:
    with rig.start("hot", NODES, {}) as nodes:
        nodes.create_topic(PARTITIONS)
        nodes.wait_until_balanced()
        with contextlib.closing(Connection(nodes.bootstrap.split(",")[0])) as admin:
            hot = [it["PartitionIndex"] for it in moves.describe(admin) if it["LeaderId"] == 1]
        traffic = rig.Traffic(nodes, PARTITIONS, 2000 // rig.SCALE, skew=0, only=hot)
        deadline = next(tick["at"] for tick in traffic.ticks() if any(tick["bytes"])) + 3 * DELAY_SECONDS
        with samples.sampling(nodes) as taken:
            time.sleep(max(0, deadline - time.time()))
            leaders = {writers[0] for writers in samples.open_segments(nodes).values()}
            reported = samples.reported_loads(nodes)
            time.sleep(DELAY_SECONDS / 2)
        explained = nodes.explain_balance()
        results = [traffic.finish()]
        history = samples.intervals(taken, traffic.ticks())

    print(f"explain balance: {explained['cause']}: {explained['detail']}")
    results.append(judge("leaders of the hot partitions", len(leaders), low=HOT_PARTITIONS))
    measured = samples.mean_loads(history, sorted(reported), deadline, deadline + DELAY_SECONDS / 2)
    results.append(judge_peak("reported load", reported, LOAD_HIGH))
    results.append(judge_peak("measured load", measured, LOAD_HIGH + MEASURED_TOLERANCE))
    return all(results)


def judge_peak(name: str, loads: dict[str, float], high: float) -> bool:
    listed = ", ".join(f"{node} {loads[node] / 1e3:,.0f}" for node in sorted(loads))
    print(f"{name} after three delays, kB/s: {listed}")
    peak = max(loads.values()) / statistics.mean(loads.values())
    return judge(f"{name}, highest over the mean", peak, high=high)
