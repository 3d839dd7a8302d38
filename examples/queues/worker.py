"""Takes one job at a time from the share group, and writes its result. Arguments: BOOTSTRAP NAME."""

# confluent-kafka is not installed where the types are checked.
# mypy: ignore-errors

import os
import signal
import sys
import time

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer


def resize(image: str) -> None:
    time.sleep(0.5)
    if image == "huge.png":
        # As the kernel does to a process that is out of memory. No handler runs, and nothing is acknowledged.
        os.kill(os.getpid(), signal.SIGKILL)


def store(results: Producer, image: bytes, name: str) -> bool:
    errors = []
    results.produce("resized", key=image, value=name, on_delivery=lambda error, _: errors.append(error))
    results.flush()
    return errors == [None]


def main(bootstrap: str, name: str) -> None:
    broker = {"bootstrap.servers": bootstrap}
    results = Producer(broker)
    settings = {"group.id": "resizers", "share.acknowledgement.mode": "explicit", "max.poll.records": 1}
    with ShareConsumer(broker | settings) as consumer:
        consumer.subscribe(["images"])
        while True:
            for job in consumer.poll(1):
                resize(job.value().decode())
                # The result comes first. A crash between the two steps repeats the job, but cannot lose it.
                is_done = store(results, job.value(), name)
                consumer.acknowledge(job, AcknowledgeType.ACCEPT if is_done else AcknowledgeType.RELEASE)
            consumer.commit_sync()


if __name__ == "__main__":
    # Ctrl-C ends a worker without a stack trace.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    main(*sys.argv[1:])
