"""Lends librdkafka's share consumer to a worker of Queues.java. Arguments: BOOTSTRAP TOPIC [NAME=VALUE...].

For each line of input, it polls once, which accepts the records of the poll before. It prints a line with
each record's delivery count, key and value, and then an empty line.
"""

import sys

from confluent_kafka import KafkaException, ShareConsumer

POLL_SECONDS = 0.2


def poll(consumer: ShareConsumer) -> list[bytes]:
    try:
        records = consumer.poll(POLL_SECONDS)
    except KafkaException as error:
        if error.args[0].fatal():
            raise
        print(error, file=sys.stderr)
        return []
    return [b"%d %b %b\n" % (it.delivery_count(), it.key(), it.value()) for it in records]


def main(bootstrap: str, topic: str, *more: str) -> None:
    settings = {"bootstrap.servers": bootstrap, "group.id": topic}
    with ShareConsumer(settings | dict(it.split("=") for it in more)) as consumer:
        consumer.subscribe([topic])
        for _ in sys.stdin:
            sys.stdout.buffer.write(b"".join([*poll(consumer), b"\n"]))
            sys.stdout.buffer.flush()
        consumer.commit_sync()


if __name__ == "__main__":
    main(*sys.argv[1:])
