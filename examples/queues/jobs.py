"""Queues jobs in one partition, and keeps four workers running until each has a result or a dead letter.

Its argument is the address of a broker that does not have the example's topics yet.
"""

# confluent-kafka is not installed where the types are checked.
# mypy: ignore-errors

import contextlib
import subprocess
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)

BOOTSTRAP = sys.argv[1]
BROKER = {"bootstrap.servers": BOOTSTRAP}
IMAGES = [f"photo-{number}.png" if number != 7 else "huge.png" for number in range(1, 25)]
SCHEDULED_IMAGE = "later.png"
DUE_MS = int(time.time() * 1000) + 10_000
WORKERS = [f"worker-{number}" for number in range(1, 5)]
GROUP_CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": "3",
    "errors.deadletterqueue.topic.name": "dlq.images",
    "errors.deadletterqueue.copy.record.enable": "true",
    "malachi.delivery.time.header": "run-at",
}
TIMEOUT_SECONDS = 120


def create_queue() -> None:
    admin = AdminClient(BROKER)
    dead_letters = NewTopic("dlq.images", 1, config={"errors.deadletterqueue.group.enable": "true"})
    topics = [NewTopic("images", 1), NewTopic("resized", 1), dead_letters]
    for created in admin.create_topics(topics).values():
        created.result()
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        for name, value in GROUP_CONFIGS.items()
    ]
    group = ConfigResource(ResourceType.GROUP, "resizers", incremental_configs=entries)
    admin.incremental_alter_configs([group])[group].result()


def submit_jobs() -> None:
    producer = Producer(BROKER)
    producer.produce("images", SCHEDULED_IMAGE, headers={"run-at": str(DUE_MS)})
    for image in IMAGES:
        producer.produce("images", image)
    producer.flush()
    print(
        f"Scheduled {SCHEDULED_IMAGE}, and queued {len(IMAGES)} jobs behind it, for {len(WORKERS)} workers."
    )


def start_worker(name: str) -> subprocess.Popen:
    return subprocess.Popen([sys.executable, "-B", Path(__file__).with_name("worker.py"), BOOTSTRAP, name])


def restart_crashed(workers: dict[str, subprocess.Popen]) -> None:
    for name, process in workers.items():
        if process.poll() is not None:
            print(f"{name} has crashed, and starts again")
            workers[name] = start_worker(name)


def show(record: Message) -> str:
    """Prints a result or a dead letter, and returns its image."""
    if record.error():
        raise KafkaException(record.error())
    if record.topic() == "resized":
        image = record.key().decode()
        _, done_ms = record.timestamp()
        remark = f", {done_ms - DUE_MS} ms after it was due" if image == SCHEDULED_IMAGE else ""
        print(f"{record.value().decode()} has resized {image}{remark}")
        return image
    print(f"{record.value().decode()} has a dead letter:")
    for name, value in record.headers():
        print(f"    {name}: {value.decode()}")
    return record.value().decode()


def supervise(workers: dict[str, subprocess.Popen]) -> None:
    pending = {SCHEDULED_IMAGE, *IMAGES}
    deadline = time.monotonic() + TIMEOUT_SECONDS
    with contextlib.closing(Consumer(BROKER | {"group.id": "supervisor"})) as outcomes:
        outcomes.assign([TopicPartition("resized", 0, 0), TopicPartition("dlq.images", 0, 0)])
        while pending:
            if time.monotonic() > deadline:
                sys.exit(f"error: these jobs are not finished: {sorted(pending)}")
            record = outcomes.poll(0.1)
            restart_crashed(workers)
            if record is not None:
                pending.discard(show(record))
    print("Every job has a result or a dead letter.")


def main() -> None:
    create_queue()
    submit_jobs()
    workers = {name: start_worker(name) for name in WORKERS}
    try:
        supervise(workers)
    finally:
        for process in workers.values():
            process.kill()
            process.wait()


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    with contextlib.suppress(KeyboardInterrupt):
        main()
