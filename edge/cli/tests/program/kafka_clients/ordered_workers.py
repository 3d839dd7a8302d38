"""Runs share consumers in an ordered group, and checks the order from their own log.

Each worker is a process with librdkafka. It takes a random time, releases some records, and now and then
kills itself. With --java, the workers are those of OrderedWorkers.java, which never fail.

The records count up for each key. They are written until standard input ends, or for --seconds. The program
then waits for the rest, prints a summary as JSON, and exits with 1 if the log shows a violation.

It runs against any cluster, with `confluent-kafka` installed. The topic must be empty and the group new:

    malachi topic create jobs --partitions 1
    python3 ordered_workers.py 127.0.0.1:9092 jobs --seconds 60 --log workers.log

Kafka's producers cannot write to a topic that splits. Add --producer 'malachi produce jobs --format kv'.
"""

import argparse
import contextlib
import ctypes
import itertools
import json
import multiprocessing
import os
import random
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import AcknowledgeType, KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

# The run ends if no record is processed for this long. Only after a crash does it also wait for a lock.
PATIENCE_SECONDS = 60
# Until the first job. On a busy machine, a JVM alone takes over a minute to start.
START_SECONDS = 300
# A node retries an acknowledgement for 4 s. One that took nearly as long has met a stalled machine.
SLOW_COMMIT_SECONDS = 3
# A busy broker's idea of the time is a little old, so a worker relies on only this part of its lock.
TRUSTED_PART_OF_LOCK = 0.8
KEYS_PER_WRITE = 50
EXAMPLES_MAX = 5


@dataclass(frozen=True)
class Hold:
    """One delivery of a record, as its worker saw it. The times are of the machine's monotonic clock."""

    worker: int
    key: str
    number: int
    partition: int
    delivery: int
    locked_until: float
    """The earliest time at which the lock can expire. It counts from before the worker asked for records."""
    start: float
    end: float
    """Before the acknowledgement is sent. After a crash, the broker must wait for `locked_until`."""
    is_processed: bool
    is_crash: bool


@dataclass(frozen=True)
class Commit:
    """An acknowledgement that has failed or was slow."""

    worker: int
    start: float
    seconds: float
    records: int
    errors: list[str]


@dataclass(frozen=True)
class Starting:
    """Shows those who watch the log that the run goes on, although no worker has had a job yet."""

    seconds: int


class Log:
    """One line of JSON for each entry. A line is one append, so it survives its worker's crash."""

    def __init__(self, path: Path):
        self.output = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        self.input = path.open()
        self.unread = ""
        self.holds: list[Hold] = []
        self.commits: list[Commit] = []
        self.processed: set[tuple[str, int]] = set()

    def write(self, entries: list[Hold] | list[Commit] | list[Starting]) -> None:
        lines = [json.dumps({"kind": type(entry).__name__} | vars(entry)) + "\n" for entry in entries]
        os.write(self.output, "".join(lines).encode())

    def read_on(self) -> None:
        *lines, self.unread = (self.unread + self.input.read()).split("\n")
        for fields in map(json.loads, lines):
            match fields.pop("kind"):
                case "Commit":
                    self.commits.append(Commit(**fields))
                case "Hold":
                    hold = Hold(**fields)
                    self.holds.append(hold)
                    if hold.is_processed:
                        self.processed.add((hold.key, hold.number))


def main() -> int:
    options = parse_options()
    options.log.write_text("")
    log = Log(options.log)
    configure_group(options)
    written = run(options, log)
    log.read_on()
    summary = summarize(log, written)
    print(json.dumps(summary, indent=2))
    return 1 if summary["violations"] else 0


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("bootstrap")
    add("topics", type=lambda names: names.split(","), help="with commas. The first also names the group")
    add("--log", type=Path, required=True, help="the workers' log, which is overwritten")
    add("--seconds", type=float, help="how long to write (default: until standard input ends)")
    add("--producer", help="a command that writes lines of KEY, a tab and VALUE (default: librdkafka)")
    add("--workers", type=int, default=32)
    add("--backlog", type=int, default=10, help="the unfinished records for each worker")
    add("--keys", type=int, default=500)
    add("--partition", type=int, default=-1, help="the one that gets all records (default: by key)")
    add("--poll-records", type=int, default=8, help="the highest max.poll.records of a worker")
    add("--lock-seconds", type=float, default=4)
    add("--delay-seconds", type=float, default=0.6, help="the longest time for the records of one poll")
    add("--releases", type=float, default=0.05, help="the chance that a record fails")
    add("--crashes", type=float, default=0.02, help="the chance that a poll's records kill their worker")
    add("--unordered", action="store_true", help="use a plain share group, which must fail the check")
    add("-X", dest="settings", action="append", default=[], metavar="NAME=VALUE", help="for librdkafka")
    add("--long-seconds", type=float, default=0, help="with --java, the time of two jobs of one worker")
    add("--java", nargs=argparse.REMAINDER, help="the command for a JVM with Kafka's client")
    return parser.parse_args()


