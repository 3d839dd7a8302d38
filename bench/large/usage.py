"""What the kernel has counted: CPU time, memory, disk space and packets."""

import os
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

from fleet import Fleet

from part import call

ISOLATED = "BENCHMARK_HAS_OWN_NETWORK"
UNSHARE = ["unshare", "--net"] + ([] if os.geteuid() == 0 else ["--map-root-user"])
SOCKET = re.compile(r"(\S+:\d+)\s+(\S+:\d+)\s+users:.*?pid=(\d+).*\n.*? segs_out:(\d+)")


def isolate_network() -> None:
    """Starts this program again in its own network namespace, whose counters are then the benchmark's."""
    if os.environ.get(ISOLATED):
        call(["ip", "link", "set", "lo", "up"])
    elif subprocess.run([*UNSHARE, "true"], capture_output=True).returncode == 0:
        os.execvpe("unshare", [*UNSHARE, sys.executable, "-B", *sys.argv], os.environ | {ISOLATED: "1"})
    else:
        print("Without a network namespace, the packets and dials include those of other programs.")


def network_counters() -> Counter[str]:
    """By names such as `Tcp:ActiveOpens`."""
    rows = [line.split() for line in Path("/proc/net/snmp").read_text().splitlines()]
    counters = Counter()
    for [protocol, *names], [_, *values] in zip(rows[::2], rows[1::2], strict=True):
        for name, value in zip(names, values, strict=True):
            counters[protocol + name] = int(value)
    return counters


def tcp_packets(nodes: Fleet) -> Counter[tuple[int, int]]:
    """By sender and receiver, on the connections that are open now. Bare acknowledgements count."""
    by_pid = {nodes.pid(node): node for node in nodes.running()}
    sockets = SOCKET.findall(call(["ss", "-tinpH", "state", "established"]))
    owners = {(local, remote): by_pid.get(int(pid)) for local, remote, pid, _ in sockets}
    packets = Counter()
    for local, remote, _, sent in sockets:
        link = (owners[local, remote], owners.get((remote, local)))
        if None not in link:
            packets[link] += int(sent)
    return packets


def cpu_percent(nodes: Fleet, seconds: float) -> dict[int, float]:
    """Waits, and returns how much of a core each node has used meanwhile."""
    before = cpu_seconds(nodes)
    time.sleep(seconds)
    return {node: 100 * (after - before[node]) / seconds for node, after in cpu_seconds(nodes).items()}


def cpu_seconds(nodes: Fleet) -> dict[int, float]:
    # The id is that of `clock_getcpuclockid`. /proc counts in ticks, which are too coarse for an idle node.
    return {node: time.clock_gettime(~nodes.pid(node) << 3 | 2) for node in nodes.running()}


def written_bytes(nodes: Fleet) -> int:
    """What all nodes have written to their disks."""
    texts = [Path(f"/proc/{nodes.pid(node)}/io").read_text() for node in nodes.running()]
    return sum(int(re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE)[0]) for text in texts)


def memory_mib(nodes: Fleet, field: str) -> list[int]:
    """The field is `VmRSS`, or `VmHWM` for its peak."""
    texts = [Path(f"/proc/{nodes.pid(node)}/status").read_text() for node in nodes.running()]
    return [int(found[1]) >> 10 for text in texts if (found := re.search(rf"{field}:\s*(\d+)", text))]


def segment_kib(nodes: Fleet) -> int:
    """Of all nodes, with the directories. Without the journals, whose size is fixed."""
    directories = [Path(service.cwd, "data/log") for service in nodes.services]
    # `du` fails if a file vanishes, but still prints the total.
    done = subprocess.run(["du", "-skc", "--exclude=journal", *directories], capture_output=True, text=True)
    return int(done.stdout.split()[-2])
