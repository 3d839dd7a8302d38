"""Compares the start time and the idle memory of one empty node of Malachi and of Kafka.

    BINARY=target/dist/package/malachi python3 compat/footprint.py [ROUNDS]

Both run as processes, so neither figure includes a container engine. Needs `kcat`.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import brokers
import jvm
from part import ROOT, Service, wait_for

IDLE_SECONDS = 10
# The heap and the collector of kafka-server-start.sh.
KAFKA_JVM = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"]


def malachi(data: str, ports: list[int]) -> Service:
    settings = {"CONFIG_FILE": ROOT / "deploy/image/dev.toml", "KAFKA_PARTITIONS": 1, "KAFKA_SCRAM": "false"}
    env = brokers.malachi_env(*ports, settings)
    return Service([brokers.malachi_binary(), "server"], Path(data, "log"), data, env)


def kafka(data: str, ports: list[int]) -> Service:
    """Formatting the directory is not timed."""
    settings = f"""
        node.id=1
        num.partitions=1
        controller.quorum.voters=1@127.0.0.1:{ports[1]}
        listeners=PLAINTEXT://127.0.0.1:{ports[0]},CONTROLLER://127.0.0.1:{ports[1]}
    """
    brokers.format_kafka(data, settings, "1g")
    command = ["java", *KAFKA_JVM, "-cp", jvm.joined([brokers.kafka_jars()]), "kafka.Kafka", "settings"]
    return Service(command, Path(data, "log"), data)


def measure(service: Service, address: str) -> str:
    began = time.monotonic()
    with service:
        wait_for("the broker", lambda: brokers.broker_count(address) or service.check(), interval=0.02)
        listed = time.monotonic() - began
        subprocess.run(["kcat", "-b", address, "-P", "-t", "first"], input=b"record\n", check=True)
        stored = time.monotonic() - began
        proc = Path(f"/proc/{service.process.pid}")
        ticks = sum(map(int, (proc / "stat").read_text().split()[13:15]))
        time.sleep(IDLE_SECONDS)
        kib = int(re.search(r"VmRSS:\s+(\d+)", (proc / "status").read_text())[1])
    return f"{listed:.2f} | {stored:.2f} | {ticks / os.sysconf('SC_CLK_TCK'):.2f} | {kib / 1024:.0f}"


def main() -> None:
    print("broker | answers Metadata (s) | first record (s) | CPU time until then (s) | idle RSS (MiB)")
    for _ in range(int(sys.argv[1]) if sys.argv[1:] else 3):
        for prepare in [malachi, kafka]:
            ports = brokers.free_ports(3)
            with tempfile.TemporaryDirectory() as data:
                print(
                    prepare.__name__, "|", measure(prepare(data, ports), f"127.0.0.1:{ports[0]}"), flush=True
                )


if __name__ == "__main__":
    main()
