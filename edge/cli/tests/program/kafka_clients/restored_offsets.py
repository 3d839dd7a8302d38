"""Reads restored topics with librdkafka's defaults, from offsets of their originals.

mod.rs starts the broker.
"""

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

from confluent_kafka import AcknowledgeType, Consumer, KafkaError, Producer, ShareConsumer, TopicPartition

DEADLINE_SECONDS = 60
BROKER = {"bootstrap.servers": os.environ["BOOTSTRAP"]}
# `empty` has no record in the backup, `expired` loses the restored ones, and the source adds a partition to
# `fixed`.
PARTITIONS = {"fixed": 3, "elastic": 2, "empty": 1, "expired": 1}
SHARE_GROUPS = {"queue": "false", "ordered": "true"}


def main() -> None:
    for topic in ["fixed", "empty", "expired", "jobs"]:
        malachi(f"topic create {topic} --partitions {2 if topic == 'fixed' else 1}")
    malachi("topic create elastic")
    malachi("range split elastic 0 --yes")
    for topic in ["fixed", "elastic", "expired", "jobs"]:
        write(topic, "old", 5)
    commit("done", [TopicPartition("fixed", partition, 5, "note") for partition in range(2)])
    commit("behind", [TopicPartition(topic, 0, 3) for topic in ["fixed", "expired"]])
    for group, is_ordered in SHARE_GROUPS.items():
        malachi(f"config set --group {group} share.auto.offset.reset=earliest malachi.key.order={is_ordered}")
    release_first_job("busy")
    malachi("backup create backup")
    malachi("topic alter fixed --partitions 3 --yes")

    # The second restore of this backup must also pass the records that followed the first.
    for generation in ["first", "second"]:
        for topic in PARTITIONS:
            write(topic, "lost", 3)
        stored = ends()
        for topic in [*PARTITIONS, "jobs"]:
            malachi(f"topic delete {topic} --purge --force --yes")
        malachi("restore backup --force")
        check_groups()
        malachi("topic alter fixed --partitions 3 --yes")
        malachi("topic alter expired --retention 1ms --yes")
        wait_for(lambda: describe("expired")["range_list"][0]["segments"] == 0)
        malachi("topic alter expired --retention off")
        with reader(stored) as early:
            equal(read(early, len(stored)), [])
            expected = sorted(line for topic in PARTITIONS for line in write(topic, generation, 5))
            equal(read(early, len(stored)), expected)
        with reader(stored) as late:
            equal(read(late, len(stored)), expected)
        equal([it["records"] for it in describe("fixed")["range_list"]], [10, 10, 5])
        equal([lag("fixed", "done"), lag("fixed", "behind")], [15, 22])

    write("jobs", "new", 1)
    equal(lag("jobs", "busy"), 2)
    for group in SHARE_GROUPS:
        equal(take_jobs(group, 6), [f"old{number}" for number in range(5)] + ["new0"])
    equal(len(malachi("consume fixed --fail-on-loss").split()), 25)
    equal(malachi("consume fixed --partition 0 --last 6").split()[:2], ["old4", "second0"])
    malachi("cluster health")


def check_groups() -> None:
    with reader([], "done") as consumer:
        for found in consumer.committed([TopicPartition("fixed", it) for it in range(2)], DEADLINE_SECONDS):
            _, end = consumer.get_watermark_offsets(found, DEADLINE_SECONDS)
            equal((found.offset, found.metadata), (end, "note"))
    equal([lag("fixed", "done"), lag("fixed", "behind")], [0, 7])
    equal([it["records"] for it in describe("fixed")["range_list"]], [5, 5])


def write(topic: str, prefix: str, count: int) -> list[str]:
    """Writes `count` records to each partition, or to each of several keys. Returns them as `read` would."""
    values = [f"{prefix}{number}" for number in range(count)]
    if topic == "elastic":
        lines = [f"key-{key}:{value}" for key in range(8) for value in values]
        malachi("produce elastic -K:", "\n".join(lines))
        return [f"{topic} {line}" for line in lines]
    producer = Producer(BROKER)
    partitions = producer.list_topics(topic, DEADLINE_SECONDS).topics[topic].partitions
    for partition in partitions:
        for value in values:
            producer.produce(topic, value, str(partition), partition)
    equal(producer.flush(DEADLINE_SECONDS), 0)
    return [f"{topic} {partition}:{value}" for partition in partitions for value in values]


def ends() -> list[TopicPartition]:
    """The offsets that a reader of all records has stored."""
    places = [TopicPartition(topic, it) for topic, count in PARTITIONS.items() for it in range(count)]
    with reader([]) as consumer:
        for place in places:
            _, place.offset = consumer.get_watermark_offsets(place, DEADLINE_SECONDS)
    return places


@contextlib.contextmanager
def reader(offsets: list[TopicPartition], group: str = "reader") -> Iterator[Consumer]:
    settings = {"group.id": group, "enable.auto.commit": False, "enable.partition.eof": True}
    with contextlib.closing(Consumer(BROKER | settings)) as consumer:
        consumer.assign(offsets)
        yield consumer


def read(consumer: Consumer, partitions: int) -> list[str]:
    """Reads until that many partitions have reported their high watermark as their end."""
    lines = []
    ended = set()
    while len(ended) < partitions:
        record = consumer.poll(DEADLINE_SECONDS)
        assert record is not None, f"only {ended} have ended, after {lines}"
        place = TopicPartition(record.topic(), record.partition())
        if not record.error():
            lines.append(f"{place.topic} {record.key().decode()}:{record.value().decode()}")
            continue
        equal(record.error().code(), KafkaError._PARTITION_EOF)
        if record.offset() == consumer.get_watermark_offsets(place)[1]:
            ended.add((place.topic, place.partition))
    return sorted(lines)


def commit(group: str, offsets: list[TopicPartition]) -> None:
    with reader([], group) as consumer:
        consumer.commit(offsets=offsets, asynchronous=False)


def release_first_job(group: str) -> None:
    """Finishes the others, which leaves outcomes above the group's start."""
    malachi(f"config set --group {group} share.auto.offset.reset=earliest")
    settings = {"group.id": group, "share.acknowledgement.mode": "explicit"}
    with contextlib.closing(ShareConsumer(BROKER | settings)) as worker:
        worker.subscribe(["jobs"])
        jobs = worker.poll(DEADLINE_SECONDS)
        equal(len(jobs), 5)
        for job in jobs:
            worker.acknowledge(job, AcknowledgeType.ACCEPT if job.offset() else AcknowledgeType.RELEASE)
        equal(list(worker.commit_sync().values()), [None])


def take_jobs(group: str, count: int) -> list[str]:
    jobs: list[str] = []
    with contextlib.closing(ShareConsumer(BROKER | {"group.id": group})) as worker:
        worker.subscribe(["jobs"])

        def has_all() -> bool:
            jobs.extend(job.value().decode() for job in worker.poll(0.1))
            return len(jobs) >= count

        wait_for(has_all)
    return jobs


def describe(topic: str) -> Any:
    return json.loads(malachi(f"topic describe {topic} --json"))


def lag(topic: str, group: str) -> int:
    return json.loads(malachi(f"group describe {topic} {group} --json"))["lag"]


def malachi(line: str, stdin: str = "") -> str:
    words = [os.environ["MALACHI"], *line.split()]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
    assert done.returncode == 0, done
    return done.stdout


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def equal(actual: object, expected: object) -> None:
    assert actual == expected, f"{actual!r}, expected {expected!r}"


main()
