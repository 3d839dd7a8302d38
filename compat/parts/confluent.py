"""A transactional librdkafka producer outlives the coordinator of its groups (librdkafka's issue 5511)."""

import sys
from pathlib import Path

import cluster
import kcat
from part import WORK, Scenarios, Service, call, wait_for

VERSION = "2.17.0"
PRODUCER = Path(__file__).parent / "confluent_files/producer.py"


def install(directory: Path) -> None:
    if not (directory / "venv/bin/pip").exists():
        call([sys.executable, "-m", "venv", "venv"], directory)
    call([directory / "venv/bin/pip", "install", f"confluent-kafka=={VERSION}"])


def interpreter() -> Path:
    """A Python that has `confluent_kafka`, for other parts and the examples."""
    directory = WORK / "confluent"
    directory.mkdir(parents=True, exist_ok=True)
    install(directory)
    return directory / "venv/bin/python"


def coordinator_dies(installed: Path, logs: Path) -> None:
    with cluster.start(logs) as nodes:
        cluster.create_topic(nodes.bootstrap, "t", 3)
        command = [installed / "venv/bin/python", PRODUCER, nodes.bootstrap]
        with Service(command, logs / "producer.log") as producer:

            def commits() -> int:
                producer.check()
                return producer.output().count("committed\n")

            def await_progress() -> None:
                goal = commits() + 5
                wait_for("more transactions", lambda: commits() >= goal, 90)
                # Admin calls go to every broker of this list.
                running = {nodes.addresses[it] for it in nodes.running()}
                wait_for("a list of the running nodes", lambda: kcat.brokers(min(running)) == running, 90)

            await_progress()
            for node in cluster.NODES:
                nodes.kill(node)
                await_progress()
                nodes.restart(node)


PART = Scenarios(
    f"confluent-kafka {VERSION}",
    "A producer sends offsets to its transactions while each node is killed in turn.",
    install,
    {"coordinator-dies": coordinator_dies},
)
