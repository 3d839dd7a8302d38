"""`flow.py prepare|verify TOPIC SOURCE TARGET`: one topic before MirrorMaker starts, and while it runs."""

import sys
import time

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    Producer,
    TopicPartition,
    admin,
)

STEP, TOPIC, SOURCE, TARGET = sys.argv[1:]
GROUP, PARTITIONS, RECORDS = f"{TOPIC}-readers", range(2), 100
ADMINS = {it: admin.AdminClient({"bootstrap.servers": it}) for it in (SOURCE, TARGET)}
READ = [admin.AclOperation.READ, admin.AclPermissionType.ALLOW]
ACL = [admin.ResourceType.TOPIC, TOPIC, admin.ResourcePatternType.LITERAL, "User:app", "*", *READ]


def result(futures: dict):
    [future] = futures.values()
    return future.result()


def expect(what: str, actual, expected) -> None:
    deadline = time.monotonic() + 300
    while (found := actual()) != expected:
        assert time.monotonic() < deadline, f"{what}: expected {expected}, but found {found}"
        time.sleep(2)


def write() -> None:
    """The aborted transaction makes the source's offsets differ from the target's."""
    producer = Producer({"bootstrap.servers": SOURCE, "transactional.id": TOPIC, "compression.type": "zstd"})
    producer.init_transactions()
    for end in (producer.abort_transaction, producer.commit_transaction):
        producer.begin_transaction()
        for n in range(RECORDS):
            key, value = [None, b"", b"%d" % n][n % 3], [None, b"", bytes(range(n))][min(n % 7, 2)]
            headers = [("twice", b"%d" % n), ("null", None), ("twice", b"\xff")][: n % 4]
            timestamp = int(time.time() * 1000) - n * 1000
            producer.produce(TOPIC, value, key, n % len(PARTITIONS), timestamp=timestamp, headers=headers)
        producer.flush()
        end()


def read(cluster: str) -> list[list]:
    """The committed records of each partition."""
    consumer = Consumer(
        {
            "bootstrap.servers": cluster,
            "group.id": "unused",
            "enable.partition.eof": True,
            "enable.auto.commit": False,
        }
    )
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in PARTITIONS])
    records, unfinished = [[] for _ in PARTITIONS], set(PARTITIONS)
    while unfinished:
        record = consumer.poll(120)
        if record.error():
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
            unfinished.discard(record.partition())
        else:
            records[record.partition()].append(record)
    consumer.close()
    return records


def contents(cluster: str) -> list[list]:
    return [[(it.key(), it.value(), it.headers(), it.timestamp()) for it in own] for own in read(cluster)]


def commit(offsets: list[int]) -> None:
    group = ConsumerGroupTopicPartitions(GROUP, [TopicPartition(TOPIC, *it) for it in enumerate(offsets)])

    def errors() -> list:
        partitions = result(ADMINS[SOURCE].alter_consumer_group_offsets([group])).topic_partitions
        return [it.error for it in partitions if it.error]

    # librdkafka does not retry while a new Kafka loads its coordinator.
    expect("the commit's errors", errors, [])


def translated() -> dict[int, int]:
    group = result(ADMINS[TARGET].list_consumer_group_offsets([ConsumerGroupTopicPartitions(GROUP)]))
    return {it.partition: it.offset for it in group.topic_partitions}


def alter(cluster: str, changes: dict[str, str | None]) -> None:
    resource = admin.ConfigResource("topic", TOPIC)
    for name, value in changes.items():
        operation = admin.AlterConfigOpType["SET" if value else "DELETE"]
        resource.add_incremental_config(admin.ConfigEntry(name, value, incremental_operation=operation))
    result(ADMINS[cluster].incremental_alter_configs([resource]))


def settings() -> dict[str, str]:
    entries = result(ADMINS[TARGET].describe_configs([admin.ConfigResource("topic", TOPIC)])).values()
    return {it.name: it.value for it in entries if it.source == admin.ConfigSource.DYNAMIC_TOPIC_CONFIG.value}


def prepare() -> None:
    write()
    commit([0 for _ in PARTITIONS])
    alter(SOURCE, {"retention.ms": "-1", "max.message.bytes": "2000000"})
    result(ADMINS[SOURCE].create_acls([admin.AclBinding(*ACL)]))


def verify() -> None:
    expect("the topic", lambda: TOPIC in ADMINS[TARGET].list_topics().topics, True)
    expect("the settings", settings, {"retention.ms": "-1", "max.message.bytes": "2000000"})
    expect("the earlier records", lambda: sum(map(len, read(TARGET))), RECORDS)
    write()
    expect("the source's records", lambda: sum(map(len, read(SOURCE))), 2 * RECORDS)
    expect("all records", lambda: contents(TARGET), contents(SOURCE))

    # MirrorMaker translates exactly only near a partition's end.
    source, target = ([own[-1].offset() + 1 for own in read(cluster)] for cluster in (SOURCE, TARGET))
    assert source != target
    commit(source)
    alter(SOURCE, {"retention.ms": "86400000", "max.message.bytes": None})
    expect("the group's offsets", translated, dict(enumerate(target)))
    expect("the changed settings", settings, {"retention.ms": "86400000"})
    # With Kafka 3 as its source, MirrorMaker also resets the settings that Kafka 4 has removed.
    alter(TARGET, {"message.format.version": None})

    acls = admin.AclBindingFilter(*ACL)
    expect("the ACL", lambda: bool(ADMINS[TARGET].describe_acls(acls).result()), TOPIC != "across")


{"prepare": prepare, "verify": verify}[STEP]()
