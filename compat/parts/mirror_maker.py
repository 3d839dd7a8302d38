"""One MirrorMaker process copies from Kafka to our cluster `a`, from `a` to `b`, and from `b` to Kafka."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import brokers
import cluster
import connect
from part import Scenarios, Service, attempt, require
from parts import confluent

FILES = Path(__file__).parent / "mirror_maker_files"
# Those that the guide names, on `b`: first as a target, then as a source.
GRANTS = {
    **dict.fromkeys(["across", "mm2-*", "heartbeats", "a.*"], "produce consume manage"),
    "back": "consume",
    "*": "describe_cluster describe_group",
}


def install(directory: Path) -> None:
    connect.install()
    confluent.install(directory)


def ring(installed: Path, logs: Path) -> None:
    require(cluster.BROKER == "malachi", "this test starts both kinds of broker itself")
    with (
        brokers.kafka(logs / "kafka.log", auto_create=False) as env,
        cluster.start(logs, "a", {"KAFKA_AUTO_CREATE": "false"}) as a,
        cluster.start(logs, "b", {"KAFKA_AUTO_CREATE": "false"}) as b,
    ):
        servers = {"kafka": env["BOOTSTRAP"], "a": a.bootstrap, "b": b.bootstrap}
        flows = {"in": ("kafka", "a"), "across": ("a", "b"), "back": ("b", "kafka")}

        def in_each_flow(step: str) -> None:
            def problem(topic: str) -> str:
                command = [installed / "venv/bin/python", FILES / "flow.py", step, topic]
                log = logs / f"{step}-{topic}.log"
                ok, _ = attempt([*command, *map(servers.get, flows[topic])], log, 900)
                return "" if ok else f" {log}"

            with ThreadPoolExecutor(len(flows)) as pool:
                problems = "".join(pool.map(problem, flows))
            require(not problems, f"see{problems}")

        for topic, (source, _) in flows.items():
            # Kafka would refuse to create a topic with settings that only Malachi has.
            own = {"retention.topic.bytes": 2**30} if topic == "back" else {}
            cluster.create_topic(servers[source], topic, 2, own)
        in_each_flow("prepare")

        settings = {f"{name}.bootstrap.servers": address for name, address in servers.items()}
        settings |= connect.login(b.cli(), GRANTS, ["b."])
        log = logs / "mirror.log"
        with Service(connect.command("mirror.MirrorMaker", FILES / "mirror.properties", settings, log), log):
            in_each_flow("verify")


PART = Scenarios(
    title=f"MirrorMaker {connect.VERSION}",
    about="Without faults, the target must get each committed record with its headers and timestamp, the "
    "topic's settings and their changes, and a group's translated offsets. ACLs are copied to and from "
    "Kafka, which has one node. Between Malachi's clusters, MirrorMaker runs in its exactly-once mode.",
    install=install,
    tests={"from Kafka, between two clusters, and back": ring},
)
