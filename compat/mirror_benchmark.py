"""Measures a standby against its targets, with one node on each side, on Linux.

BINARY=optimized/malachi BASELINE=earlier/malachi python3 -B compat/mirror_benchmark.py [MEASURE...]

The measures are rate, delay, cost, finish and partitions. MEGABYTES (2000), FINISH_MEGABYTES (10000),
PARTITIONS (10000) and DELAY_SECONDS (60) size them. `finish` needs twice its size on disk.

`delay` gives BASELINE, if it is set, and BINARY the same load in turn, DELAY_ROUNDS (1) times. With
MEGABYTES=1000 and DELAY_SECONDS=8 it takes about two minutes. So short a load may end before the kernel
writes Kafka's pages to the shared disk, and then understates the delay.
"""

import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import brokers
import cluster
import connect
import kcat
from import_benchmark import MEMORY_MB_MAX, PARTITIONS, RECORD_BYTES, measure, tool
from part import WORK, Service, call, require, wait_for
from protocol import Connection

LOGS = WORK / "logs/mirror-benchmark"
RECORDS_PER_MB = 1_000_000 // RECORD_BYTES
RECORDS = int(os.environ.get("MEGABYTES", "2000")) * RECORDS_PER_MB
# The time that a record waits in its producer is not the standby's.
APPEND_TIME = {"message.timestamp.type": "LogAppendTime"}


class Usage(NamedTuple):
    seconds: float
    cpu_seconds: float
    memory_mb: float


class Load(NamedTuple):
    source: str
    topic: str
    per_second: int


class Delay(NamedTuple):
    p99_seconds: float
    share_of_load: float


def judge(name: str, value: float, low: float = 0, high: float = float("inf")) -> bool:
    """Prints a figure, and says whether it is within its bounds. Without bounds, it has no target."""
    if not low and high == float("inf"):
        print(f"{name}: {value:.2f}", flush=True)
        return True
    is_met = low <= value <= high
    target = f"at least {low}" if low else f"at most {high}"
    print(f"{name}: {value:.2f} (target: {target}){'' if is_met else ' MISSED'}", flush=True)
    return is_met


def produce(source: str, records: int, per_second: int = -1, topic: str = "t") -> str:
    # Making up each value would take the processor that the clusters need. Nothing is compressed.
    payload = LOGS / "payload"
    payload.write_text("v" * RECORD_BYTES)
    options = [f"--payload-file={payload}", f"--throughput={per_second}"]
    options += ["--command-property", "batch.size=131072"]
    return tool("ProducerPerformance", source, records, *options, topic=topic)


@contextlib.contextmanager
def loaded_kafka(records: int, configs: dict | None = None) -> Iterator[str]:
    with brokers.kafka(LOGS / "kafka.log") as kafka:
        cluster.create_topic(kafka["BOOTSTRAP"], "t", PARTITIONS, configs)
        produce(kafka["BOOTSTRAP"], records)
        os.sync()
        yield kafka["BOOTSTRAP"]


def standby():
    return brokers.malachi(LOGS / "standby.log", auto_create=False)


def follower(source: str, env: dict, *options: str) -> Service:
    command = [env["BINARY"], "import", "kafka", source, "--follow", *options]
    return Service(command, LOGS / "importer.log", env=env)


def mirror_maker(source: str, env: dict) -> Service:
    settings = LOGS / "mirror.properties"
    internal = ["checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"]
    internal += ["config.storage", "offset.storage", "status.storage"]
    factors = "".join(f"{name}.replication.factor=1\n" for name in internal)
    settings.write_text(f"""{factors}
        replication.factor=1
        clusters=a,b
        a.bootstrap.servers={source}
        b.bootstrap.servers={env["BOOTSTRAP"]}
        a->b.enabled=true
        a->b.topics=t
        a.consumer.isolation.level=read_committed
        b.producer.batch.size=131072
        tasks.max=4
        emit.heartbeats.enabled=false
        replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
    """)
    log = LOGS / "mirror-maker.log"
    command = connect.command("mirror.MirrorMaker", settings, {}, log)
    # Without its optimizing compiler, the JVM would be too easy to beat.
    return Service([word for word in command if "TieredStopAtLevel" not in str(word)], log)


