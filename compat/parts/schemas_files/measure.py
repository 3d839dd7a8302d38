"""The measurements of `schema_benchmark.py`. Prints one line of JSON for each."""

import itertools
import json
import os
import random
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import fastavro.utils
import samples
from compare import KAFKA, pages, produce
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.serialization import MessageField, SerializationContext
from google.type import postal_address_pb2

RECORDS = int(os.environ.get("RECORDS", "200000"))
PRODUCES = int(os.environ.get("PRODUCES", "1000"))
FIELDS = {
    "id": "long",
    "customer": "string",
    "note": ["null", "string"],
    "price": "double",
    "items": {"type": "array", "items": "int"},
    "at": {"type": "long", "logicalType": "timestamp-millis"},
}
ORDER = {
    "type": "record",
    "name": "Order",
    "fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()],
}


def cli_rate(topic: str) -> float:
    started = time.perf_counter()
    output = subprocess.check_output([os.environ["BINARY"], "consume", topic, "--decode"])
    elapsed = time.perf_counter() - started
    assert output.count(b"}\n") == RECORDS
    return RECORDS / elapsed


def python_rate(topic: str, sample: samples.Sample) -> float:
    """Unlike the CLI, this is not charged for connecting or for writing JSON."""
    context = SerializationContext(topic, MessageField.VALUE)
    consumer = Consumer(KAFKA | {"group.id": "python", "fetch.queue.backoff.ms": 10})
    consumer.assign([TopicPartition(topic, 0, 0)])
    sample.deserialize(consumer.poll(60).value(), context)
    started = time.perf_counter()
    left = RECORDS - 1
    while left:
        messages = consumer.consume(min(left, 1000), 60)
        assert messages
        for message in messages:
            sample.deserialize(message.value(), context)
        left -= len(messages)
    elapsed = time.perf_counter() - started
    consumer.close()
    return (RECORDS - 1) / elapsed


def page_ms(topic: str, decode: bool) -> float:
    """The request of the console's first page."""
    started = time.perf_counter()
    page = next(pages(topic, order="newest", limit=50, decode=decode))
    assert len(page["records"]) == 50 and page["undecoded_records"] == 0
    return 1000 * (time.perf_counter() - started)


def search(topic: str, decode: bool, stop: threading.Event) -> None:
    while not stop.is_set():
        for _ in pages(topic, order="newest", contains="in no record", decode=decode):
            if stop.is_set():
                break


def produce_p99_ms(topic: str, decode: bool) -> float:
    """Produces 200 records per second during a search."""
    latencies = []
    stop = threading.Event()
    producer = Producer(KAFKA | {"linger.ms": 0})
    producer.produce("probe", b"connects")
    producer.flush(60)

    def delivered(error, message) -> None:
        assert error is None, error
        latencies.append(message.latency())

    with ThreadPoolExecutor() as pool:
        searching = pool.submit(search, topic, decode, stop)
        try:
            for _ in range(PRODUCES):
                due = time.perf_counter() + 0.005
                producer.produce("probe", bytes(100), on_delivery=delivered)
                while (wait := due - time.perf_counter()) > 0:
                    producer.poll(max(wait, 0.001))
            assert producer.flush(60) == 0
        finally:
            stop.set()
        searching.result()
    return 1000 * statistics.quantiles(latencies, n=100)[98]


def report(name: str, rounds: int, ours: Callable, base: Callable, **target) -> None:
    """Alternates the two sides, and compares their medians."""
    results = [(ours(), base()) for _ in range(rounds)]
    measured, reference = map(statistics.median, zip(*results, strict=True))
    name += f" ({measured:,.2f} against {reference:,.2f})"
    print(json.dumps({"name": name, "value": measured / reference} | target), flush=True)


def measure(topic: str, sample: samples.Sample) -> None:
    context = SerializationContext(topic, MessageField.VALUE)
    values = [sample.serialize(value, context) for value in sample.values]
    produce(topic, itertools.islice(itertools.cycle(values), RECORDS))
    report(
        f"{topic}: records/s, to Python's",
        3,
        lambda: cli_rate(topic),
        lambda: python_rate(topic, sample),
        low=2,
    )
    report(
        f"{topic}: page ms, to raw",
        200,
        lambda: page_ms(topic, True),
        lambda: page_ms(topic, False),
        high=1.5,
    )
    report(
        f"{topic}: produce p99 ms, to a raw search's",
        3,
        lambda: produce_p99_ms(topic, True),
        lambda: produce_p99_ms(topic, False),
    )


if __name__ == "__main__":
    random.seed(1)
    measure("avro", samples.avro_sample(json.dumps(ORDER), list(fastavro.utils.generate_many(ORDER, 1000))))
    measure("protobuf", samples.protobuf_sample(postal_address_pb2.PostalAddress))
    measure("json", next(samples.json_schema()))
