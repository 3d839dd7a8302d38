"""Runs share groups with a delay, with librdkafka's defaults.

mod.rs starts the broker.
"""

import contextlib
import json
import os
import subprocess
import time

from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition

DEADLINE_SECONDS = 60
BROKER = {"bootstrap.servers": os.environ["BOOTSTRAP"]}
HOUR_MS = 3_600_000
DELAY = "malachi.delivery.delay.ms"
HEADER = "malachi.delivery.time.header=run-at"
MALFORMED = "The delivery time header is not a decimal number of milliseconds since 1970."
TOO_LATE = "The delivery time is later than the topic keeps the record."


def main() -> None:
    malachi("topic create jobs --partitions 1 --retention 2h")
    groups = {
        "fixed": f"{DELAY}=2000",
        "unordered": HEADER,
        "ordered": f"{HEADER} malachi.key.order=true",
        "both": f"{HEADER} {DELAY}=2000",
        "outlasting": f"{DELAY}={3 * HOUR_MS}",
    }
    for group, settings in groups.items():
        malachi(f"topic create dead-{group} --partitions 1 --config errors.deadletterqueue.group.enable=true")
        malachi(
            f"config set --group {group} share.auto.offset.reset=earliest {settings} "
            f"errors.deadletterqueue.topic.name=dead-{group}"
        )

    with contextlib.ExitStack() as stack:
        workers = {}
        for group in groups:
            workers[group] = ShareConsumer(BROKER | {"group.id": group})
            stack.callback(workers[group].close)
            workers[group].subscribe(["jobs"])
        written_at = now_ms()
        soon = written_at + 4000
        # The name of each job, its key, and its headers `run-at`.
        jobs = [
            ("soon", "a", [str(soon)]),
            ("behind-soon", "a", []),
            ("distant", "b", ["0", str(written_at + HOUR_MS)]),
            ("behind-distant", "b", []),
            ("malformed", "c", ["tomorrow"]),
            ("null", "c", [None]),
            ("too-late", "c", [str(written_at + 3 * HOUR_MS)]),
            ("past", "c", ["5"]),
            ("keyless", None, [str(soon)]),
        ]
        producer = Producer(BROKER | {"compression.type": "lz4"})
        for name, key, times in jobs:
            producer.produce("jobs", name, key, headers=[("run-at", value) for value in times])
        equal(producer.flush(DEADLINE_SECONDS), 0)

        due = {"soon", "behind-soon", "past", "keyless"}
        expected = {
            "fixed": {name for name, _, _ in jobs},
            "unordered": due | {"behind-distant"},
            "ordered": due,
            "both": due | {"behind-distant"},
            "outlasting": set(),
        }
        seen = take_jobs(workers, expected)
        for group in ["fixed", "both"]:
            assert min(seen[group].values()) >= written_at + 2000, (group, written_at, seen[group])
        for group in ["unordered", "ordered", "both"]:
            assert min(seen[group]["soon"], seen[group]["keyless"]) >= soon, (group, soon, seen[group])
            equal(letters(group, 3), [(4, MALFORMED), (5, MALFORMED), (6, TOO_LATE)])
        assert seen["ordered"]["behind-soon"] >= seen["ordered"]["soon"], seen
        described = json.loads(malachi("group describe jobs unordered --json"))
        equal(described["share"]["dead_records_total"], 3)

        # A delay above the retention has kept its jobs.
        malachi(f"config set --group outlasting {DELAY}=2000")
        take_jobs({"outlasting": workers["outlasting"]}, {"outlasting": expected["fixed"]})


def take_jobs(workers: dict[str, ShareConsumer], expected: dict[str, set[str]]) -> dict[str, dict[str, int]]:
    """Polls until each group has got its jobs. Returns when it first got each."""
    seen: dict[str, dict[str, int]] = {group: {} for group in workers}
    deadline = time.monotonic() + DEADLINE_SECONDS
    while any(seen[group].keys() != expected[group] for group in workers):
        assert time.monotonic() < deadline, seen
        for group, worker in workers.items():
            for job in worker.poll(0.02):
                assert job.value().decode() in expected[group], (group, job.value())
                seen[group].setdefault(job.value().decode(), now_ms())
    return seen


def letters(group: str, count: int) -> list[tuple[int, str]]:
    """The offsets and reasons in the group's first dead letters."""
    found = []
    settings = {"group.id": "reader", "enable.auto.commit": False}
    with contextlib.closing(Consumer(BROKER | settings)) as consumer:
        consumer.assign([TopicPartition(f"dead-{group}", 0, 0)])
        for letter in consumer.consume(count, DEADLINE_SECONDS):
            headers = dict(letter.headers())
            found.append((int(headers["__dlq.errors.offset"]), headers["__dlq.errors.message"].decode()))
    return sorted(found)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def malachi(line: str) -> str:
    words = [os.environ["MALACHI"], *line.split()]
    done = subprocess.run(words, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
    assert done.returncode == 0, done
    return done.stdout


def equal(found: object, expected: object) -> None:
    assert found == expected, f"{found} != {expected}"


if __name__ == "__main__":
    main()
