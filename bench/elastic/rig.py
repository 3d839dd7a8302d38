"""A cluster that can grow, and the Java clients that load it."""

import contextlib
import json
import os
import re
import shutil
import tempfile
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import brokers
import cluster
import jvm
from part import WORK, Service, call, require, wait_for

HERE = Path(__file__).resolve().parent
CLASSES = WORK / "elastic-benchmark"
LOGS = WORK / "logs/elastic-benchmark"
TOPIC = "events"
FACTOR = 3
LOG_TIMEOUTS = "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.NetworkClient=info"
DELAY_SECONDS = int(os.environ.get("DELAY_SECONDS", "10"))
SCALE = int(os.environ.get("SCALE", "1"))


class Nodes:
    """The first node gets the commands, so it must stay."""

    def __init__(self, stack: contextlib.ExitStack, logs: Path, settings: dict):
        self.stack = stack
        self.logs = logs
        self.settings = settings
        self.services: list[Service] = []
        self.ports: list[list[int]] = []

    @property
    def bootstrap(self) -> str:
        return brokers.addresses(self.ports[:FACTOR], 0)

    def add(self, count: int, volume_bytes: Sequence[int] = ()) -> None:
        """Starts nodes without data, and waits until they have joined.

        Without `volume_bytes`, which is by the nodes' numbers, they share a file system.
        """
        self.ports += brokers.ports_by_node(count, 4)
        seeds = ",".join(f"n{node}@127.0.0.1:{own[1]}" for node, own in enumerate(self.ports[:FACTOR]))
        for node in range(len(self.services), len(self.ports)):
            data = self.stack.enter_context(tempfile.TemporaryDirectory(dir=WORK))
            if volume_bytes:
                call(["mount", "-t", "tmpfs", "-o", f"size={volume_bytes[node]}", "tmpfs", data])
                self.stack.callback(call, ["umount", data])
            env = brokers.node_env(node, self.ports, self.settings | {"SEED_NODES": seeds})
            service = Service([brokers.malachi_binary(), "server"], self.logs / f"n{node}.log", data, env)
            self.services.append(self.stack.enter_context(service))
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            self.check()
            addresses = brokers.addresses(self.ports, 0).split(",")
            running = [address for address, it in zip(addresses, self.services, strict=True) if it.process]
            return all(brokers.broker_count(address) == len(running) for address in running)

        wait_for("the nodes to list each other", is_ready, brokers.START_SECONDS)

    def explain_balance(self) -> dict:
        return json.loads(self.cli("explain", "balance", "--json"))

    def wait_until_balanced(self) -> None:
        wait_for(
            "the cluster to be balanced", lambda: self.explain_balance()["cause"] == "balanced", interval=1
        )

    def check(self) -> None:
        for service in self.services:
            service.check()

    def cli(self, *arguments: str) -> str:
        env = {"MALACHI_PORT": str(self.ports[0][2]), "MALACHI_PROFILE": "none"}
        return call([brokers.malachi_binary(), *arguments], env=env)

    def create_topic(self, partitions: int) -> None:
        cluster.create_topic(self.bootstrap, TOPIC, partitions)

    def segments(self, *options: str) -> list[dict]:
        return json.loads(self.cli("segment", "ls", TOPIC, "--json", *options))

    def metrics(self, node: int) -> dict[str, float]:
        """Each series by its name and labels. Empty if the node does not answer."""
        url = f"http://127.0.0.1:{self.ports[node][3]}/metrics"
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(
                urllib.request.Request(url, headers={"Accept": "text/plain"}), timeout=5
            ) as reply:
                text = reply.read().decode()
        except OSError:
            return {}
        return {name: float(value) for name, value in re.findall(r"^(malachi_\S+) (\S+)$", text, re.M)}

    def disk_bytes(self, node: int) -> int:
        """Without the journal, whose size is fixed. The nodes may share their file system."""
        total = 0
        for directory, _, names in os.walk(Path(self.services[node].cwd, "data/log")):
            if Path(directory).name == "journal":
                continue
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    total += Path(directory, name).stat().st_blocks * 512
        return total


@contextlib.contextmanager
def start(part: str, count: int, settings: dict, volume_bytes: Sequence[int] = ()) -> Iterator[Nodes]:
    logs = LOGS / part
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    common = {"BALANCE_DELAY_MS": DELAY_SECONDS * 1000, "DASHBOARD_AUTH_ENABLED": "false"}
    with contextlib.ExitStack() as stack:
        nodes = Nodes(stack, logs, common | settings)
        nodes.add(count, volume_bytes)
        yield nodes
        nodes.check()


class Traffic:
    """Runs `Traffic.java` until `finish`, or until the nodes stop."""

    def __init__(
        self, nodes: Nodes, partitions: int, records_per_second: int, skew: float, only: Sequence[int] = ()
    ):
        CLASSES.mkdir(parents=True, exist_ok=True)
        jvm.build(HERE / "Traffic.java", CLASSES, [brokers.kafka_jars()])
        self.stop_file = nodes.logs / "stop"
        arguments = [nodes.bootstrap, TOPIC, partitions, records_per_second, skew, self.stop_file, *only]
        command = [
            *jvm.command([CLASSES, brokers.kafka_jars()]),
            LOG_TIMEOUTS,
            "Traffic",
            *map(str, arguments),
        ]
        self.service = nodes.stack.enter_context(Service(command, nodes.logs / "clients.log"))
        self.service.wait_for_output(r'"delivered":\{')

    def lines(self, first_key: str) -> list[dict]:
        found = re.findall(rf'^(\{{"{first_key}".*)\n', self.service.output(), re.M)
        return [json.loads(line) for line in found]

    def ticks(self) -> list[dict]:
        return self.lines("at")

    def wait_for_bytes(self, count: int) -> None:
        wait_for("the topic to fill", lambda: sum(self.ticks()[-1]["bytes"]) >= count)

    def finish(self) -> bool:
        """Lets the group catch up. Returns whether it has read every record once, in its key's order."""
        self.stop_file.touch()
        require(self.service.process.wait(300) == 0, f"the clients failed: see {self.service.log}")
        [summary] = self.lines("read")
        print(f"records read: {summary.pop('read'):,}")
        summary["that a producer could not send"] = self.ticks()[-1]["failed"]
        return all([judge(f"records {name}", count, high=0) for name, count in summary.items()])


def judge(name: str, value: float, low: float | None = None, high: float | None = None) -> bool:
    """Prints a figure with its one limit, and returns whether it keeps it."""
    is_met = value >= low if high is None else value <= high
    target = f"at least {low:.4g}" if high is None else f"at most {high:.4g}"
    figure = f"{value:,}" if isinstance(value, int) else f"{value:,.2f}"
    print(f"{name}: {figure} (target: {target}){'' if is_met else ' MISSED'}")
    return is_met
