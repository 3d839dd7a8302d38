"""The soak's Kafka clients. They call the checker in drill/soak/kafka.rs through standard output."""

import itertools
import json
import sys
import threading
import time
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

BROKER = {
    "bootstrap.servers": sys.argv[1],
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "admin",
    "sasl.password": "admin123",
}
CLASSIC = {"session.timeout.ms": 20_000}
COOPERATIVE = CLASSIC | {"partition.assignment.strategy": "cooperative-sticky"}
KIP_848 = {"group.protocol": "consumer"}
CODECS = ["none", "lz4", "none", "zstd", "gzip"]
VALUE_BYTES = 512
TOMBSTONE_RETENTION_SECONDS = 45
# Several balance delays.
SHIFT_SECONDS = 40
LOCK = threading.Lock()


def call(name, *arguments):
    with LOCK:
        print(json.dumps({name: arguments[0] if len(arguments) == 1 else arguments}), flush=name != "read")
        return json.loads(input()) if name in ("send", "is_steady") else None


def value(key, number):
    word = f"{key}:{number};".encode()
    return word * (VALUE_BYTES // len(word))


def rounds(name, count, pause):
    """The last round waits while the load is steady, because a new session pauses or changes the codec."""
    number = 0
    while number < count:
        yield number
        call("progress", name)
        time.sleep(pause)
        if number != count - 2 or not call("is_steady"):
            number += 1


def send(producer, topic, writer, count, partition=-1):
    records = call("send", topic, writer, count)
    # Neither deduplication nor retention may depend on a record's own timestamp.
    yesterday_ms = int(time.time() - 86_400) * 1000
    for key, number, is_tombstone in records:
        payload = None if is_tombstone else value(key, number)
        headers = {"number": str(number)}
        producer.produce(topic, payload, key, partition, headers=headers, timestamp=yesterday_ms)
    return records


def idempotent_producer(name, session):
    def on_delivery(error, message):
        if error:
            call("finding", name, f"a send failed: {error}")

    # Small batches keep several requests in flight.
    settings = {"enable.idempotence": True, "batch.num.messages": 5, "on_delivery": on_delivery}
    return Producer(BROKER | settings | {"compression.type": CODECS[session % len(CODECS)]})


def write(producer, topic, count):
    records = send(producer, topic, "kafka", count)
    producer.flush()
    call("settle", topic, records, "Acknowledged")


def retry(operation, *arguments):
    while True:
        try:
            return operation(*arguments, 30)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            call("note", f"retrying {operation.__name__}: {error}")


def transactional_producer(name, settings):
    producer = Producer(BROKER | settings | {"transactional.id": name, "transaction.timeout.ms": 15_000})
    retry(producer.init_transactions)
    return producer


def consumer(group, settings):
    defaults = {"group.id": group, "auto.offset.reset": "earliest", "isolation.level": "read_committed"}
    return closing(Consumer(BROKER | defaults | {"check.crcs": True} | settings))


def is_record(name, message):
    if message is not None and message.error():
        if message.error().fatal():
            raise KafkaException(message.error())
        call("note", f"{name}: {message.error()}")
    return message is not None and not message.error()


def check(name, message):
    if is_record(name, message):
        key, number = message.key().decode(), int(dict(message.headers())["number"])
        assert message.value() in (None, value(key, number)), f"record {number} of key {key} is corrupt"
        call("read", name, [key, number, message.value() is None])


def scan(name, topic, partitions, group):
    """Reads a whole topic, and leaves the group's offsets to expire."""
    call("begin_scan", name, topic)
    # A slower reader may miss tombstones.
    deadline = time.monotonic() + TOMBSTONE_RETENTION_SECONDS
    with consumer(group, CLASSIC | {"enable.partition.eof": True}) as client:
        unread = set(range(partitions))
        client.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in unread])
        while unread:
            message = client.poll(1)
            if time.monotonic() > deadline:
                call("note", f"{name}: partitions {unread} of {topic} are too slow")
                return False
            if (
                message is not None
                and message.error()
                and message.error().code() == KafkaError._PARTITION_EOF
            ):
                unread.discard(message.partition())
            else:
                check(name, message)
        call("end_scan", name)
        call("progress", name)
    return True


def write_orders(name, session):
    producer = idempotent_producer(name, session)
    for _ in rounds(name, 30, 0.5):
        write(producer, "orders", 20)


