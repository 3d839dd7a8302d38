"""Three nodes that can be killed and restarted. `BROKER=kafka` makes them Kafka's, for comparison."""

import contextlib
import os
import socket
import struct
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import brokers
import kcat
from part import Service, require, wait_for

BROKER = "kafka" if os.environ.get("BROKER") == "kafka" else "malachi"
NODES = range(3)


@dataclass(frozen=True)
class Cluster:
    nodes: list[Service]
    addresses: list[str]
    """Each node's Kafka port, which needs no login."""

    @property
    def bootstrap(self) -> str:
        return ",".join(self.addresses)

    def kill(self, node: int) -> None:
        self.nodes[node].check()
        self.nodes[node].kill()

    def restart(self, *killed: int) -> None:
        """Starts nodes on their data, and waits until they have rejoined."""
        for node in killed:
            self.nodes[node].start()
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        def lists_all(node: int) -> bool:
            self.nodes[node].check()
            return {self.addresses[it] for it in self.running()} <= kcat.brokers(self.addresses[node])

        wait_for("the nodes to list each other", lambda: all(map(lists_all, self.running())))

    def running(self) -> list[int]:
        return [node for node in NODES if self.nodes[node].process]

    def cli(self, node: int = 0) -> dict[str, str]:
        """The variables with which `brokers.malachi_binary()` reaches a node."""
        return {"MALACHI_PORT": self.nodes[node].env["MALACHI_TCP_PORT"], "MALACHI_PROFILE": "none"}


@contextlib.contextmanager
def start(logs: Path, name: str = "node", settings: dict | None = None) -> Iterator[Cluster]:
    """Runs a cluster without data. `settings` are Malachi's, without their prefix."""
    free = brokers.free_ports(4 * len(NODES))
    ports = [free[node :: len(NODES)] for node in NODES]
    with contextlib.ExitStack() as stack:
        nodes = []
        for node in NODES:
            data = stack.enter_context(tempfile.TemporaryDirectory())
            if BROKER == "kafka":
                command, env = kafka_command(node, ports, data), {}
            else:
                command, env = [brokers.malachi_binary(), "server"], malachi_env(node, ports, settings or {})
            nodes.append(stack.enter_context(Service(command, logs / f"{name}{node}.log", data, env)))
        cluster = Cluster(nodes, [f"127.0.0.1:{own[0]}" for own in ports])
        cluster.wait_until_ready()
        try:
            yield cluster
        finally:
            # A crash explains a failed test better than the timeout that it causes.
            for service in nodes:
                service.check()


def malachi_env(node: int, ports: list[list[int]], settings: dict) -> dict[str, str]:
    port, peer, native, http = ports[node]
    own = {
        "NODE_NAME": f"n{node}",
        "SEED_NODES": ",".join(f"n{it}@127.0.0.1:{ports[it][1]}" for it in NODES),
        "CLUSTER_SECRET": "secret of the compatibility tests",
        "PEER_PORT": peer,
        "PEER_ADDRESS": f"127.0.0.1:{peer}",
        "CONNECTION_THREADS": 2,
    }
    return brokers.malachi_env(port, native, http, own | settings)


def kafka_command(node: int, ports: list[list[int]], data: str) -> list:
    settings = f"""
        node.id={node}
        controller.quorum.voters={",".join(f"{it}@127.0.0.1:{ports[it][1]}" for it in NODES)}
        listeners=PLAINTEXT://127.0.0.1:{ports[node][0]},CONTROLLER://127.0.0.1:{ports[node][1]}
        default.replication.factor=3
        min.insync.replicas=2
        transaction.max.timeout.ms=3600000
    """
    return brokers.format_kafka(data, settings, "512m")


def create_topic(bootstrap: str, topic: str, partitions: int, configs: dict | None = None) -> None:
    """Sends CreateTopics to the first broker, which is much cheaper than starting `kafka-topics.sh`."""

    def string(value: object) -> bytes:
        return struct.pack(">h", len(str(value))) + str(value).encode()

    pairs = [string(name) + string(value) for name, value in (configs or {}).items()]
    # CreateTopics, version 4, correlation id, empty client id, one topic.
    request = struct.pack(">hhihi", 19, 4, 0, 0, 1) + string(topic)
    # The default replication factor, no assignments, the configs, a timeout, no dry run.
    request += struct.pack(">ihii", partitions, -1, 0, len(pairs)) + b"".join(pairs)
    request += struct.pack(">i?", 120_000, False)
    host, port = bootstrap.split(",")[0].rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=150) as stream, stream.makefile("rb") as reply:
        stream.sendall(struct.pack(">i", len(request)) + request)
        # The error follows the correlation id, the throttle time, the count and the name.
        error = reply.read(int.from_bytes(reply.read(4), "big"))[12 + len(string(topic)) :]
    require(error[:2] == b"\0\0", f"creating {topic} failed: {error!r}")
