"""`malachi import kafka` moves an application from a loaded Kafka to three nodes, through crashes."""

import contextlib
import json
import re
import uuid
from collections.abc import Callable
from pathlib import Path

import brokers
import cluster
import jvm
import kcat
from part import PASSWORD, USER, Scenarios, Service, attempt, call, require, wait_for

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
PIPELINE = ("input", "output")
PIPELINE_PARTITIONS = 1


def install(directory: Path) -> None:
    jvm.build(Path(__file__).parent / "import_files/Application.java", directory, [brokers.kafka_jars()])


def move(installed: Path, logs: Path) -> None:
    java = [*jvm.command([installed, brokers.kafka_jars()]), "Application"]
    with brokers.kafka(logs / "kafka.log") as kafka, cluster.start(logs) as target:
        source = kafka["BOOTSTRAP"]
        command = [brokers.malachi_binary(), "import", "kafka", kafka["SASL_BOOTSTRAP"], *LOGIN, "--json"]

        def run(option: str, log: str) -> tuple[bool, str]:
            return attempt([*command, option, "--yes"], logs / log, SECONDS, env=target.cli())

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
        for topic, (partitions, _) in TOPICS.items():
            ours, theirs = (contents(side, topic, partitions) for side in (target.bootstrap, source))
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


def contents(bootstrap: str, topic: str, partitions: int) -> list[bytes]:
    """Each committed record with all its fields, and each partition's start and end."""
    lines = kcat.run(bootstrap, ["-C", "-t", topic, "-e", "-E", "-J", "-Xcheck.crcs=true"])
    for bound in (-2, -1):
        lines += kcat.run(bootstrap, ["-Q", *(f"-t{topic}:{it}:{bound}" for it in range(partitions))])
    return sorted(re.sub(rb'"broker":-?\d+', b"", lines).splitlines())


def malachi(target: cluster.Cluster, *arguments: str) -> dict:
    return json.loads(call([brokers.malachi_binary(), *arguments, "--json"], env=target.cli()))


def copier(bootstrap: str, log: Path) -> Service:
    """It exits at the end that its input had when it joined its group."""
    options = f"""--broker-list {bootstrap} --input-topic input --input-partition 0 --output-topic output
        --consumer-group copier --transactional-id copier --transaction-size 20 --enable-random-aborts
        --group-mode --use-group-metadata"""
    tool = "org.apache.kafka.tools.TransactionalMessageCopier"
    return Service([*brokers.java(), tool, *options.split()], log)


def feed(bootstrap: str) -> None:
    kcat.write(bootstrap, "input", [f"key:{uuid.uuid4()}" for _ in range(100)])


def lose(source: str, kill: Callable, target: cluster.Cluster, logs: Path) -> dict:
    """Kills a source whose copier is at work, and promotes its standby. Returns the mirrors as they were."""
    for topic in PIPELINE:
        cluster.create_topic(source, topic, PIPELINE_PARTITIONS)
    malachi(target, "import", "kafka", source)

    def is_busy_after_checkpoint() -> bool:
        if application.process.poll() is not None:
            require(application.process.returncode == 0, f"the copier failed: see {application.log}")
            application.kill()
            application.start()
        importer.check()
        feed(source)
        has_offsets = malachi(target, "topic", "describe", "input")["groups"] > 0
        return has_offsets and "ProcessLoop" in application.output().splitlines()[-1]

    follow = [brokers.malachi_binary(), "import", "kafka", source, "--follow"]
    with (
        copier(source, logs / "copier-source.log") as application,
        Service(follow, logs / "mirror.log", env=target.cli()) as importer,
    ):
        wait_for("the copier's offsets to arrive", is_busy_after_checkpoint, interval=0.1)
        kill()
        importer.wait_for_output("retrying")
    return malachi(target, "import", "force-finish", "--yes")["mirrors"]


def resume(bootstrap: str, log: Path) -> None:
    """Runs the copier to its end. Then every input must have an output."""
    feed(bootstrap)
    inputs = [record.value for record in kcat.read(bootstrap, "input")]
    require(*attempt(copier(bootstrap, log).command, log, SECONDS))
    found = [record.value for record in kcat.read(bootstrap, "output")]
    missing = set(inputs) - set(found)
    require(not missing, f"{len(missing)} inputs have no output")
    require(found.count(inputs[0]) == 1, "the copier started over")


def lose_kafka(_installed: Path, logs: Path) -> None:
    with cluster.start(logs, "standby") as target, contextlib.ExitStack() as running:
        kafka = running.enter_context(brokers.kafka(logs / "lost-kafka.log"))
        lose(kafka["BOOTSTRAP"], running.close, target, logs)
        resume(target.bootstrap, logs / "copier-standby.log")


def lose_cluster_and_return(_installed: Path, logs: Path) -> None:
    with cluster.start(logs, "east") as east, cluster.start(logs, "west") as west:

        def kill() -> None:
            for node in cluster.NODES:
                east.kill(node)

        mirrors = lose(east.bootstrap, kill, west, logs)
        copied = {topic: kcat.read(west.bootstrap, topic) for topic in PIPELINE}
        resume(west.bootstrap, logs / "copier-west.log")

        east.restart(*cluster.NODES)
        for topic in PIPELINE:
            [end] = mirrors[topic]["end_offsets"]
            original = [record for record in kcat.read(east.bootstrap, topic) if record.offset < end]
            require(original == copied[topic], f"the mirror of {topic} differed below offset {end}")
            malachi(east, "topic", "delete", topic, "--yes")
        finish = [
            brokers.malachi_binary(),
            "import",
            "kafka",
            west.bootstrap,
            "--finish",
            "-y",
            "--compare=tail",
        ]

        def has_returned() -> bool:
            ok, output = attempt(finish, logs / "return.log", SECONDS, env=east.cli())
            # The session of the killed copier has to end.
            require(ok or "consumes" in output, output)
            return ok

        wait_for("the way back", has_returned, interval=5)
        for topic in PIPELINE:
            ours, theirs = (contents(side.bootstrap, topic, PIPELINE_PARTITIONS) for side in (east, west))
            require(ours == theirs, f"{topic} differs: {sorted(set(ours) ^ set(theirs))[:10]}")
        resume(east.bootstrap, logs / "copier-east.log")


PART = Scenarios(
    title=f"Import from Kafka {brokers.KAFKA_VERSION}",
    about="Compacted, transactional and trimmed topics are copied over SASL under load, while the nodes and "
    "the importer are killed. kcat then compares both clusters.",
    install=install,
    tests={
        "a Java group resumes with no gap and no repeat": move,
        "a transactional copier survives the loss of Kafka": lose_kafka,
        "a transactional copier survives the loss of a cluster, and returns": lose_cluster_and_return,
    },
)