def ends(env: dict, name: str) -> list[int]:
    """Asks without kcat, whose start would blur a time of a few seconds."""
    wanted = [{"PartitionIndex": number, "Timestamp": -1} for number in range(PARTITIONS)]
    request = {"ReplicaId": -1, "Topics": [{"Name": name, "Partitions": wanted}]}
    with contextlib.closing(Connection(env["BOOTSTRAP"])) as connection:
        [topic] = connection.call("ListOffsets", 1, request)["Topics"]
    partitions = sorted(topic["Partitions"], key=lambda partition: partition["PartitionIndex"])
    return [max(partition["Offset"], 0) for partition in partitions]


def copied(env: dict, topic: str = "t") -> int:
    return sum(ends(env, topic))


def usage(service: Service) -> Usage:
    process = Path(f"/proc/{service.process.pid}")
    ticks = sum(map(int, (process / "stat").read_text().rsplit(")", 1)[1].split()[11:13]))
    peak = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1])
    return Usage(time.monotonic(), ticks / os.sysconf("SC_CLK_TCK"), peak * 1024 / 1e6)


def catch_up(service: Service, env: dict) -> Usage:
    """The times are per GB, and count from the first copied record, which leaves out a JVM's start."""
    skipped = wait_for("the first record", lambda: service.check() or copied(env), interval=0.05)
    before = usage(service)
    require(skipped < RECORDS / 2, "the copy is too short to measure; raise MEGABYTES")
    wait_for("the copy", lambda: service.check() or copied(env) >= RECORDS, 3600, interval=0.05)
    after = usage(service)
    gigabytes = (RECORDS - skipped) * RECORD_BYTES / 1e9
    seconds = (after.seconds - before.seconds) / gigabytes
    result = Usage(seconds, (after.cpu_seconds - before.cpu_seconds) / gigabytes, after.memory_mb)
    print(f"{service.command[0]}, per GB: {result}", flush=True)
    return result


def copy_once(source: str, copier) -> Usage:
    with standby() as env, copier(source, env) as service:
        return catch_up(service, env)


def rate() -> bool:
    require(os.environ.get("BASELINE"), "BASELINE must name an earlier optimized build")
    binaries = [os.environ["BASELINE"], os.environ["BINARY"]]
    seconds = []
    with loaded_kafka(RECORDS) as source:
        for binary in binaries * 3:
            os.environ["BINARY"] = binary
            seconds.append(copy_once(source, follower).seconds)
    ratio = statistics.median(seconds[::2]) / statistics.median(seconds[1::2])
    return judge("catch-up rate, over the baseline's", ratio, low=0.9)


def cost() -> bool:
    connect.install()
    with loaded_kafka(RECORDS) as source:
        ours = copy_once(source, follower)
        theirs = copy_once(source, mirror_maker)
    is_cheap = judge("CPU time, over MirrorMaker's", ours.cpu_seconds / theirs.cpu_seconds, high=0.5)
    return judge("memory, over MirrorMaker's", ours.memory_mb / theirs.memory_mb, high=0.5) and is_cheap


def mirror_of(env: dict, topic: str) -> dict:
    with contextlib.suppress(RuntimeError):
        return json.loads(call([env["BINARY"], "topic", "describe", topic, "--json"], env=env))["mirror"]
    return {}


def measure_delay(name: str, load: Load, env: dict) -> Delay:
    """From a record's append in the source to a consumer of the standby, in one of the partitions."""
    records = load.per_second * int(os.environ.get("DELAY_SECONDS", "60"))
    before = ends(env, load.topic)
    command = ["kcat", "-b", env["BOOTSTRAP"], "-C", "-q", "-u", "-t", load.topic, "-p0", f"-o{before[0]}"]
    command += ["-f", r"%T\n"]
    delays = []

    def read(lines) -> None:
        for line in lines:
            delays.append(time.time() - int(line) / 1000)

    with subprocess.Popen(command, stdout=subprocess.PIPE) as consumer, ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read, consumer.stdout)
        try:
            summary = produce(load.source, records, load.per_second, load.topic).splitlines()[-1]
            wait_for("the rest", lambda: copied(env, load.topic) >= sum(before) + records)
            # The last records may be the latest ones.
            expected = ends(env, load.topic)[0] - before[0]
            wait_for("the consumer", lambda: len(delays) >= expected or reader.done())
        finally:
            consumer.terminate()
    reader.result()
    require(len(delays) == expected, f"the consumer read {len(delays)} of {expected} records")
    p99 = statistics.quantiles(delays, n=100)[-1]
    figures = f"median {statistics.median(delays):.2f} s, p99 {p99:.2f} s, max {max(delays):.2f} s"
    print(f"{env['BINARY']}, {name}: {figures}; {summary}", flush=True)
    return Delay(p99, float(re.search(r"([\d.]+) records/sec", summary)[1]) / load.per_second)