def client_settings(options: argparse.Namespace) -> dict:
    own = dict(setting.split("=", 1) for setting in options.settings)
    return {"bootstrap.servers": options.bootstrap} | own


def configure_group(options: argparse.Namespace) -> None:
    configs = {
        "share.auto.offset.reset": "earliest",
        "share.record.lock.duration.ms": str(int(options.lock_seconds * 1000)),
        # A dead record would count as missing.
        "share.delivery.count.limit": "1000",
        # Most failures here are chance, and a doubling pause would only lengthen the run.
        "malachi.retry.backoff.ms": "0",
    }
    if not options.unordered:
        configs["malachi.key.order"] = "true"
    operation = AlterConfigOpType.SET
    entries = [ConfigEntry(name, value, incremental_operation=operation) for name, value in configs.items()]
    group = ConfigResource(ResourceType.GROUP, options.topics[0], incremental_configs=entries)
    admin = AdminClient(client_settings(options))
    admin.incremental_alter_configs([group])[group].result()


def run(options: argparse.Namespace, log: Log) -> Counter[str]:
    """Keeps the workers supplied, and then lets them finish. Returns how many records each key has."""
    is_over = threading.Event()
    threading.Thread(target=await_end, args=(options.seconds, is_over), daemon=True).start()
    written = Counter()
    patience = PATIENCE_SECONDS + (options.lock_seconds if options.crashes else 0)
    workers = JavaWorkers(options) if options.java else Workers(options)
    with workers, open_producer(options) as send:
        send(next_records(written, options.keys))
        await_first_job(workers, log)
        progress_at = time.monotonic()
        while time.monotonic() - progress_at < patience:
            workers.replace_crashed()
            before = len(log.processed)
            log.read_on()
            if len(log.processed) > before:
                progress_at = time.monotonic()
            backlog = written.total() - len(log.processed)
            if is_over.is_set():
                workers.stop_crashes()
                if backlog <= 0:
                    break
            elif backlog < options.backlog * options.workers:
                send(next_records(written, options.keys))
            time.sleep(0.05)
    return written


def await_first_job(workers: Workers | JavaWorkers, log: Log) -> None:
    for seconds in range(START_SECONDS):
        workers.replace_crashed()
        log.read_on()
        if log.holds:
            return
        log.write([Starting(seconds)])
        time.sleep(1)
    sys.exit("no worker has had a job")


def await_end(seconds: float | None, is_over: threading.Event) -> None:
    if seconds is None:
        # A thread that is blocked in `sys.stdin` would abort the interpreter's exit.
        while os.read(sys.stdin.fileno(), 4096):
            pass
    else:
        time.sleep(seconds)
    is_over.set()


def next_records(written: Counter[str], keys: int) -> list[tuple[str, int]]:
    """Each key gets up to three records in a row, which a group without order would deliver together."""
    records = []
    for index in random.sample(range(keys), min(keys, KEYS_PER_WRITE)):
        key = f"key-{index}"
        for _ in range(random.randint(1, 3)):
            records.append((key, written[key]))
            written[key] += 1
    return records


@contextlib.contextmanager
def open_producer(options: argparse.Namespace) -> Iterator[Callable[[list[tuple[str, int]]], None]]:
    """A record that a producer loses or reorders fails the check too."""
    if options.producer:
        command = shlex.split(options.producer)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=sys.stderr, text=True) as process:

            def pipe(records: list[tuple[str, int]]) -> None:
                process.stdin.writelines(f"{key}\t{number}\n" for key, number in records)
                process.stdin.flush()

            yield pipe
        if process.returncode != 0:
            sys.exit("the producer has failed")
        return
    producer = Producer(client_settings(options) | {"enable.idempotence": True})

    def produce(records: list[tuple[str, int]]) -> None:
        for key, number in records:
            topic = options.topics[hash(key) % len(options.topics)]
            producer.produce(topic, key=key, value=str(number), partition=options.partition)
        producer.poll(0)

    yield produce
    producer.flush(10)


