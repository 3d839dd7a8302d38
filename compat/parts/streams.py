"""Kafka Streams with `exactly_once_v2`."""

import shutil
from pathlib import Path

import cluster
import jvm
import kcat
from brokers import KAFKA_VERSION
from counting import Counting
from part import Scenarios, Service, require, wait_for

CHANGELOG = "count-totals-changelog"


def install(directory: Path) -> None:
    jars = jvm.install(directory / "jars", [f"org.apache.kafka:kafka-streams:{KAFKA_VERSION}", jvm.LOGGER])
    jvm.build(Path(__file__).parent / "streams_files/Count.java", directory, [jars])


def count(installed: Path, logs: Path) -> None:
    with cluster.start(logs) as nodes:
        # A killed JVM leaves its copy of RocksDB's library in the temporary directory.
        java = [*jvm.command([installed, installed / "jars"], level="info"), f"-Djava.io.tmpdir={logs}"]
        first, second = (
            Service([*java, "Count", nodes.bootstrap, name], logs / f"{name}.log", logs)
            for name in ("first", "second")
        )
        counting = Counting(nodes, logs, [first, second])
        with first, second:
            first.wait_for_output("has joined")
            second.wait_for_output("has joined")
            counting.send()
            counting.kill_each_broker()

            # No producer takes over this worker's transactional id, so its transaction must time out.
            with counting.open_transaction():
                second.kill()
            with counting.open_transaction():
                first.kill()
            first.start()
            counting.verify_state()
            require(len(counting.read(committed=False)) > counting.sent.total(), "no count was aborted")

            first.kill()
            shutil.rmtree(logs / "first")
            limit = counting.sent.total() / 4
            wait_for("compaction", lambda: len(kcat.read(nodes.bootstrap, CHANGELOG)) < limit, interval=2)
            first.start()
            counting.verify_state()


PART = Scenarios(
    title=f"Kafka Streams {KAFKA_VERSION}",
    about="Two workers repartition and count with `exactly_once_v2`. Each broker and each worker is killed "
    "during a transaction. Then the state directory is deleted, and restored from the compacted changelog.",
    install=install,
    tests={"exact counts": count},
)