def write_clicks(name, session):
    """Writes to all the partitions that one broker leads, and to those of the next in each session."""
    # Load is measured after compression, and the first codec is none.
    producer = idempotent_producer(name, 0)
    topic = producer.list_topics("clicks", 30).topics["clicks"]
    if topic.error:
        raise KafkaException(topic.error)
    partitions = topic.partitions.values()
    leaders = sorted({it.leader for it in partitions})
    hot = [it.id for it in partitions if it.leader == leaders[session % len(leaders)]]
    call("note", f"the hot partitions are {hot}")
    call("count", "shifts of the load")
    shift_at = time.monotonic() + SHIFT_SECONDS
    while time.monotonic() < shift_at or call("is_steady"):
        round_ends_at = time.monotonic() + 0.5
        records = [record for it in hot for record in send(producer, "clicks", f"kafka-{it}", 40, it)]
        producer.flush()
        call("settle", "clicks", records, "Acknowledged")
        call("progress", name)
        time.sleep(max(0, round_ends_at - time.monotonic()))


def rest_while_steady(name):
    while call("is_steady"):
        call("progress", name)
        time.sleep(1)


def transact(name, session):
    """Ends with an open transaction. The next session fences it, or has a new id and lets it time out."""
    producer = transactional_producer(f"payer-{session // 2}", {})
    for number in rounds(name, 20, 1):
        producer.begin_transaction()
        sent = {topic: send(producer, topic, "kafka", 15) for topic in ["payments", "accounts"]}
        outcome = "Aborted" if number % 4 == 3 else "Acknowledged"
        if outcome == "Acknowledged":
            retry(producer.commit_transaction)
        for topic, records in sent.items():
            call("settle", topic, records, outcome)
        if outcome == "Aborted":
            producer.flush()
            if number < 19:
                retry(producer.abort_transaction)


def copy_orders(name, _session):
    """Copies exactly once. Each session ends with an abort, so the next must resume at the last commit."""
    # When all brokers are down, librdkafka 2.16 drops them and bootstraps again, but keeps one as the group's
    # coordinator. `send_offsets_to_transaction` then hangs, with Kafka too (its issues 5511 and 5456).
    producer = transactional_producer("copier", {"metadata.recovery.strategy": "none"})
    with consumer("copier", CLASSIC | {"enable.auto.commit": False}) as client:
        revoked = []
        client.subscribe(["orders"], on_revoke=lambda *_: revoked.append(True))
        for number in rounds(name, 40, 1):
            messages = [it for it in client.consume(2000, 0.2) if is_record(name, it)]
            if revoked:
                return
            if not messages:
                continue
            producer.begin_transaction()
            for it in messages:
                producer.produce("copies", it.value(), it.key(), headers=it.headers())
            ends = {it.partition(): it.offset() + 1 for it in messages}
            offsets = [TopicPartition("orders", *end) for end in ends.items()]
            retry(producer.send_offsets_to_transaction, offsets, client.consumer_group_metadata())
            producer.flush()
            retry(producer.commit_transaction if number < 39 else producer.abort_transaction)


def scan_topics(name, session):
    rest_while_steady(name)
    topic, partitions = [("orders", 3), ("accounts", 2), ("payments", 2)][session % 3]
    scan(name, topic, partitions, f"scan-{session}")
    time.sleep(10)


def churn_topics(name, session):
    rest_while_steady(name)
    admin, topic = AdminClient(BROKER), f"kafka-{session}"
    for old in admin.list_topics(timeout=10).topics:
        if old.startswith("kafka-"):
            call("count", "topic deletions requested")
            admin.delete_topics([old])[old].result()
            call("count", "Kafka topics deleted")
    admin.create_topics([NewTopic(topic, 2)])[topic].result()
    write(idempotent_producer(name, session), topic, 50)
    while not scan(name, topic, 2, topic):
        pass
    time.sleep(10)


def be_member(name, _session, topic, settings, seconds):
    # On close, librdkafka would commit a transaction marker that follows unread records (its issue 3400).
    has_markers = topic == "payments"
    with consumer(f"kafka-{topic}", settings | {"enable.auto.offset.store": not has_markers}) as client:
        client.subscribe([topic])
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline or call("is_steady"):
            message = client.poll(1)
            check(name, message)
            if has_markers and message is not None and not message.error():
                client.store_offsets(message)


def start(name, job, *arguments):
    def run():
        for session in itertools.count():
            try:
                job(name, session, *arguments)
            except KafkaException as error:
                call("note", f"{name}: {error}")
                time.sleep(1)
            except Exception as error:
                call("finding", name, repr(error))
                raise

    threading.Thread(target=run).start()


def main():
    for job in [write_orders, write_clicks, transact, copy_orders, scan_topics, churn_topics]:
        call("progress", f"Kafka {job.__name__}")
        start(f"Kafka {job.__name__}", job)
    for topic, settings in [("events", COOPERATIVE), ("orders", KIP_848), ("payments", CLASSIC)]:
        call("follow", f"Kafka group of {topic}", topic, True)
        for seconds in [53, 307]:
            start(f"Kafka group of {topic}", be_member, topic, settings, seconds)


main()
