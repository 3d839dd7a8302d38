"""Measures the bytes that consumers cause between three zones.

Each zone has one kcat consumer. The same load without consumers shows what replication sends, and all other
TCP payload between two zones counts against them. BINARY names a build of Malachi. It needs Linux's `ss`.
"""

import argparse
import contextlib
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "compat"))

import brokers
import records
from part import Service, call, require, spawn, wait_for
from servers import PARTITIONS

ZONES = "abc"


class Cluster:
    def __init__(self, nodes: int, scratch: Path):
        self.scratch = scratch
        self.binary = brokers.malachi_binary()
        self.ports = brokers.ports_by_node(nodes, 4)
        self.bootstrap = brokers.addresses(self.ports, 0)
        self.nodes = []
        for node in range(nodes):
            data = scratch / str(node)
            data.mkdir()
            settings = {"NODE_ATTRIBUTES": f"zone={zone_of(node)}", "SPREAD_BY": "zone"}
            env = brokers.node_env(node, self.ports, settings | {"INITIAL_VNODES": nodes})
            self.nodes.append(Service([self.binary, "server"], data.with_suffix(".log"), data, env))

    def create(self, topic: str) -> None:
        env = {"MALACHI_PORT": str(self.ports[0][2]), "MALACHI_PROFILE": "none"}
        call([self.binary, "topic", "create", topic, "--partitions", str(PARTITIONS)], env=env)

    def kcat(self, topic: str, *options: str) -> list[str]:
        return ["kcat", "-q", "-b", self.bootstrap, "-t", topic, *options]

    def produce(self, topic: str, rate: int, count: int) -> None:
        command = self.kcat(topic, "-P", "-K|", "-Xenable.idempotence=true")
        start = time.monotonic()
        with subprocess.Popen(command, stdin=subprocess.PIPE) as producer:
            for number, line in enumerate(records.lines(count)):
                ahead = start + number / rate - time.monotonic()
                if ahead > 0.001:
                    producer.stdin.flush()
                    time.sleep(ahead)
                producer.stdin.write(line)
        require(producer.returncode == 0, "the producer failed")

    def measure(self, consumers: str, rate: int, count: int) -> int:
        """The bytes that cross a zone during one load. `consumers` is `none`, `plain` or `rack`."""
        topic = f"{consumers}-{rate}"
        self.create(topic)
        zones = {service.process.pid: zone_of(node) for node, service in enumerate(self.nodes)}
        before = crossing_bytes(zones)
        outputs = {} if consumers == "none" else {zone: self.scratch / zone for zone in ZONES}
        with contextlib.ExitStack() as stack:
            for zone, output in outputs.items():
                rack = [f"-Xclient.rack={zone}"] if consumers == "rack" else []
                command = self.kcat(topic, "-Cu", "-f%p|%k|\n", *rack)
                zones[stack.enter_context(spawn(command, output)).pid] = zone
            self.produce(topic, rate, count)
            for output in outputs.values():
                await_records(output, count)
            after = crossing_bytes(zones)
        require(before.keys() <= after.keys(), "a peer connection has closed, and its count is lost")
        return (after - before).total()


def zone_of(node: int) -> str:
    return ZONES[node % len(ZONES)]


def await_records(output: Path, count: int) -> None:
    wait_for("the records", lambda: output.read_bytes().count(b"\n") >= count, interval=0.2)
    with output.open("rb") as lines:
        records.verify(lines, count, has_values=False)


def sockets() -> Iterator[tuple[str, str, int, int]]:
    """Each TCP socket's own and remote address, its process, and the bytes that it has received."""
    for line in call(["ss", "-tinpHO"]).replace("[::ffff:127.0.0.1]", "127.0.0.1").splitlines():
        if owner := re.search(r"pid=(\d+)", line):
            own, remote = line.split()[3:5]
            received = re.search(r"bytes_received:(\d+)", line)
            yield own, remote, int(owner[1]), int(received[1]) if received else 0


def crossing_bytes(zones: dict[int, str]) -> Counter:
    """What each socket has received from another zone. `zones` has the processes that count."""
    ends = {(own, remote): (zones[pid], size) for own, remote, pid, size in sockets() if pid in zones}
    crossing = Counter()
    for (own, remote), (zone, size) in ends.items():
        if (remote, own) in ends and ends[remote, own][0] != zone:
            crossing[own, remote] = size
    return crossing


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rates", type=int, nargs="+", help="records per second")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--plain", action="store_true", help="also measure consumers without a rack")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        cluster = Cluster(arguments.nodes, Path(scratch))
        with brokers.serve(cluster.nodes, cluster.bootstrap):
            for rate in arguments.rates:
                count = rate * arguments.seconds
                consumed = len(ZONES) * count * records.VALUE_BYTES
                replication = cluster.measure("none", rate, count)
                print(f"{rate} records/s: {consumed} bytes consumed, {replication} replicated", flush=True)
                for consumers in ["rack", "plain"] if arguments.plain else ["rack"]:
                    crossing = cluster.measure(consumers, rate, count) - replication
                    print(f"  {consumers}: {crossing} bytes cross, or {crossing / consumed:.1%}", flush=True)


if __name__ == "__main__":
    main()
