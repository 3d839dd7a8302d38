"""Sends numbered records with librdkafka until a file exists, reads them back, and prints JSON.

The arguments are the brokers, the topic, its partitions, that file, the key of the records, and the
settings that differ from the defaults, as JSON.
"""

import json
import sys
import time
from collections import Counter
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

# Less than a write takes, so that a partition has several requests in flight.
PAUSE_SECONDS = 0.01
STATISTICS_INTERVAL_MS = 250


class Outcomes:
    def __init__(self):
        self.sent = 0
        self.failed = 0
        self.longest_ms = 0
        self.acknowledged = set()
        self.errors = Counter()
        self.brokers = {}
        self.switches = 0
        self.in_flight_max = 0

    def on_statistics(self, text: str) -> None:
        statistics = json.loads(text)
        for broker in statistics["brokers"].values():
            self.in_flight_max = max(self.in_flight_max, broker["waitresp_cnt"])
        for topic in statistics["topics"].values():
            for number, partition in topic["partitions"].items():
                broker = partition["broker"]
                if broker >= 0:
                    self.switches += self.brokers.get(number, broker) != broker
                    self.brokers[number] = broker

    def on_error(self, error: KafkaError) -> None:
        self.errors[error.name()] += 1

    def on_delivery(self, error: KafkaError | None, record) -> None:
        if error:
            self.failed += 1
            self.on_error(error)
            return
        self.acknowledged.add(int(record.value()))
        self.longest_ms = max(self.longest_ms, record.latency() * 1000)


def produce(settings: dict, topic: str, partitions: int, key: bytes, stop_file: Path) -> Outcomes:
    outcomes = Outcomes()
    callbacks = {"error_cb": outcomes.on_error, "stats_cb": outcomes.on_statistics}
    producer = Producer(settings | callbacks | {"statistics.interval.ms": STATISTICS_INTERVAL_MS})
    is_announced = False
    while not stop_file.exists():
        for partition in range(partitions):
            producer.produce(topic, str(outcomes.sent), key, partition, on_delivery=outcomes.on_delivery)
            outcomes.sent += 1
        time.sleep(PAUSE_SECONDS)
        producer.poll(0)
        if outcomes.acknowledged and not is_announced:
            print("producing", flush=True)
            is_announced = True
    producer.flush()
    return outcomes


def read_back(
    bootstrap: str, topic: str, partitions: int, key: bytes, acknowledged: set[int]
) -> dict[str, int]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "check", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
    counts = {"duplicated": 0, "reordered": 0}
    seen = set()
    highest = [-1] * partitions
    unfinished = set(range(partitions))
    while unfinished:
        record = consumer.poll(60)
        if record is None:
            raise RuntimeError(f"partitions {unfinished} did not end")
        if record.error():
            if record.error().code() != KafkaError._PARTITION_EOF:
                raise RuntimeError(record.error())
            unfinished.discard(record.partition())
            continue
        if record.key() != key:
            continue
        number = int(record.value())
        if number in seen:
            counts["duplicated"] += 1
        elif number < highest[record.partition()]:
            counts["reordered"] += 1
            print(f"record {number} is late, at offset {record.offset()} of partition {record.partition()}")
        seen.add(number)
        highest[record.partition()] = max(number, highest[record.partition()])
    consumer.close()
    return counts | {"lost": len(acknowledged - seen)}


def main() -> None:
    bootstrap, topic, partitions, stop_file, name, changes = sys.argv[1:]
    key = name.encode()
    settings = {"bootstrap.servers": bootstrap} | json.loads(changes)
    outcomes = produce(settings, topic, int(partitions), key, Path(stop_file))
    summary = {
        "sent": outcomes.sent,
        "failed": outcomes.failed,
        "errors": outcomes.errors,
        "longest_ms": outcomes.longest_ms,
        "switches": outcomes.switches,
        "in_flight_max": outcomes.in_flight_max,
    }
    print(json.dumps(summary | read_back(bootstrap, topic, int(partitions), key, outcomes.acknowledged)))


if __name__ == "__main__":
    main()
