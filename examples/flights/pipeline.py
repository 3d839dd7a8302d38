"""Follows each aircraft through a month of flights while their topic splits. See README.md."""

import argparse
import asyncio
import csv
import json
import lzma
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any

import malachi
from malachi.aio import Client

FLIGHTS, LEGS = "flights", "flight-legs"
LATE_MINUTES = 15


async def publish(client: Client, flights: list[dict[str, str]], rate: int) -> None:
    """Sends the flights in order of departure, keyed by aircraft and numbered for each."""
    legs, started = Counter[str](), time.monotonic()
    async with client.producer(FLIGHTS) as producer:
        for sent, flight in enumerate(flights):
            aircraft = flight["tailnum"]
            legs[aircraft] += 1
            await producer.send(json.dumps({**flight, "leg": legs[aircraft]}), key=aircraft)
            if sent % 100 == 0:
                await asyncio.sleep(started + sent / rate - time.monotonic())


async def classify(client: Client, name: str) -> None:
    """One member of a group. It passes on whether each flight left late."""

    def show(event: malachi.Event) -> None:
        if event.ranges:
            print(f"  {name} reads ranges {event.ranges}")

    async with (
        client.consumer(FLIGHTS, group="classify", member=name, on_event=show) as consumer,
        client.producer(LEGS) as producer,
    ):
        async for batch in consumer.batches():
            for record in batch:
                flight = record.json()
                late = int(flight["dep_delay"]) >= LATE_MINUTES
                leg = {"leg": flight["leg"], "day": flight["day"], "late": late}
                await producer.send(json.dumps(leg), key=record.key)
            # Asking for the next batch commits this one, after which another member may get its keys.
            await producer.flush()


class Report:
    """Relates each flight to the previous one of its aircraft, which works only if they arrive in order."""

    def __init__(self) -> None:
        self.flights = 0
        self.previous: dict[bytes | None, dict[str, Any]] = {}
        self.pairs = Counter[tuple[bool, bool]]()

    def add(self, aircraft: bytes | None, leg: dict[str, Any]) -> None:
        previous = self.previous.get(aircraft, {"leg": 0, "day": None})
        if leg["leg"] <= previous["leg"]:
            return  # Delivery is at least once: a member repeats uncommitted records after a reconnect.
        if leg["leg"] != previous["leg"] + 1:
            raise RuntimeError(f"{aircraft!r}: leg {leg['leg']} arrived after leg {previous['leg']}")
        if leg["day"] == previous["day"]:
            self.pairs[previous["late"], leg["late"]] += 1
        self.previous[aircraft] = leg
        self.flights += 1

    def show(self) -> None:
        print(f"{self.flights} flights of {len(self.previous)} aircraft arrived in order")
        for was_late, word in ((False, "punctual"), (True, "late")):
            late, total = self.pairs[was_late, True], self.pairs[was_late, True] + self.pairs[was_late, False]
            print(f"late after a {word} departure that day: {late} of {total} ({late / total:.0%})")


async def verify(client: Client, report: Report, total: int) -> None:
    async with client.consumer(LEGS, group="report") as consumer:
        async for record in consumer:
            report.add(record.key, record.json())
            if report.flights == total:
                consumer.stop()


async def split(client: Client, report: Report, total: int) -> None:
    """Doubles the ranges after each quarter of the flights. Nothing else pauses for it."""
    for quarter in (1, 2, 3):
        while report.flights < total * quarter // 4:
            await asyncio.sleep(0.01)
        print(f"splitting into {2**quarter} ranges after {report.flights} flights")
        await client.admin.alter_topic(FLIGHTS, ranges=2**quarter)


async def main(options: argparse.Namespace) -> None:
    with lzma.open(Path(__file__).with_name("flights.csv.xz"), "rt") as file:
        flights = list(csv.DictReader(file))
    report = Report()
    async with malachi.aio.connect(options.brokers) as client:
        for topic in {FLIGHTS, LEGS} & set(await client.admin.list_topics()):
            if not options.replace:
                raise RuntimeError(f"topic {topic} exists; --replace deletes it first")
            await client.admin.delete_topic(topic)
        for topic in (FLIGHTS, LEGS):
            await client.admin.create_topic(topic)

        workers = [asyncio.create_task(classify(client, f"worker-{number}")) for number in (1, 2, 3)]
        stages = [publish(client, flights, options.rate), verify(client, report, len(flights))]
        if not options.auto:
            stages.append(split(client, report, len(flights)))
        tasks: list[asyncio.Future[Any]] = [asyncio.gather(*stages), *workers]
        try:
            # A worker ends only by failing.
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*done)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        print(f"{FLIGHTS} has {(await client.admin.describe_topic(FLIGHTS))['active_ranges']} ranges")
    report.show()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--brokers", default="localhost:4040", help="a development broker (default: %(default)s)"
    )
    parser.add_argument("--rate", type=int, default=1000, help="flights per second (default: %(default)s)")
    parser.add_argument("--auto", action="store_true", help="leave the splitting to the broker")
    parser.add_argument(
        "--replace", action="store_true", help=f"delete the topics {FLIGHTS} and {LEGS} first"
    )
    arguments = parser.parse_args()
    if arguments.rate < 1:
        parser.error("--rate must be at least 1")
    try:
        asyncio.run(main(arguments))
    except (malachi.MalachiError, RuntimeError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
