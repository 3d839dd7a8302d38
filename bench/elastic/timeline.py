"""Grows three nodes to six, kills one, and drains back to three, under producers and a group.

The reported load is that of `cluster status`. The measured load, which the picture shows, does not rely on
the balancer: it adds the bytes that a node has served to those that the producers wrote to its open segments.
Its limits are wider because it leaves out the cost of requests. After a move it changes in two steps: the
appends go at once, and the consumers follow when the former leader redirects them.
"""

import statistics
import time
from collections import Counter
from dataclasses import dataclass

import chart
import rig
import samples
from rig import DELAY_SECONDS, judge

PARTITIONS = 24
RECORDS_PER_SECOND = 2000 // rig.SCALE
# The hottest key has almost a quarter of the records, which one node can still carry.
SKEW = 1.2
KILLED = 1
# The limits of the balancer, as multiples of the mean load.
LOAD_HIGH = 1.25
LOAD_LOW = 0.8
# The balancer also counts requests, and may stop right at its limits.
MEASURED_TOLERANCE = 0.1
PAUSE_MS_MAX = 500
CAUSES = dict.fromkeys(("stand_in", "return", "lost_node"), "for the failure") | {"drain": "for a drain"}
CAUSE_COLOURS = ("#332288", "#cc3311", "#999")


@dataclass(frozen=True)
class Phase:
    name: str
    start: float
    end: float
    is_planned: bool