class Workers(contextlib.AbstractContextManager):
    def __init__(self, options: argparse.Namespace):
        self.options = options
        # This process has threads, so it must not fork. A new interpreter for each worker would be slow.
        self.context = multiprocessing.get_context("forkserver")
        self.context.set_forkserver_preload(["confluent_kafka.admin", "argparse", "dataclasses", "json"])
        self.crashes = self.context.RawValue("d", options.crashes)
        self.processes = [self.start() for _ in range(options.workers)]

    def start(self) -> multiprocessing.Process:
        process = self.context.Process(target=work, args=(self.options, self.crashes))
        process.start()
        return process

    def stop_crashes(self) -> None:
        """Each would prolong the run by a lock."""
        self.crashes.value = 0

    def replace_crashed(self) -> None:
        for index, process in enumerate(self.processes):
            if process.exitcode == -signal.SIGKILL:
                self.processes[index] = self.start()
            elif process.exitcode is not None:
                sys.exit(f"worker {process.pid} has exited with {process.exitcode}")

    def __exit__(self, *_) -> None:
        for process in self.processes:
            process.terminate()
        deadline = time.monotonic() + 10
        for process in self.processes:
            process.join(max(0, deadline - time.monotonic()))
            process.kill()


class JavaWorkers(contextlib.AbstractContextManager):
    def __init__(self, options: argparse.Namespace):
        source = Path(__file__).with_name("OrderedWorkers.java")
        seconds = [options.delay_seconds, TRUSTED_PART_OF_LOCK * options.lock_seconds, options.long_seconds]
        words = [source, options.bootstrap, ",".join(options.topics), options.log, options.workers, *seconds]
        command = [*options.java, *map(str, words)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=sys.stderr)

    def stop_crashes(self) -> None:
        """They have none."""

    def replace_crashed(self) -> None:
        if self.process.poll() is not None:
            sys.exit(f"the JVM has exited with {self.process.returncode}")

    def __exit__(self, *_) -> None:
        self.process.communicate()


def work(options: argparse.Namespace, crashes: ctypes.c_double) -> None:
    """Polls until SIGTERM, or until the program has gone. It then leaves the group."""
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    log = Log(options.log)
    settings = {
        "group.id": options.topics[0],
        "share.acknowledgement.mode": "explicit",
        "max.poll.records": random.randint(1, options.poll_records),
        # Only errors. Each consumer would warn that it is a preview.
        "log_level": 3,
    }
    asked_at = time.monotonic()
    with ShareConsumer(settings | client_settings(options)) as consumer:
        consumer.subscribe(options.topics)
        while not signals and multiprocessing.parent_process().is_alive():
            records = poll(consumer)
            if not records:
                continue
            is_crash = random.random() < crashes.value
            holds = process_records(records, asked_at, is_crash, options)
            log.write(holds)
            if is_crash:
                os.kill(os.getpid(), signal.SIGKILL)
            # An empty poll leaves its fetch running, so the next lock can be as old as this commit.
            asked_at = time.monotonic()
            for record, hold in zip(records, holds, strict=True):
                outcome = AcknowledgeType.ACCEPT if hold.is_processed else AcknowledgeType.RELEASE
                consumer.acknowledge(record, outcome)
            commit(consumer, len(records), log)


def poll(consumer: ShareConsumer) -> list:
    try:
        return list(consumer.poll(0.5))
    except KafkaException as error:
        if error.args[0].fatal():
            raise
        print(f"worker {os.getpid()}: {error}", file=sys.stderr)
        return []


def process_records(
    records: list, asked_at: float, is_crash: bool, options: argparse.Namespace
) -> list[Hold]:
    """Works on all of them at once. A crash comes after the effect of some, and before that of the others."""
    start = time.monotonic()
    time.sleep(random.uniform(0, options.delay_seconds))
    end = time.monotonic()
    failures = 0.5 if is_crash else options.releases
    return [
        Hold(
            worker=os.getpid(),
            key=record.key().decode(),
            number=int(record.value()),
            partition=record.partition(),
            delivery=record.delivery_count(),
            locked_until=asked_at + TRUSTED_PART_OF_LOCK * options.lock_seconds,
            start=start,
            end=end,
            is_processed=random.random() >= failures,
            is_crash=is_crash,
        )
        for record in records
    ]


