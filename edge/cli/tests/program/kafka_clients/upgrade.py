"""The upgrade drill's Kafka clients: a producer, and a group that copies its records in transactions.

Each line of standard input names a check, which prints `ok` once it has passed.
"""

import os
import sys
import threading
import time
import traceback
from contextlib import closing

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

BROKER = {
    "bootstrap.servers": sys.argv[1],
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "admin",
    "sasl.password": "admin123",
}
READER = BROKER | {"auto.offset.reset": "earliest", "enable.auto.commit": False, "session.timeout.ms": 10_000}
TIMEOUT_SECONDS = 120

stopping = threading.Event()
paused = threading.Event()
acknowledged = []
copied = []


def produce():
    def on_delivery(error, record):
        assert error is None, error
        acknowledged.append(int(record.value()))

    producer = Producer(BROKER | {"enable.idempotence": True})
    sent = 0
    while not stopping.wait(0.02):
        # The copier is slower, and must be able to catch up.
        if sent < len(copied) + 20 and not paused.is_set():
            producer.produce("input", str(sent), on_delivery=on_delivery)
            sent += 1
        producer.poll(0)
    assert producer.flush(TIMEOUT_SECONDS) == 0


def copy_until_error():
    producer = Producer(BROKER | {"transactional.id": "copier"})
    producer.init_transactions(TIMEOUT_SECONDS)
    with closing(Consumer(READER | {"group.id": "copier"})) as consumer:
        consumer.subscribe(["input"])
        while True:
            # One at a time, because a batch could span a rebalance and so hold a record twice.
            record = consumer.poll(1)
            if record is None or record.error():
                continue
            if record.offset() % 10 == 0:
                producer.begin_transaction()
                producer.produce("output", "-1")
                producer.flush(TIMEOUT_SECONDS)
                producer.abort_transaction(TIMEOUT_SECONDS)
            producer.begin_transaction()
            producer.produce("output", record.value())
            offsets = [TopicPartition("input", 0, record.offset() + 1)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
            producer.commit_transaction(TIMEOUT_SECONDS)


def copy():
    while True:
        try:
            copy_until_error()
        except KafkaException as error:
            print(f"the copier starts again after {error}", file=sys.stderr)


def verify():
    consumer = Consumer(READER | {"group.id": "verifier"})
    consumer.assign([TopicPartition("output", 0, 0)])
    while True:
        record = consumer.poll(1)
        if record is not None and not record.error():
            assert int(record.value()) == len(copied), f"{record.value()} in place of {len(copied)}"
            copied.append(len(copied))


def wait_for(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.05)


def progress():
    paused.clear()
    before = len(acknowledged)
    wait_for("a new record to be copied", lambda: len(copied) > before)


def finish():
    stopping.set()
    threads[0].join()
    wait_for("every record to be copied once", lambda: copied == acknowledged)


def fail(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


threading.excepthook = fail
threads = [threading.Thread(target=work, daemon=True) for work in (produce, copy, verify)]
for thread in threads:
    thread.start()
for line in sys.stdin:
    {"progress": progress, "pause": paused.set, "finish": finish}[line.strip()]()
    print("ok", flush=True)