def run() -> bool:
    settings = {"REPLACE_AFTER_MS": DELAY_SECONDS * 1000, "SEGMENT_MAX_BYTES": (4 << 20) // rig.SCALE}
    with rig.start("timeline", 3, settings) as nodes:
        nodes.create_topic(PARTITIONS)
        traffic = rig.Traffic(nodes, PARTITIONS, RECORDS_PER_SECOND, SKEW)
        # The JVM warms up.
        time.sleep(DELAY_SECONDS)
        with samples.sampling(nodes) as taken:
            time.sleep(2 * DELAY_SECONDS)

            growing = time.time()
            nodes.add(3)
            joined = time.time()
            time.sleep(3 * DELAY_SECONDS)
            reported = samples.reported_loads(nodes)
            time.sleep(2 * DELAY_SECONDS)

            killed = time.time()
            nodes.services[KILLED].kill()
            time.sleep(4 * DELAY_SECONDS)
            restarted = time.time()
            nodes.services[KILLED].start()
            nodes.wait_until_ready()
            time.sleep(3 * DELAY_SECONDS)

            draining = time.time()
            for name in ("n5", "n4", "n3"):
                nodes.cli("cluster", "drain", name, "--wait")
            print(f"the three drains took {time.time() - draining:.0f} s")
            time.sleep(2 * DELAY_SECONDS)
        results = [traffic.finish()]
        ticks = traffic.ticks()

    phases = [
        Phase("three nodes join", growing, killed, True),
        Phase(f"n{KILLED} is killed", killed, restarted, False),
        Phase(f"n{KILLED} is back", restarted, draining, True),
        Phase("three drains", draining, ticks[-1]["at"], True),
    ]
    history = samples.intervals(taken, ticks)
    results += [judge_clients(phase, ticks, history) for phase in phases]
    results.append(judge_loads(history, reported, joined + 3 * DELAY_SECONDS))
    picture = rig.LOGS / "elastic.svg"
    picture.write_text(draw(phases, taken, history, ticks))
    print(f"timeline: {picture}")
    return all(results)


def judge_clients(phase: Phase, ticks: list[dict], history: list[samples.Interval]) -> bool:
    before = [tick for tick in ticks if tick["at"] <= phase.start][-1]
    during = [tick for tick in ticks if phase.start < tick["at"] <= phase.end]
    growth = {name: int(during[-1][name] - before[name]) for name in ("failed", "retried", "rebalances")}
    intervals = [interval for interval in history if phase.start < interval.end <= phase.end]
    moves = sum((interval.moves for interval in intervals), Counter())
    copies = sum((interval.copies for interval in intervals), Counter())

    def longest(kind: str) -> float:
        return max((tick[kind]["max"] for tick in during if tick[kind]), default=float("inf"))

    print(f"{phase.name}: moves of partitions: {moves.total()} {dict(moves)}")
    print(f"{phase.name}: copies of sealed segments: {copies.total()} {dict(copies)}")
    print(f"{phase.name}: records that failed: {growth['failed']}, that were retried: {growth['retried']}")
    print(f"{phase.name}: longest time until a consumer had a record, ms: {longest('delivered'):,.0f}")
    pause = f"{phase.name}: longest wait for an acknowledgement, ms"
    rebalances = f"{phase.name}: new assignments of the group's members"
    if not phase.is_planned:
        print(f"{pause}: {longest('acknowledged'):,.0f}\n{rebalances}: {growth['rebalances']}")
        return True
    is_short = judge(pause, longest("acknowledged"), high=PAUSE_MS_MAX)
    return judge(rebalances, growth["rebalances"], high=0) and is_short


def judge_loads(history: list[samples.Interval], reported: dict[str, int | None], deadline: float) -> bool:
    measured = samples.mean_loads(history, sorted(reported), deadline, deadline + DELAY_SECONDS / 2)
    is_even = judge_evenness("measured load", measured, MEASURED_TOLERANCE)
    if None in reported.values() or not any(reported.values()):
        print("reported load: unknown MISSED")
        return False
    return judge_evenness("reported load", reported, 0) and is_even


def judge_evenness(name: str, loads: dict[str, float], tolerance: float) -> bool:
    listed = ", ".join(f"{node} {loads[node] / 1e3:,.0f}" for node in sorted(loads))
    print(f"{name} three delays after the join, kB/s: {listed}")
    mean = statistics.mean(loads.values())
    is_low = judge(f"{name}, highest over the mean", max(loads.values()) / mean, high=LOAD_HIGH + tolerance)
    return (
        judge(f"{name}, lowest over the mean", min(loads.values()) / mean, low=LOAD_LOW - tolerance)
        and is_low
    )


def draw(
    phases: list[Phase], taken: list[samples.Sample], history: list[samples.Interval], ticks: list
) -> str:
    names = sorted(taken[-1].disk_bytes)
    loads = {name: [] for name in names}
    disks = {name: [] for name in names}
    for interval, sample in zip(history, taken[1:], strict=True):
        smoothed = samples.mean_loads(history, names, interval.start - 1, interval.end + 1)
        for name, stored in sample.disk_bytes.items():
            loads[name].append(chart.Point(sample.at, smoothed[name] / 1e6))
            disks[name].append(chart.Point(sample.at, stored / 1e6))

    latencies = {}
    for kind in ("delivered", "acknowledged"):
        reports = [tick for tick in ticks if tick[kind] and taken[0].at <= tick["at"] <= taken[-1].at]
        latencies[kind] = [chart.Point(tick["at"], tick[kind]["p99"]) for tick in reports]

    moves = by_cause({interval.end: interval.moves for interval in history})
    copies = by_cause({interval.end: interval.copies for interval in history})
    panels = [
        chart.Lines("Load of each node: MB/s appended and served", loads, 160),
        chart.Lines("Disk use of each node: MB of segments", disks, 125),
        chart.Lines(
            "Clients' latency: 99th percentile in ms, twice a second", latencies, 100, ("#aaa", "#222")
        ),
        chart.Bars("Partitions moved, which copies nothing", moves, 75, CAUSE_COLOURS),
        chart.Bars("Sealed segments copied", copies, 75, CAUSE_COLOURS),
    ]
    heading = (
        f"From three nodes to six and back: {RECORDS_PER_SECOND / 1000:g} MB/s with skewed keys,"
        f" {PARTITIONS} partitions, a balance delay of {DELAY_SECONDS} s"
    )
    events = {phase.name: phase.start for phase in phases}
    return chart.draw(heading, panels, events, taken[0].at, taken[-1].at)


def by_cause(counts: dict[float, Counter[str]]) -> dict[str, list[chart.Point]]:
    """The reasons are too many to tell apart by colour."""
    series = {"for balance": [], "for the failure": [], "for a drain": []}
    for at, reasons in counts.items():
        for reason, count in reasons.items():
            series[CAUSES.get(reason, "for balance")].append(chart.Point(at, count))
    return series
