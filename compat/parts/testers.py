"""The programs with which Kafka's own system tests check compaction and transactions."""

import re
import signal
from functools import partial
from itertools import zip_longest
from pathlib import Path

import cluster
import jvm
import kcat
from brokers import KAFKA_VERSION, java, kafka_jars
from part import Scenarios, Service, require, wait_for

UPDATES = 100_000
# For each of two partitions. Small transactions must not get through these before the last fault.
INPUTS = 100_000


def finish(tool: Service) -> None:
    wait_for(f"the end of {tool.log}", lambda: tool.process.poll() is not None)
    require(tool.process.returncode == 0, f"the tool failed: see {tool.log}")


def compact(_installed: Path, logs: Path) -> None:
    with cluster.start(logs, settings={"SEGMENT_MAX_BYTES": "64KiB"}) as nodes:
        arguments = f"""org.apache.kafka.tools.LogCompactionTester --bootstrap-server {nodes.bootstrap}
            --messages {UPDATES} --duplicates 10 --percent-deletes 10 --compression-type lz4 --sleep 5"""
        with Service([*java(), *arguments.split()], logs / "tester.log") as tester:
            topic = tester.wait_for_output(r"(?s)(log-cleaner-test-[-\d]+).*Sleeping")[1]
            # The tool sleeps for a fixed time, and also passes if nothing was compacted.
            tester.process.send_signal(signal.SIGSTOP)
            wait_for("compaction", lambda: len(kcat.read(nodes.bootstrap, topic)) < UPDATES / 3, interval=5)
            tester.process.send_signal(signal.SIGCONT)
            finish(tester)
            consumed = int(tester.wait_for_output(r"(?s)(\d+) rows of data consumed.* 0 mismatches")[1])
            require(consumed < UPDATES / 3, f"the tool read {consumed} of {UPDATES} records")


def copier(bootstrap: str, number: int, options: str, log: Path) -> Service:
    arguments = f"""org.apache.kafka.tools.TransactionalMessageCopier --broker-list {bootstrap}
        --input-topic input --input-partition {number} --output-topic output --consumer-group copiers
        --transactional-id copier-{number} --transaction-timeout 20000 --enable-random-aborts {options}"""
    return Service([*jvm.command([kafka_jars()], level="info"), *arguments.split()], log)


def wait_for_commits(copiers: list[Service]) -> None:
    """Waits for five more commits by each. A copier exits when it has no input left, which fails this."""
    starts = {it: len(it.output()) for it in copiers}

    def has_committed(it: Service) -> bool:
        it.check()
        return len(set(re.findall(r'"totalProcessed":(\d+)', it.output()[starts[it] :]))) > 5

    wait_for("commits", lambda: all([has_committed(it) for it in copiers]), interval=0.2)


def copy(mode: str, _installed: Path, logs: Path) -> None:
    with cluster.start(logs) as nodes:
        for topic in ("input", "output"):
            cluster.create_topic(nodes.bootstrap, topic, 2)
        for partition in (0, 1):
            kcat.write(nodes.bootstrap, "input", [f"{partition}:{it}" for it in range(INPUTS)], partition)

        # 40 records need two batches.
        options = f"{mode} --transaction-size 40"
        copiers = [copier(nodes.bootstrap, it, options, logs / f"copier{it}.log") for it in (0, 1)]
        with copiers[0], copiers[1]:
            wait_for_commits(copiers)
            for node in cluster.NODES:
                nodes.kill(node)
                wait_for_commits(copiers)
                nodes.restart(node)
                wait_for_commits(copiers)

        # Both were killed at work. Larger transactions copy the rest, and in a group one member copies all.
        for number in (0,) if mode else (0, 1):
            options = f"{mode} --transaction-size 5000"
            with copier(nodes.bootstrap, number, options, logs / f"successor{number}.log") as successor:
                finish(successor)

        # The last markers follow the reply to the commit.
        def committed() -> list[kcat.Record]:
            records = kcat.read(nodes.bootstrap, "output")
            return records if len({it.key for it in records if int(it.value) == INPUTS - 1}) == 2 else []

        output = sorted(wait_for("the last records", committed, interval=5), key=lambda it: it.partition)
        inputs = ((partition, it) for partition in (0, 1) for it in range(INPUTS))
        for record, expected in zip_longest(output, inputs):
            found = record and (int(record.key), int(record.value))
            require(found == expected, f"{record} is not {expected}")
        written = kcat.read(nodes.bootstrap, "output", committed=False)
        require(len(written) > len(output), "nothing was aborted")


PART = Scenarios(
    title=f"Kafka's system test tools {KAFKA_VERSION}",
    about="Compaction must remove two thirds of the records, with no mismatch. Two copiers abort at random "
    "while each broker is killed, and are then killed too. No record may be lost, repeated or reordered.",
    install=lambda _: kafka_jars(),
    tests={
        "LogCompactionTester": compact,
        "TransactionalMessageCopier": partial(copy, ""),
        "TransactionalMessageCopier in a group": partial(copy, "--group-mode --use-group-metadata"),
    },
)
