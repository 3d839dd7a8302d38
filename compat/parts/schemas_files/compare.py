"""Produces the samples of one format, and compares what is decoded. `SEED` chooses other samples."""

import functools
import json
import os
import random
import subprocess
import sys
import urllib.request
from collections.abc import Iterable, Iterator

import samples
from confluent_kafka import Producer
from confluent_kafka.serialization import MessageField, SerializationContext

KAFKA = {"bootstrap.servers": os.environ["BOOTSTRAP"]}


def post(path: str, body: dict, headers: dict) -> dict:
    headers = {"Content-Type": "application/json"} | headers
    request = urllib.request.Request(os.environ["API"] + path, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


@functools.cache
def login() -> dict:
    token = post("/login", {"username": "admin", "password": "admin123"}, {})["token"]
    return {"Authorization": f"Bearer {token}"}


def pages(topic: str, **query) -> Iterator[dict]:
    page = {"more": True, "cursor": None}
    while page["more"]:
        page = post(f"/topics/{topic}/records/search", query | {"cursor": page["cursor"]}, login())
        yield page


def produce(topic: str, values: Iterable[bytes]) -> None:
    producer = Producer(KAFKA | {"enable.idempotence": True, "queue.buffering.max.messages": 0})
    for value in values:
        producer.produce(topic, value)
    assert producer.flush(300) == 0


def serialized(name: str) -> Iterator[tuple[bytes, object]]:
    """Each record, and what Confluent's deserializer makes of it."""
    random.seed(int(os.environ.get("SEED", "1")))
    for index, sample in enumerate(samples.FORMATS[name]()):
        context = SerializationContext(f"{name}{index}", MessageField.VALUE)
        for value in sample.values:
            data = sample.serialize(value, context)
            yield data, sample.to_plain(sample.deserialize(data, context))


def main(name: str) -> None:
    values, expected = zip(*serialized(name), strict=True)
    produce(name, values)
    lines = subprocess.check_output(
        [os.environ["BINARY"], "consume", name, "--decode", "--json"]
    ).splitlines()
    served = [record for page in pages(name, decode=True) for record in page["records"]]
    for records in (map(json.loads, lines), served):
        for record, theirs in zip(records, expected, strict=True):
            ours = record["value_decoded"]
            assert "json" in ours and ours["schema_type"] == name, ours
            assert samples.agrees(json.loads(ours["json"]), theirs), f"{ours}\ndiffers from\n{theirs}"
    print(f"{len(expected)} records agree")


if __name__ == "__main__":
    main(sys.argv[1])
