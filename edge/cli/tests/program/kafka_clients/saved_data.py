"""Writes and checks the archives in tests/saved: the files of a release, which later builds must still open.

    saved_data.py write|directory|backup|bucket BINARY [NATIVE_PORT HTTP_PORT KAFKA_PORT]

See docs/internals/certification.md.
"""

import contextlib
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from confluent_kafka import (
    OFFSET_BEGINNING,
    AcknowledgeType,
    Consumer,
    KafkaError,
    Producer,
    ShareConsumer,
    TopicPartition,
)

ARCHIVES = Path(__file__).resolve().parents[2] / "saved"
BINARY = Path(sys.argv[2]).resolve()
NATIVE_PORT, HTTP_PORT, KAFKA_PORT = sys.argv[3:] or ["14040", "14041", "19092"]
DEADLINE_SECONDS = 60
# The metadata stores an absolute path. This one leads to wherever the archive is unpacked.
BUCKET = "/proc/self/cwd/bucket"
KAFKA = {"bootstrap.servers": f"127.0.0.1:{KAFKA_PORT}"}
SETTINGS = {
    "CONFIG_ENV": "test",
    "NODE_NAME": "saved",
    "CONSOLE_ENABLED": "false",
    "TCP_PORT": NATIVE_PORT,
    "DASHBOARD_PORT": HTTP_PORT,
    "KAFKA_PORT": KAFKA_PORT,
    "KAFKA_SCRAM": "true",
    "KAFKA_GROUP_INITIAL_DELAY_MS": "0",
    # With these, a few records leave sealed, evicted and folded segments, and Raft snapshots.
    "SEGMENT_MAX_BYTES": "16KiB",
    "RAFT_SNAPSHOT_BYTES": "64KiB",
    "TIER_SCAN_INTERVAL_MS": "100",
    "TIER_SMALL_SEGMENT_BYTES": "0",
    "TIER_PRODUCER_STATE_AGE_MS": "0",
    "TIER_FOLD_ROWS": "2",
}
CLI = {"PROFILE": "none", "HOST": "127.0.0.1", "PORT": NATIVE_PORT}
PASSWORD = "password-of-alice"
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
TIMESTAMP = 1_700_000_000_000


def fixed_record(partition, offset):
    """Key, value, headers and timestamp."""
    return (b"key-%d" % partition, b"%d;" % offset * 100, [("offset", b"%d" % offset)], TIMESTAMP + offset)


def keyed_lines(numbers):
    return [f"key-{number % 8}:{number:0200}" for number in numbers]


def write_fixed():
    """Each partition gets two records in each codec."""
    malachi("topic create fixed --partitions 2 --set max.message.bytes=123456")
    for index, codec in enumerate(CODECS):
        producer = Producer(KAFKA | {"enable.idempotence": True, "compression.type": codec})
        for partition in [0, 1]:
            for offset in [2 * index, 2 * index + 1]:
                key, value, headers, timestamp = fixed_record(partition, offset)
                producer.produce("fixed", value, key, partition, headers=headers, timestamp=timestamp)
        equal(producer.flush(DEADLINE_SECONDS), 0)
    with consumer("kafka-group") as member:
        member.subscribe(["fixed"])
        assert member.poll(DEADLINE_SECONDS).value()
        member.commit(offsets=[TopicPartition("fixed", 0, 3, "note")], asynchronous=False)


def check_fixed(is_restored: bool) -> None:
    for partition in [0, 1]:
        found = {
            message.offset(): (message.key(), message.value(), message.headers(), message.timestamp()[1])
            for message in fetch("fixed", partition)
        }
        equal(found, {offset: fixed_record(partition, offset) for offset in range(10)})
    position = committed("kafka-group", 0)
    equal((position.offset, position.metadata), (3, "note"))
    shows("config get --topic fixed --json", "123456")
    produce("fixed --partition 1", ["new:record"])
    [(offset, value)] = list(values("fixed", 1).items())[10:]
    equal(value, "record")
    assert offset > 2**40 if is_restored else offset == 10, offset


def write_elastic():
    malachi("topic create elastic")
    produce("elastic", keyed_lines(range(20)))
    malachi("range split elastic 0 --yes")
    produce("elastic --compression lz4", keyed_lines(range(20, 40)))
    malachi("consume elastic --group native-group")
    malachi("range split elastic 2")
    produce("elastic --compression zstd", keyed_lines(range(40, 60)))
    malachi("range merge elastic 3 4")
    produce("elastic", keyed_lines(range(60, 80)))


def check_elastic():
    produce("elastic", keyed_lines(range(80, 100)))
    equal(by_key(consume("elastic")), by_key(keyed_lines(range(100))))
    equal(by_key(consume("elastic --group native-group")), by_key(keyed_lines(range(40, 100))))
    # Kafka clients keep the three partitions that the splits have made.
    equal(sum(len(fetch("elastic", partition)) for partition in range(3)), 100)


