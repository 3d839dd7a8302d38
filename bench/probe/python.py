"""The Python side of `make bench NAME=python`: python.py blocking|asyncio ADDRESS TOPIC RECORDS

Does the same work as src/python.rs, and prints the seconds for producing and for consuming.
"""

import asyncio
import sys
from time import perf_counter

import malachi

KEYS = [b"%d" % number for number in range(1000)]
PADDING = b"x" * 92


def with_blocking(address: str, topic: str, records: int) -> None:
    with malachi.connect(address) as client:
        started, read = perf_counter(), 0
        with client.producer(topic) as producer:
            for number in range(records):
                producer.send(number.to_bytes(8, "big") + PADDING, key=KEYS[number % 1000])
        produced = perf_counter()
        with client.consumer(topic, group="bench", follow=False, limit=records) as consumer:
            for record in consumer:
                assert record.value == read.to_bytes(8, "big") + PADDING
                read += 1
        assert read == records
        print(produced - started, perf_counter() - produced)


async def with_asyncio(address: str, topic: str, records: int) -> None:
    async with malachi.aio.connect(address) as client:
        started, read = perf_counter(), 0
        async with client.producer(topic) as producer:
            for number in range(records):
                await producer.send(number.to_bytes(8, "big") + PADDING, key=KEYS[number % 1000])
        produced = perf_counter()
        async with client.consumer(topic, group="bench", follow=False, limit=records) as consumer:
            async for record in consumer:
                assert record.value == read.to_bytes(8, "big") + PADDING
                read += 1
        assert read == records
        print(produced - started, perf_counter() - produced)


if __name__ == "__main__":
    api, address, topic, records = sys.argv[1:]
    if api == "asyncio":
        asyncio.run(with_asyncio(address, topic, int(records)))
    else:
        with_blocking(address, topic, int(records))
