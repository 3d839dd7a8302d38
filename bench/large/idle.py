"""Three nodes with many partitions that were written once, against three nodes without them."""

import time
from statistics import mean

import fleet
import rig
import usage
import zones
from clients import Client, partitions_of
from fleet import Fleet
from steps import Steps

from part import require

PARTS = ["cpu", "disk", "pause"]
NODES = 3
SETTINGS = {"MEMORY_LIMIT": "4GiB"}
TOPICS = max(1, 250 // rig.SCALE)
PARTITIONS = 100
BUSY = partitions_of(["busy"], 60)
WINDOW_SECONDS = 10
IDLE_WINDOWS = 3
# A node that writes more than this in a window is still catching up, with the `copy.meta` files for example.
IDLE_WRITE_BYTES_MAX = 1 << 20
CATCH_UP_WINDOWS_MAX = 60


def run(steps: Steps, parts: list[str]) -> None:
    empty = measure(steps, parts, topics=0) if parts != ["disk"] else {}
    full = measure(steps, parts, TOPICS)
    with steps.step("with the idle partitions, over the empty cluster"):
        for name, limit in [("CPU", 2), ("pause", 1.5)]:
            if name in empty and name in full:
                steps.judge(name, full[name] / empty[name], high=limit)


def measure(steps: Steps, parts: list[str], topics: int) -> dict[str, float]:
    figures = {}
    count = topics * PARTITIONS
    with fleet.start(steps, f"idle-{count}", NODES, SETTINGS) as nodes:
        client = Client(nodes)
        kib_before = usage.segment_kib(nodes)
        with steps.step(f"create {count:,} partitions, and write a record to each"):
            names = [f"idle-{number}" for number in range(topics)]
            client.create_topics(names, PARTITIONS)
            client.write(partitions_of(names, PARTITIONS))
        if "cpu" in parts:
            with steps.step("idle"):
                figures["CPU"] = idle_cpu(nodes)
        if "disk" in parts and topics:
            with steps.step("disk space"):
                if "cpu" not in parts:
                    time.sleep(2 * WINDOW_SECONDS)
                each = (usage.segment_kib(nodes) - kib_before) / (count * rig.FACTOR)
                steps.judge("KiB for each replica", each, high=24)
        if "pause" in parts:
            with steps.step(f"kill a node under {len(BUSY)} busy partitions"):
                client.create_topics([BUSY[0].topic], len(BUSY))
                victim = zones.choose_primary(nodes, client, BUSY)
                figures["pause"] = client.longest_pause(BUSY, lambda: nodes.kill(victim))
                print(f"the pause, s: {figures['pause']:.2f}")
        zones.read_back(steps, [client])
    return figures


def idle_cpu(nodes: Fleet) -> float:
    catching_up = []
    for _ in range(CATCH_UP_WINDOWS_MAX):
        before = usage.written_bytes(nodes)
        percent = window_cpu(nodes)
        if usage.written_bytes(nodes) - before <= NODES * IDLE_WRITE_BYTES_MAX:
            break
        catching_up.append(percent)
    require(len(catching_up) < CATCH_UP_WINDOWS_MAX, "the idle nodes do not stop writing")
    if catching_up:
        seconds = len(catching_up) * WINDOW_SECONDS
        print(f"the nodes write for another {seconds} s, with {mean(catching_up):.2f} % of a core each")
    percents = [window_cpu(nodes) for _ in range(IDLE_WINDOWS)]
    series = ", ".join(f"{percent:.2f}" for percent in percents)
    print(f"% of a core on each node, every {WINDOW_SECONDS} s: {series}")
    print(f"resident memory, MiB: {usage.memory_mib(nodes, 'VmRSS')}")
    return mean(percents)


def window_cpu(nodes: Fleet) -> float:
    return mean(usage.cpu_percent(nodes, WINDOW_SECONDS).values())