def write_compacted():
    malachi(
        "topic create compacted -p 1 --compact --set max.compaction.lag.ms=1000 --set delete.retention.ms=0"
    )
    produce("compacted --tombstones", ["a:old", "b:kept", "c:deleted", "c:", "a:new"])
    wait_for("compaction", lambda: len(consume("compacted")) == 2)


def check_compacted():
    equal(values("compacted"), {1: "kept", 4: "new"})


def write_transactions():
    """Returns the producer, whose last transaction is still open."""
    malachi("topic create payments --partitions 1")
    producer = transactional_producer()
    with consumer("copier") as group:
        for offset, outcome in enumerate(["committed", "aborted", "open"], 5):
            producer.begin_transaction()
            producer.produce("payments", outcome)
            equal(producer.flush(DEADLINE_SECONDS), 0)
            offsets = [TopicPartition("fixed", 1, offset)]
            producer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), DEADLINE_SECONDS)
            if outcome == "committed":
                producer.commit_transaction(DEADLINE_SECONDS)
            elif outcome == "aborted":
                producer.abort_transaction(DEADLINE_SECONDS)
    return producer


def check_transactions():
    equal(values("payments", isolation="read_uncommitted"), {0: "committed", 2: "aborted", 4: "open"})
    # This aborts the open transaction, unless its timeout or the restore has.
    producer = transactional_producer()
    producer.begin_transaction()
    producer.produce("payments", "new")
    producer.commit_transaction(DEADLINE_SECONDS)
    wait_for("the new transaction", lambda: "new" in values("payments").values())
    equal(list(values("payments").values()), ["committed", "new"])
    equal(committed("copier", 1).offset, 5)


def write_tiered():
    malachi("topic create tiered --partitions 1")
    for first in range(0, 600, 100):
        produce("tiered", keyed_lines(range(first, first + 100)))
    unfolded = malachi("segment ls tiered").count("\n")
    malachi("policy define cold --local-max-age 1ms")
    malachi("policy bind tiered cold")
    os.mkdir("bucket")
    malachi(f"tier enable {BUCKET}")

    def is_folded():
        malachi("tier backup")
        return malachi("segment ls tiered").count("\n") < unfolded

    wait_for("evicted segments to share a row", is_folded)


def check_tiered():
    equal(consume("tiered"), keyed_lines(range(600)))
    shows("policy get tiered", "cold")


def write_queue():
    """The rejected job waits for its dead-letter topic, which does not exist yet."""
    malachi("topic create jobs --partitions 1")
    malachi("config set --group workers share.auto.offset.reset=earliest")
    for setting in ["topic.name=failed", "copy.record.enable=true"]:
        malachi(f"config set --group workers errors.deadletterqueue.{setting}")
    produce("jobs", [f"job:{name}" for name in ["ACCEPT", "RELEASE", "ACCEPT", "REJECT"]])
    with worker() as client:
        for job in take_jobs(client):
            client.acknowledge(job, getattr(AcknowledgeType, job.value().decode()))
        equal(list(client.commit_sync().values()), [None])


def check_queue():
    with worker() as client:
        equal([(job.offset(), job.delivery_count()) for job in take_jobs(client)], [(1, 2)])
    malachi("topic create failed --partitions 1 --set errors.deadletterqueue.group.enable=true")
    wait_for("the dead letter", lambda: values("failed") == {0: "REJECT"})


def write_users():
    malachi(f"user create alice {PASSWORD} --perms consume --role viewer")
    malachi("acl add deny alice read --topic payments")
    malachi("quota set --for-user alice producer_byte_rate=654321")
    malachi("config set message.max.bytes=2345678")


def check_users():
    alice = {"USER": "alice", "PASS": PASSWORD}
    equal(malachi("consume compacted", login=alice).split(), ["kept", "new"])
    refusal = run("consume payments", login=alice).stderr
    assert "permission_denied" in refusal, refusal
    scram = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
    client = Producer(KAFKA | scram | {"sasl.username": "alice", "sasl.password": PASSWORD})
    assert "fixed" in client.list_topics(timeout=DEADLINE_SECONDS).topics
    shows("user list", "viewer")
    shows("quota list --json", "654321")
    shows("config get --json", "2345678")


def write_snapshots():
    """Fills the Raft logs of the cluster and of its vnode until each has a snapshot."""
    with consumer("filler") as group:

        def has_both():
            group.commit(offsets=[TopicPartition("fixed", 0, 0, "x" * 4000)], asynchronous=False)
            for verb in ["add", "remove"]:
                malachi(f"acl {verb} deny nobody read --group {'x' * 4000}")
            return len({path.name.split("-")[0] for path in Path("data/raft").glob("*.snap")}) == 2

        wait_for("Raft snapshots", has_both)