def measure_delays(load: Load) -> dict[str, Delay]:
    """Creates the load's topic, and follows it with a new standby."""
    other = f"{load.topic}-other"
    cluster.create_topic(load.source, load.topic, PARTITIONS, APPEND_TIME)
    cluster.create_topic(load.source, other, 1)
    # One binary must not pay for the pages that Kafka left unwritten in the other's turn.
    os.sync()
    with standby() as env, follower(load.source, env, f"--topics={load.topic}|{other}"):
        wait_for("the mirrors", lambda: mirror_of(env, load.topic) and mirror_of(env, other))
        alone = measure_delay("alone", load, env)
        with contextlib.closing(Connection(load.source)) as connection:
            connection.call("DeleteTopics", 1, {"TopicNames": [other], "TimeoutMs": 60_000})
        wait_for("the other topic to stop", lambda: mirror_of(env, other).get("stopped"))
        return {"alone": alone, "beside a stopped topic": measure_delay("beside a stopped topic", load, env)}


def delay() -> bool:
    """Judges only BINARY, by its worst round."""
    binaries = [os.environ[name] for name in ("BASELINE", "BINARY") if os.environ.get(name)]
    turns = []
    with loaded_kafka(RECORDS, APPEND_TIME) as source:
        per_second = int(1e9 / RECORD_BYTES / copy_once(source, follower).seconds / 2)
        for binary in binaries * int(os.environ.get("DELAY_ROUNDS", "1")):
            os.environ["BINARY"] = binary
            turns.append(measure_delays(Load(source, f"turn{len(turns)}", per_second)))
    ours = turns[len(binaries) - 1 :: len(binaries)]
    results = []
    for row in ours[0]:
        share = min(turn[row].share_of_load for turn in ours)
        results.append(judge(f"the producer's rate, over {per_second} a second", share, low=0.9))
        p99 = max(turn[row].p99_seconds for turn in ours)
        results.append(judge(f"p99 delay in seconds, {row}", p99, high=2))
    return all(results)


def finish_seconds(megabytes: int) -> float:
    with loaded_kafka(megabytes * RECORDS_PER_MB) as source, standby() as env:
        command = [env["BINARY"], "import", "kafka", source, "--json"]
        _, seconds, memory_mb = measure(command, env)
        print(f"copy of {megabytes} MB: {seconds:.1f} s, {memory_mb:.0f} MB of memory", flush=True)
        report, seconds, _ = measure([*command, "--finish", "--yes", "--compare=tail"], env)
        require(report["finished"] and report["compared_records"], f"nothing was compared: {report}")
        print(f"--finish --compare tail with {megabytes} MB: {seconds:.2f} s", flush=True)
    return seconds


def finish() -> bool:
    megabytes = int(os.environ.get("FINISH_MEGABYTES", "10000"))
    small = finish_seconds(min(megabytes, 100))
    return judge("the large finish over the small one", finish_seconds(megabytes) / small, high=2)


def partitions() -> bool:
    names = [f"t{number}" for number in range(int(os.environ.get("PARTITIONS", "10000")) // 100)]
    lines = [f"{key}:{'v' * RECORD_BYTES}" for key in range(1000)]
    with brokers.malachi(LOGS / "source.log") as source, standby() as env:
        for name in names:
            cluster.create_topic(source["BOOTSTRAP"], name, 100)
        # kcat mostly waits.
        with ThreadPoolExecutor(10) as pool:
            list(pool.map(lambda name: kcat.write(source["BOOTSTRAP"], name, lines), names))
        with follower(source["BOOTSTRAP"], env) as importer:
            began = time.monotonic()
            wait_for("a checkpoint", lambda: importer.check() or mirror_of(env, "t0").get("age_ms"))
            print(f"first checkpoint after {time.monotonic() - began:.0f} s", flush=True)
            return judge(f"MB for {len(names)}00 partitions", usage(importer).memory_mb, high=MEMORY_MB_MAX)


def main() -> int:
    measures = {it.__name__: it for it in (rate, delay, cost, finish, partitions)}
    chosen = sys.argv[1:] or list(measures)
    require(os.environ.get("BINARY") and set(chosen) <= set(measures), __doc__)
    LOGS.mkdir(parents=True, exist_ok=True)
    results = [measures[name]() for name in chosen]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
