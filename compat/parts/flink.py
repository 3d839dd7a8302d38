"""Flink with an exactly-once sink."""

from functools import partial
from pathlib import Path

import cluster
import jvm
from counting import Counting
from part import Scenarios, Service, require, wait_for

VERSION, CONNECTOR = "2.2.0", "5.0.0-2.2"
MODULES = [f"{name}:{VERSION}" for name in ("clients", "streaming-java", "connector-base")]


def install(directory: Path) -> None:
    coordinates = [f"org.apache.flink:flink-{it}" for it in (f"connector-kafka:{CONNECTOR}", *MODULES)]
    jars = jvm.install(directory / "jars", [*coordinates, jvm.LOGGER])
    jvm.build(Path(__file__).parent / "flink_files/Count.java", directory, [jars])


def count(naming: str, installed: Path, logs: Path) -> None:
    with cluster.start(logs) as nodes:
        java = [*jvm.command([installed, installed / "jars"], "512m", "info"), f"-Djava.io.tmpdir={logs}"]
        worker = Service([*java, "Count", nodes.bootstrap, naming], logs / "flink.log", logs)
        counting = Counting(nodes, logs, [worker])
        with worker:
            counting.send()
            counting.kill_each_broker()
            counting.verify()

            start = len(worker.output())
            with counting.open_transaction():
                held = worker.wait_for_output(r"checkpoint (\d+) holds (\S+) (\d+)\n", start)
                metadata = f"checkpoints/*/chk-{held[1]}/_metadata"
                worker.command += wait_for("the checkpoint", lambda: list(logs.glob(metadata)))
                worker.kill()
            last = (held[2].encode(), held[3].encode())
            pending = {it for it in counting.read(committed=False) if (it.key, it.value) == last}
            require(pending and pending.isdisjoint(counting.read()), f"{last} is not in an open transaction")

            # The brokers must find the transaction on their disks.
            for node in cluster.NODES:
                nodes.kill(node)
            nodes.restart(*cluster.NODES)
            worker.start()
            counting.verify_state()
            require(pending.issubset(counting.read()), f"the new process did not commit {pending}")


PART = Scenarios(
    title=f"Flink {VERSION} with its Kafka connector {CONNECTOR}",
    about="A job counts into an exactly-once sink. Each broker is killed during a transaction. Then Flink "
    "and all brokers are killed between a checkpoint and its commit, which a new process must complete.",
    install=install,
    tests={f"{it.lower()} transactional ids": partial(count, it) for it in ("INCREMENTING", "POOLING")},
)