def commit(consumer: ShareConsumer, records: int, log: Log) -> None:
    start = time.monotonic()
    try:
        errors = [str(error) for error in consumer.commit_sync().values() if error]
    except KafkaException as error:
        errors = [str(error)]
    seconds = time.monotonic() - start
    if errors or seconds >= SLOW_COMMIT_SECONDS:
        log.write([Commit(os.getpid(), start, seconds, records, errors)])


def summarize(log: Log, written: Counter[str]) -> dict:
    by_key = defaultdict(list)
    for hold in sorted(log.holds, key=lambda hold: hold.start):
        by_key[hold.key].append(hold)
    sent = {(key, number) for key, count in written.items() for number in range(count)}
    shared = [pair for holds in by_key.values() for pair in overlaps(holds)]
    unexplained = [pair for pair in shared if not is_after_expiry(*pair, by_key[pair[0].key])]
    found = {
        "out_of_order": [hold for holds in by_key.values() for hold in premature(holds)],
        "held_twice": unexplained,
        "missing": sorted(sent - log.processed),
        "never_written": sorted(log.processed - sent),
    }
    repeats = len(log.holds) - len({(hold.key, hold.number) for hold in log.holds if hold.delivery == 1})
    return {
        "records": len(sent),
        "partitions": len({hold.partition for hold in log.holds}),
        "releases": sum(not hold.is_processed and not hold.is_crash for hold in log.holds),
        "crashes": len({(hold.worker, hold.start) for hold in log.holds if hold.is_crash}),
        "redeliveries": repeats,
        "run_after_a_later_record": sum(count_stale(holds) for holds in by_key.values()),
        "failed_commits": Counter(error for commit in log.commits for error in commit.errors),
        "slow_commits": sum(commit.seconds >= SLOW_COMMIT_SECONDS for commit in log.commits),
        "possible_overruns": sum(hold.end > hold.locked_until for hold in log.holds),
        "held_twice_after_an_overrun": len(shared) - len(unexplained),
        "violations": {
            name: {"count": len(cases), "examples": [str(case) for case in cases[:EXAMPLES_MAX]]}
            for name, cases in found.items()
            if cases
        },
    }


def premature(holds: list[Hold]) -> Iterator[Hold]:
    """The deliveries of one key that began before its previous record had been processed.

    Without any, the first successful processing is in order. No overrun excuses one: a record is finished
    only by an accept, and its worker has logged the success by then.
    """
    processed_at = {-1: float("-inf")}
    for hold in holds:
        if hold.is_processed:
            processed_at[hold.number] = min(hold.end, processed_at.get(hold.number, hold.end))
    for hold in holds:
        if hold.start < processed_at.get(hold.number - 1, float("inf")):
            yield hold


def count_stale(holds: list[Hold]) -> int:
    """How many of one key's holds, sorted by their start, follow one of a later record."""
    newest = itertools.accumulate((hold.number for hold in holds), max)
    return sum(hold.number < number for hold, number in zip(holds, newest, strict=True))


def overlaps(holds: list[Hold]) -> Iterator[tuple[Hold, Hold]]:
    """The pairs of one key's holds, sorted by their start, of which the second began during the first."""
    current = []
    for hold in holds:
        current = [earlier for earlier in current if hold.start < held_until(earlier)]
        yield from ((earlier, hold) for earlier in current)
        current.append(hold)


def held_until(hold: Hold) -> float:
    """The broker cannot tell a crash from a broken connection, behind which the worker is still running."""
    return max(hold.end, hold.locked_until) if hold.is_crash else hold.end


def is_after_expiry(first: Hold, second: Hold, holds: list[Hold]) -> bool:
    """Whether one of the two workers has overrun its lock, which is not the broker's fault.

    Its time must have been up when the overlap began, and the broker must have counted that delivery.
    """

    def has_expired(hold: Hold) -> bool:
        is_repeated = any(it.number == hold.number and it.delivery > hold.delivery for it in holds)
        return is_repeated and second.start >= hold.locked_until

    return has_expired(first) or has_expired(second)


if __name__ == "__main__":
    sys.exit(main())