def write():
    archive = ARCHIVES / f"{malachi('--version').split()[1]}.tar.xz"
    if archive.exists():
        sys.exit(f"error: {archive} exists; only that of an unpublished version may be deleted")
    with workspace():
        with broker():
            write_users()
            write_fixed()
            write_elastic()
            write_compacted()
            write_tiered()
            write_queue()
            _open = write_transactions()
            write_snapshots()
            malachi("tier backup")
            malachi("backup create backup")
            # Only the Raft log has this topic, and only the data directory.
            produce("latest --create", ["after:the backups"])
        with tarfile.open(archive, "w:xz") as tar:
            for name in ["data", "bucket", "backup"]:
                tar.add(name)
    print(f"{archive}: {archive.stat().st_size} bytes")


def check(archive, source):
    members = ["data", "bucket"] if source == "directory" else [source]
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", archive, *members], check=True)
    with broker():
        if source == "directory":
            equal(consume("latest"), ["after:the backups"])
        else:
            malachi(f"backup verify {source}")
            malachi("restore backup" if source == "backup" else f"restore {BUCKET} --take-over --yes")
        check_fixed(is_restored=source != "directory")
        check_elastic()
        check_compacted()
        check_transactions()
        check_tiered()
        check_users()
        if not archive.name.startswith("0.4."):
            check_queue()


@contextlib.contextmanager
def workspace():
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        yield


@contextlib.contextmanager
def broker():
    """Ends with a kill, so that the next start has to recover the active segments."""

    def is_ready():
        assert process.poll() is None, "the broker exited"
        return subprocess.run([BINARY, "health"], env=env, capture_output=True).returncode == 0

    env = environment(SETTINGS)
    log = Path("broker.log")
    with log.open("w") as output, subprocess.Popen([BINARY, "server"], env=env, stderr=output) as process:
        try:
            wait_for("the broker", is_ready)
            yield
            assert " ERROR " not in log.read_text()
        except Exception:
            print(log.read_text())
            raise
        finally:
            process.kill()


def environment(settings):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("MALACHI_")}
    return inherited | {f"MALACHI_{name}": value for name, value in settings.items()}


def run(line, stdin="", login=None):
    env = environment(CLI | (login or {}))
    words = [BINARY, *line.split()]
    return subprocess.run(
        words, env=env, input=stdin, text=True, capture_output=True, timeout=DEADLINE_SECONDS
    )


def malachi(line, stdin="", login=None):
    result = run(line, stdin, login)
    assert result.returncode == 0, f"{line}: {result.stderr}"
    return result.stdout


def shows(line, text):
    output = malachi(line)
    assert text in output, f"{line}: {output}"


def produce(arguments, lines):
    malachi(f"produce {arguments} -K:", "\n".join(lines))


def consume(arguments):
    return malachi(f"consume {arguments} -K: --fail-on-loss").splitlines()


def by_key(lines):
    """The sort is stable, so it keeps each key's order."""
    return sorted(lines, key=lambda line: line.split(":")[0])


def transactional_producer():
    producer = Producer(KAFKA | {"transactional.id": "payer", "transaction.timeout.ms": 900_000})
    producer.init_transactions(DEADLINE_SECONDS)
    return producer


def consumer(group, settings=None):
    defaults = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    return contextlib.closing(Consumer(KAFKA | defaults | (settings or {})))


def worker():
    settings = {"group.id": "workers", "share.acknowledgement.mode": "explicit"}
    return contextlib.closing(ShareConsumer(KAFKA | settings))


def take_jobs(client):
    client.subscribe(["jobs"])
    jobs = []

    def has_some():
        jobs.extend(client.poll(1))
        return jobs

    wait_for("jobs", has_some)
    return jobs


def committed(group, partition):
    with consumer(group) as client:
        return client.committed([TopicPartition("fixed", partition)], DEADLINE_SECONDS)[0]


def fetch(topic, partition, isolation="read_committed"):
    settings = {"enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10}
    messages = []
    with consumer("reader", settings | {"isolation.level": isolation}) as client:
        client.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        while True:
            message = client.poll(DEADLINE_SECONDS)
            assert message is not None, f"timed out reading {topic}"
            if message.error():
                equal(message.error().code(), KafkaError._PARTITION_EOF)
                return messages
            messages.append(message)


def values(topic, partition=0, isolation="read_committed"):
    return {message.offset(): message.value().decode() for message in fetch(topic, partition, isolation)}


def wait_for(what, condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def equal(found, expected):
    assert found == expected, f"found {found}, expected {expected}"


def main():
    if sys.argv[1] == "write":
        write()
        return
    archives = sorted(ARCHIVES.glob("*.tar.xz"))
    assert archives, f"{ARCHIVES} is empty"
    for archive in archives:
        print(archive.name, flush=True)
        with workspace():
            check(archive, sys.argv[1])


main()
