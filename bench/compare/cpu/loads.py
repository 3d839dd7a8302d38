"""The loads. Each writes a new topic, and returns its figures only if it has read every record back."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import brokers
import jvm
import kcat
import records
from part import WORK, require, spawn, wait_for
from servers import PARTITIONS, Servers, java

RECORDS = 1_000_000
SECONDS = 10
WIDE = 1000
CLIENT_SECONDS_MAX = 900

# The differences of `Servers.clocks`, and the `bytes` of the values. `Clients.java` adds the producer's
# `batches`, and the consumers' `traffic` in bytes.
Figures = dict[str, float]


@dataclass(frozen=True)
class Round:
    servers: Servers
    topic: str
    scale: float
    """Multiplies the records or the seconds of a load."""
    scratch: Path
    logs: Path
    profiler: str | None

    @property
    def count(self) -> int:
        return round(RECORDS * self.scale)

    @contextlib.contextmanager
    def measure(self) -> Iterator[Figures]:
        """Fills the figures in when the block ends."""
        figures = {}
        with self.profile() if self.profiler else contextlib.nullcontext():
            before = self.servers.clocks()
            yield figures
            figures |= difference(before, self.servers.clocks())

    @contextlib.contextmanager
    def profile(self) -> Iterator[None]:
        command = [*shlex.split(self.profiler), ",".join(map(str, self.servers.process_ids))]
        with spawn(command, self.logs / "profiler.log", self.logs) as profiler:
            # A profiler does not say when it has attached.
            time.sleep(2)
            yield
            profiler.send_signal(signal.SIGINT)
            profiler.wait()

    @contextlib.contextmanager
    def client(self, command: list, stdout=subprocess.PIPE) -> Iterator[subprocess.Popen]:
        """Starts a program. The end of the block waits for it to succeed."""
        log = self.logs / "clients.log"
        with log.open("ab") as errors:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=stdout, stderr=errors, start_new_session=True
            )

        def kill() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        timeout = threading.Timer(CLIENT_SECONDS_MAX, kill)
        timeout.start()
        with process:
            try:
                yield process
                require(process.wait() == 0, "a client failed or timed out")
            finally:
                timeout.cancel()
                kill()

    def kcat(self, *options: str) -> list[str]:
        return ["kcat", "-q", "-b", self.servers.bootstrap, *self.servers.login, "-t", self.topic, *options]


def difference(before: Figures, after: Figures) -> Figures:
    return {name: after[name] - before[name] for name in after}


def write(run: Round, codec: str) -> Figures:
    source = run.scratch / "records"
    if not source.exists():
        with source.open("wb") as file:
            file.writelines(records.lines(run.count))

    def is_created() -> bool:
        listed = kcat.run(run.servers.bootstrap, [*run.servers.login, "-L", "-J", "-t", run.topic])
        leaders = [partition["leader"] for partition in json.loads(listed)["topics"][0]["partitions"]]
        return len(leaders) == PARTITIONS and min(leaders) >= 0

    wait_for("the topic", is_created, 60)
    run.servers.settle()
    with run.measure() as figures, run.client(run.kcat("-P", "-K|", "-z", codec, "-l", str(source))):
        figures["bytes"] = run.count * records.VALUE_BYTES
    return figures


def read_back(run: Round) -> None:
    with run.client(run.kcat("-C", "-e", "-f%p|%k|%s\n")) as reader:
        records.verify(reader.stdout, run.count, has_values=True)


def kcat_producer(run: Round, codec: str) -> Figures:
    figures = write(run, codec)
    read_back(run)
    return figures


def kcat_readers(run: Round, readers: int) -> Figures:
    written = write(run, "none")
    run.servers.settle()
    outputs = [run.scratch / f"keys{reader}" for reader in range(readers)]
    # Printing the values would make kcat the bottleneck, so a later read compares them.
    command = run.kcat("-C", f"-c{run.count}", "-f%p|%k|\n")
    with run.measure() as figures, contextlib.ExitStack() as stack:
        for output in outputs:
            stack.enter_context(run.client(command, stack.enter_context(output.open("wb"))))
    for output in outputs:
        with output.open("rb") as keys:
            records.verify(keys, run.count, has_values=False)
    read_back(run)
    return figures | {"bytes": readers * written["bytes"]}


def java_clients(run: Round, **arguments: object) -> Figures:
    classes = WORK / "cpu"
    jvm.build(Path(__file__).with_name("Clients.java"), classes, [brokers.kafka_jars()])
    arguments |= {"bootstrap": run.servers.bootstrap, "topic": run.topic}
    arguments |= {"records": run.count, "millis": round(SECONDS * 1000 * run.scale)}
    words = [f"{name}={value}" for name, value in arguments.items()]
    run.servers.settle()
    with run.client([*java(classes), "-Xmx2g", "Clients", *words]) as clients:

        def totals() -> Figures:
            line = clients.stdout.readline()
            require(line, "the Java clients failed or timed out")
            return json.loads(line)

        def proceed() -> None:
            os.write(clients.stdin.fileno(), b"\n")

        before = totals()
        with run.measure() as figures:
            proceed()
            figures |= difference(before, totals())
        proceed()
    return figures


def wide(reader: str, count: int, rate: int) -> Callable[[Round], Figures]:
    readers = ",".join([reader] * count)
    return partial(java_clients, partitions=WIDE, readers=readers, followed=WIDE, busy=WIDE, rate=rate)


def one_busy(reader: str, followed: int) -> Callable[[Round], Figures]:
    # Slow enough for a fetch per record. A broker with slow fetches would otherwise have fewer to serve.
    return partial(java_clients, partitions=WIDE, readers=reader, followed=followed, busy=1, rate=100)


@dataclass(frozen=True)
class Load:
    about: str
    run: Callable[[Round], Figures]
    nodes: int = 1
    is_secure: bool = False


LOADS = {
    "read": Load("kcat reads fresh records", partial(kcat_readers, readers=1)),
    "read-4": Load("Four such readers at once", partial(kcat_readers, readers=4)),
    "groups-0": Load("500 records/s into 1,000 partitions, read only afterwards", wide("group", 0, 500)),
    "groups-2": Load("Two Java groups on 1,000 partitions, 500 records/s", wide("group", 2, 500)),
    "groups-20": Load("The same with 20 groups", wide("group", 20, 500)),
    # The commits of a group would be nearly all of the traffic, and hide that of its fetches.
    "idle": Load("Five idle Java consumers on 1,000 partitions", wide("java", 5, 0)),
    "kcat-1": Load("kcat follows one partition, 100 records/s", one_busy("kcat", 1)),
    "kcat-1000": Load("kcat also follows 999 quiet partitions", one_busy("kcat", WIDE)),
    "java-1": Load("A Java consumer follows one partition, 100 records/s", one_busy("java", 1)),
    "java-1000": Load("It also follows 999 quiet partitions", one_busy("java", WIDE)),
    "produce": Load("The Java producer, 16 KiB batches", partial(java_clients, partitions=PARTITIONS)),
    "replicated": Load(
        "The Java producer, 64 KiB batches, three replicas",
        partial(java_clients, partitions=PARTITIONS, batch=64 << 10),
        nodes=3,
    ),
    "gzip": Load("kcat writes with gzip", partial(kcat_producer, codec="gzip")),
    "zstd": Load("kcat writes with zstd", partial(kcat_producer, codec="zstd")),
    "lz4": Load("kcat writes with lz4", partial(kcat_producer, codec="lz4")),
    "tls-write": Load("kcat writes with TLS and SCRAM", partial(kcat_producer, codec="none"), is_secure=True),
    "tls-read": Load("kcat reads with TLS and SCRAM", partial(kcat_readers, readers=1), is_secure=True),
}
