"""Three nodes that can be killed and restarted. `BROKER=kafka` makes them Kafka's, for comparison."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import brokers
import kcat
from part import Service, require, wait_for
from protocol import Connection

BROKER = "kafka" if os.environ.get("BROKER") == "kafka" else "malachi"
NODES = range(3)
GROUP_RESOURCE = 32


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
    ports = brokers.ports_by_node(len(NODES), 4)
    with contextlib.ExitStack() as stack:
        nodes = []
        for node in NODES:
            data = stack.enter_context(tempfile.TemporaryDirectory())
            if BROKER == "kafka":
                command, env = kafka_command(node, ports, data), {}
            else:
                command = [brokers.malachi_binary(), "server"]
                env = brokers.node_env(node, ports, settings or {})
            nodes.append(stack.enter_context(Service(command, logs / f"{name}{node}.log", data, env)))
        cluster = Cluster(nodes, [f"127.0.0.1:{own[0]}" for own in ports])
        cluster.wait_until_ready()
        try:
            yield cluster
        finally:
            # A crash explains a failed test better than the timeout that it causes.
            for service in nodes:
                service.check()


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
    entries = [{"Name": name, "Value": str(value)} for name, value in (configs or {}).items()]
    wanted = {"Name": topic, "NumPartitions": partitions, "ReplicationFactor": -1, "Configs": entries}
    with contextlib.closing(Connection(bootstrap.split(",")[0])) as connection:
        [result] = connection.call("CreateTopics", 4, {"Topics": [wanted], "timeoutMs": 120_000})["Topics"]
    require(result["ErrorCode"] == 0, f"creating {topic} failed: {result}")


def configure_group(bootstrap: str, group: str, configs: dict) -> None:
    """Sends IncrementalAlterConfigs to the first broker."""
    entries = [{"Name": name, "Value": str(value)} for name, value in configs.items()]
    resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": group, "Configs": entries}
    with contextlib.closing(Connection(bootstrap.split(",")[0])) as connection:
        [result] = connection.call("IncrementalAlterConfigs", 1, {"Resources": [resource]})["Responses"]
    require(result["ErrorCode"] == 0, f"configuring {group} failed: {result}")
