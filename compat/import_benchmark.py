"""Compares an import into one node with a consumer's catch-up read of the same Kafka, on Linux.

BINARY=path/to/optimized/malachi [MEGABYTES=2000] python3 -B compat/import_benchmark.py
"""

import json
import os
import subprocess
import sys
import time

import brokers
import cluster
from part import WORK, call, require

RECORD_BYTES, PARTITIONS = 1000, 16
RATIO_MIN, MEMORY_MB_MAX = 0.5, 256


def tool(name: str, source: str, records: int, *options: str, topic: str = "t") -> str:
    # Not `brokers.java`: without its optimizing compiler, the JVM would be too easy to beat.
    java = ["java", "-Xmx1g", "-cp", f"{brokers.kafka_jars()}/*", f"org.apache.kafka.tools.{name}"]
    load = [f"--topic={topic}", f"--num-records={records}"]
    return call([*java, "--bootstrap-server", source, *load, *options])


def read_seconds(source: str, records: int) -> float:
    """Leaves out the time to start the JVM and to join the group."""
    lines = tool("ConsumerPerformance", source, records, "--timeout=60000").splitlines()
    row = dict(zip(lines[0].split(", "), lines[-1].split(", "), strict=True))
    require(int(row["data.consumed.in.nMsg"]) == records, f"the consumer stopped early: {row}")
    return int(row["fetch.time.ms"]) / 1000


def measure(command: list, env: dict) -> tuple[dict, float, float]:
    """Returns a command's report, its seconds and its peak memory in MB."""
    started = time.monotonic()
    with subprocess.Popen(command, env=os.environ | env, stdout=subprocess.PIPE) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    require(status == 0, f"the import failed: {output!r}")
    return json.loads(output), time.monotonic() - started, usage.ru_maxrss * 1024 / 1e6


def main() -> int:
    require(os.environ.get("BINARY"), "BINARY must name an optimized build")
    megabytes, logs = int(os.environ.get("MEGABYTES", "2000")), WORK / "logs/import-benchmark"
    records = megabytes * 1_000_000 // RECORD_BYTES
    logs.mkdir(parents=True, exist_ok=True)
    with brokers.kafka(logs / "kafka.log") as kafka, brokers.malachi(logs / "malachi.log") as env:
        source = kafka["BOOTSTRAP"]
        cluster.create_topic(source, "t", PARTITIONS)
        load = [f"--record-size={RECORD_BYTES}", "--throughput=-1", "--command-property", "batch.size=131072"]
        tool("ProducerPerformance", source, records, *load)
        # Kafka's unwritten pages would compete with the import for the disk.
        os.sync()
        read = min(read_seconds(source, records) for _ in range(2))
        print(f"catch-up read: {megabytes / read:.0f} MB/s")
        command = [env["BINARY"], "import", "kafka", source, "--json"]
        copy, seconds, copy_mb = measure(command, env)
        finish, finish_seconds, finish_mb = measure([*command, "--finish", "--yes"], env)
    require(copy["copied_records"] == finish["compared_records"] == records, f"incomplete: {copy} {finish}")
    ratio, memory = read / seconds, max(copy_mb, finish_mb)
    print(f"import: {megabytes / seconds:.0f} MB/s, {ratio:.2f} of the read (target {RATIO_MIN})")
    print(f"final comparison: {megabytes / finish_seconds:.0f} MB/s")
    print(f"importer's peak memory: {memory:.0f} MB (target {MEMORY_MB_MAX})")
    return 0 if ratio >= RATIO_MIN and memory <= MEMORY_MB_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
