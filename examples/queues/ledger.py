#!/usr/bin/env python3
"""Runs four workers of the share group `ledger` on the topic `payments`, until Ctrl-C. A job takes a second.

Nothing here keeps the order, pauses before a retry or waits for a job's time: the group does.
"""

# confluent-kafka is not installed where the types are checked.
# mypy: ignore-errors

import argparse
import signal
import sys
import threading
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path

from confluent_kafka import AcknowledgeType, KafkaException, Message, ShareConsumer

WORKER_COUNT = 4
QUEUE = {"group.id": "ledger", "share.acknowledgement.mode": "explicit", "max.poll.records": 1}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    cluster = parser.add_mutually_exclusive_group(required=True)
    cluster.add_argument("-b", dest="brokers", metavar="HOST:PORT", help="a broker that needs no login")
    cluster.add_argument("-F", dest="file", type=Path, help="a file of librdkafka's settings, as for kcat")
    parser.add_argument("--fail-once", metavar="KEY:VALUE", help="release this job at its first delivery")
    parser.add_argument("--reject", metavar="KEY:VALUE", help="give this job up")
    return parser.parse_args()


def connection(arguments: argparse.Namespace) -> dict[str, str]:
    if arguments.brokers:
        return {"bootstrap.servers": arguments.brokers}
    lines = arguments.file.read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


def handle(job: Message, worker: int, arguments: argparse.Namespace) -> AcknowledgeType:
    name = b":".join([job.key() or b"", job.value() or b""]).decode(errors="replace")
    time.sleep(1)
    if name == arguments.reject:
        outcome = AcknowledgeType.REJECT
    elif name == arguments.fail_once and job.delivery_count() == 1:
        outcome = AcknowledgeType.RELEASE
    else:
        outcome = AcknowledgeType.ACCEPT
    # One write, so that the lines of two workers do not mix.
    sys.stdout.write(f"{time.strftime('%X')}  worker {worker}  {name:12} {outcome.name.lower()}\n")
    return outcome


def work(worker: int, arguments: argparse.Namespace, stop: threading.Event) -> None:
    with ShareConsumer(connection(arguments) | QUEUE) as consumer:
        consumer.subscribe(["payments"])
        while not stop.is_set():
            for job in consumer.poll(1):
                if job.error():
                    raise KafkaException(job.error())
                consumer.acknowledge(job, handle(job, worker, arguments))
            consumer.commit_sync()


def main() -> None:
    arguments = parse_arguments()
    stop = threading.Event()
    # Each worker finishes its job and leaves the group, so that no key waits for a lock to expire.
    signal.signal(signal.SIGINT, lambda _signal, _frame: stop.set())
    with ThreadPoolExecutor(WORKER_COUNT) as pool:
        workers = [pool.submit(work, number, arguments, stop) for number in range(1, WORKER_COUNT + 1)]
        wait(workers, return_when=FIRST_EXCEPTION)
        stop.set()
    for worker in workers:
        worker.result()


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    try:
        main()
    except (OSError, KafkaException) as error:
        sys.exit(f"error: {error}")
