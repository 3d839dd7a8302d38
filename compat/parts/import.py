"""`malachi import kafka` moves an application from a loaded Kafka to three nodes, through crashes."""

import json
import re
from pathlib import Path

import brokers
import cluster
import jvm
import kcat
from part import PASSWORD, USER, Scenarios, Service, attempt, require, wait_for

HOUR_MS = 3_600_000
TOPICS = {
    "compacted": (1, {"cleanup.policy": "compact", "segment.ms": HOUR_MS, "min.compaction.lag.ms": HOUR_MS}),
    "mixed": (3, {}),
    "transactional": (3, {"message.timestamp.type": "LogAppendTime"}),
}
LOGIN = (
    "-Xsecurity.protocol=SASL_PLAINTEXT",
    "-Xsasl.mechanism=SCRAM-SHA-512",
    f"-Xsasl.username={USER}",
    f"-Xsasl.password={PASSWORD}",
)
SECONDS = 600


def install(directory: Path) -> None:
    jvm.build(Path(__file__).parent / "import_files/Application.java", directory, [brokers.kafka_jars()])


def move(installed: Path, logs: Path) -> None:
    java = [*jvm.command([installed, brokers.kafka_jars()]), "Application"]
    with brokers.kafka(logs / "kafka.log") as kafka, cluster.start(logs) as target:
        source = kafka["BOOTSTRAP"]
        command = [brokers.malachi_binary(), "import", "kafka", kafka["SASL_BOOTSTRAP"], *LOGIN, "--json"]

        def run(option: str, log: str) -> tuple[bool, str]:
            return attempt([*command, option], logs / log, SECONDS, env=target.cli())

        def require_refusal(group: str) -> None:
            ok, output = run("--finish", f"refused-{group}.log")
            refused = not ok and "import_source_active" in output and group in output
            require(refused, f"--finish did not refuse the active group {group}:\n{output}")

        for topic, (partitions, configs) in TOPICS.items():
            cluster.create_topic(source, topic, partitions, configs)
        with Service([*java, "before", source], logs / "before.log", logs) as before:
            before.wait_for_output("read transactional")
            wait_for("Kafka to compact", lambda: is_compacted(source), interval=2)
            require(*run("--dry-run", "dry-run.log"))
            topics = json.loads(kcat.run(target.bootstrap, ["-L", "-J"]))["topics"]
            require(not topics, f"the dry run created {topics}")
            with Service([*command, "--follow"], logs / "follow.log", env=target.cli()) as importer:
                crash(importer, target)
            (logs / "stop").touch()
            before.wait_for_output("producers stopped")
            require_refusal("readers")
            (logs / "leave").touch()
            wait_for("the consumer to leave", lambda: before.process.poll() is not None)
            require(before.process.returncode == 0, f"the application failed: see {before.log}")
        member = ["kcat", "-b", source, "-G", "uncommitted", "-Xenable.auto.offset.store=false", "mixed"]
        with Service(member, logs / "member.log") as uncommitted:
            uncommitted.wait_for_output("assigned")
            require_refusal("uncommitted")
            uncommitted.process.terminate()
            uncommitted.process.wait(SECONDS)
        require(*run("--finish", "finish.log"))
        for topic in TOPICS:
            ours, theirs = contents(target.bootstrap, topic), contents(source, topic)
            require(ours == theirs, f"{topic} differs: {sorted(set(ours) ^ set(theirs))[:10]}")
        ok, after = attempt([*java, "after", target.bootstrap], logs / "after.log", SECONDS)
        require(ok and "read mixed" in after, f"the application did not resume:\n{after[-2000:]}")
        for topic in ("mixed", "transactional"):
            read = re.findall(rf"^read {topic} (\d+) (\d+)$", before.output() + after, re.M)
            stored = [(str(it.partition), str(it.offset)) for it in kcat.read(target.bootstrap, topic)]
            require(sorted(read) == sorted(stored), f"the group skipped or repeated records of {topic}")


def is_compacted(source: str) -> bool:
    offsets = kcat.run(source, ["-C", "-t", "compacted", "-c100", "-f", r"%o\n"]).split()
    return int(offsets[-1]) >= len(offsets)


def crash(importer: Service, target: cluster.Cluster) -> None:
    """Kills each node and the importer in turn. The import must go on with a node down."""

    def wait_for_progress() -> None:
        start = len(importer.output())

        def counts() -> set[str]:
            importer.check()
            return set(re.findall(r'"records": ?(\d+)\D', importer.output()[start:]))

        wait_for("the import to copy more records", lambda: len(counts()) > 1)

    for node in cluster.NODES:
        wait_for_progress()
        target.kill(node)
        wait_for_progress()
        importer.kill()
        target.restart(node)
        importer.start()


def contents(bootstrap: str, topic: str) -> list[bytes]:
    """Each committed record with all its fields, and each partition's start and end."""
    lines = kcat.run(bootstrap, ["-C", "-t", topic, "-e", "-E", "-J", "-Xcheck.crcs=true"])
    for bound in (-2, -1):
        lines += kcat.run(bootstrap, ["-Q", *(f"-t{topic}:{it}:{bound}" for it in range(TOPICS[topic][0]))])
    return sorted(re.sub(rb'"broker":-?\d+', b"", lines).splitlines())


PART = Scenarios(
    title=f"Import from Kafka {brokers.KAFKA_VERSION}",
    about="Compacted, transactional and trimmed topics are copied over SASL under load, while the nodes and "
    "the importer are killed. kcat then compares both clusters.",
    install=install,
    tests={"a Java group resumes with no gap and no repeat": move},
)
