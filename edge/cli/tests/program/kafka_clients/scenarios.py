"""Scenarios with kcat and confluent-kafka. The argument names one, and mod.rs starts its broker."""

import faulthandler
import json
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import OFFSET_END, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

DEADLINE_SECONDS = 60
BOOTSTRAP = os.environ["BOOTSTRAP"]
BROKER = {"bootstrap.servers": BOOTSTRAP}
CODECS = ["gzip", "snappy", "lz4", "zstd"]
# librdkafka sends a batch uncompressed unless compression makes it smaller.
COMPRESSIBLE = "abc" * 20_000
CLASSIC = {"heartbeat.interval.ms": 100}
GROUPS = {
    "eager": CLASSIC,
    "cooperative": CLASSIC | {"partition.assignment.strategy": "cooperative-sticky"},
    "kip-848": {"group.protocol": "consumer"},
}


def kcat_session():
    def kcat(line, stdin=""):
        return run(["kcat", "-b", BOOTSTRAP, *line.split()], stdin)

    for codec in CODECS:
        lines = f"{codec}:{COMPRESSIBLE}\ngone:\n"
        log = kcat(f"-P -t t -K: -Z -H a=1 -H a=2 -z {codec} -X enable.idempotence=true -d msg", lines).stderr
        assert f", {codec})" in log, f"kcat did not compress: {log}"
    assert 'topic "t" with 1 partitions' in kcat("-L").stdout
    written = "".join(f"{codec}\t{COMPRESSIBLE}\ngone\t\n" for codec in CODECS)
    equal(malachi("consume t --format kv"), written)

    read = r"-G g -X auto.offset.reset=earliest -e -Z -f %k:%s:%h\n t"
    equal(kcat(read).stdout, "".join(f"{it}:{COMPRESSIBLE}:a=1,a=2\ngone:NULL:a=1,a=2\n" for it in CODECS))
    malachi("produce t -k k -H b=3", "native")
    equal(kcat(read).stdout, "k:native:b=3\n")
    equal(kcat("-C -t t -o -1 -e -f %o:%s").stdout, "8:native")
    equal(malachi("consume t -g g"), "")


def compaction():
    def kcat(line, stdin=""):
        return run(["kcat", "-b", BOOTSTRAP, *line.split()], stdin).stdout

    malachi("topic create t --compact --set max.compaction.lag.ms=1000 --set delete.retention.ms=0")
    for codec in CODECS:
        lines = f"{codec}:old\n{codec}:{COMPRESSIBLE}\ngone:1\n"
        kcat(f"-P -t t -K: -z {codec} -X enable.idempotence=true -X linger.ms=200", lines)
    malachi("produce t -K: -Z", "native:1\nnative:22\nother:1\ngone:\n")
    kcat("-P -t t -K: -Z", "other:\n")
    kept = [f"{3 * index + 1}:{it}:{len(COMPRESSIBLE)}" for index, it in enumerate(CODECS)] + ["13:native:2"]

    def read(start):
        return kcat(rf"-C -t t -e -o {start} -X check.crcs=true -f %o:%k:%S\n").split()

    deadline = time.monotonic() + DEADLINE_SECONDS
    while (found := read("beginning")) != kept:
        assert time.monotonic() < deadline, found
    equal([read(2), read(14), read("s@1")], [kept[1:], [], kept])
    equal(malachi("consume t").split(), [COMPRESSIBLE] * len(CODECS) + ["22"])


def records():
    def batch(start):
        """Key, value, timestamp and headers. The timestamps are not in order."""
        return [
            (b"k", COMPRESSIBLE.encode(), start + 10, [("a", b"1"), ("a", b"2")]),
            (b"k", None, start + 30, []),
            (None, b"", start + 20, [("empty", b""), ("null", None)]),
        ]

    def native(key, value, timestamp, headers):
        headers = [[name, None if it is None else it.decode()] for name, it in headers]
        headers += [["malachi-tombstone", ""]] if value is None else []
        record = {"value": (value or b"").decode(), "timestamp": timestamp}
        record |= {"tombstone": True} if value is None else {}
        return record | ({"key": key.decode()} if key else {}) | ({"headers": headers} if headers else {})

    malachi("topic create t")
    written, offsets = [], []
    for codec in ["none", "lz4", "zstd"]:
        written += batch(len(written) * 100)
        malachi(
            f"produce t --format json -z {codec}", "\n".join(json.dumps(native(*it)) for it in written[-3:])
        )
    for codec in ["none", *CODECS]:
        written += batch(len(written) * 100)
        statistics = []
        settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 10_000}
        producer = Producer(BROKER | settings | {"statistics.interval.ms": 50, "stats_cb": statistics.append})
        for key, value, timestamp, headers in written[-3:]:
            producer.produce(
                "t",
                value,
                key,
                timestamp=timestamp,
                headers=headers,
                on_delivery=lambda error, record: offsets.append(error or record.offset()),
            )
        equal(producer.flush(DEADLINE_SECONDS), 0)
        statistics.clear()
        while len(statistics) < 2:
            producer.poll(0.05)
        equal(json.loads(statistics[-1])["tx_bytes"] < len(COMPRESSIBLE), codec != "none")
    equal(offsets, list(range(9, 24)))

    printed = [json.loads(it) for it in malachi("consume t --json").splitlines()]
    for offset, record in enumerate(printed):
        for address in (f"--id {record['id']}", f"--at 0:{offset}"):
            equal(json.loads(malachi(f"consume t --json {address}")), record)
        equal((record.pop("partition"), record.pop("offset")), (0, str(offset)))
        equal(record.pop("partition_count"), 1)
    ids = [it.pop("id") for it in printed]
    equal(printed, [native(*it) for it in written])
    equal(len(set(ids)), len(written))
    group = Group("g", {"check.crcs": True})
    consumer = group.join()
    poll_until([group], lambda it: len(it.read) >= len(written))
    equal([(it.key(), it.value(), it.timestamp()[1], it.headers() or []) for it in group.read], written)
    equal([it.offset() for it in group.read], list(range(24)))

    times = [timestamp for _, _, timestamp, _ in written]
    for wanted in [*times, max(times) + 1]:
        [found] = consumer.offsets_for_times([TopicPartition("t", 0, wanted)], DEADLINE_SECONDS)
        equal(found.offset, next((offset for offset, it in enumerate(times) if it >= wanted), -1))


def transactions():
    malachi("topic create t")
    malachi("produce t", "0\n")
    group = Group("g", {"enable.auto.commit": False})
    reader = group.join()
    poll_until([group], lambda it: it.read)
    old, new = (Producer(BROKER | {"transactional.id": "x"}) for _ in range(2))
    old.init_transactions()
    for number, end in enumerate([old.commit_transaction, old.abort_transaction, new.init_transactions], 1):
        old.begin_transaction()
        old.produce("t", str(number))
        old.flush()
        old.send_offsets_to_transaction([TopicPartition("t", 0, number)], reader.consumer_group_metadata())
        end()
    fails(KafkaError._FENCED, old.commit_transaction)
    new.begin_transaction()
    new.produce("t", "4")
    new.commit_transaction()
    poll_until([group], lambda it: len(it.read) >= 3)
    equal([(it.offset(), it.value()) for it in group.read], [(0, b"0"), (1, b"1"), (7, b"4")])
    equal(reader.committed([TopicPartition("t", 0)])[0].offset, 1)
    equal(malachi("consume t").split(), ["0", "1", "4"])
    # This one stays open for the offline tools. A backup must not stop at it.
    new.begin_transaction()
    new.produce("t", "5")
    new.flush()
    malachi("produce t", "6\n")
    equal(json.loads(malachi("backup create backup --json"))["new_records"], 11)
    plan = malachi("restore backup --topic t --as copy --dry-run --json")
    assert "these topics have transactions: copy" in plan, plan


def blocked_group():
    def listed():
        return [(row["state"], row["lag"]) for row in json.loads(malachi("group list --json"))]

    malachi("topic create t --partitions 1")
    malachi("produce t", "0\n")
    group = Group("g", {"auto.commit.interval.ms": 100})
    group.join()
    producer = Producer(BROKER | {"transactional.id": "x", "transaction.timeout.ms": 600_000})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("t", "1")
    producer.flush()
    malachi("produce t", "2\n3\n")
    poll_until([group], lambda _: listed() == [("blocked", 3)])
    equal(json.loads(malachi("explain group t g --json"))["verdict"], "blocked")
    note = run([os.environ["MALACHI"], "consume", "t"], "").stderr
    assert "withholds up to 3 record(s) of partition 0, from offset 1" in note, note
    [found] = json.loads(malachi("transaction list --topic t --json"))["items"]
    equal((found["transactional_id"], found["state"], found["topics"]), ("x", "Ongoing", ["t"]))

    malachi("transaction abort x --yes")
    poll_until([group], lambda it: len(it.read) >= 3 and listed() == [("caught_up", 0)])
    equal([it.value() for it in group.read], [b"0", b"2", b"3"])
    fails(KafkaError._FENCED, producer.commit_transaction)


def kinds():
    def describe(topic):
        view = json.loads(malachi(f"topic describe {topic} --json"))
        return view["kind"], view["partitions"], view["pin"]

    def send(topic, value, partition=0):
        producer, errors = Producer(BROKER), []
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
        equal(producer.flush(DEADLINE_SECONDS), 0)
        return errors[0] and errors[0].code()

    malachi("topic create wide --ranges 2")
    equal(send("wide", "v"), KafkaError.TOPIC_EXCEPTION)
    malachi("topic create t")
    equal(send("t", "a"), None)
    equal(describe("t"), ("fixed", 1, None))
    malachi("topic alter t --elastic")
    equal(describe("t"), ("elastic", 1, None))

    producer = Producer(BROKER | {"transactional.id": "x"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("t", "b")
    producer.commit_transaction()
    group = Group("reader", {})
    metadata = group.join().consumer_group_metadata()
    poll_until([group], lambda reader: len(reader.read) == 2)
    equal(malachi("consume t -g g").split(), ["a", "b"])
    malachi("topic alter t --partitions 3 --yes")
    equal(send("t", "c", partition=2), None)
    equal(malachi("consume t -g g").split(), ["c"])

    producer.begin_transaction()
    offsets = [TopicPartition("wide", 0, 0)]
    fails(KafkaError.TOPIC_EXCEPTION, lambda: producer.send_offsets_to_transaction(offsets, metadata))
    equal(describe("wide"), ("elastic", 2, None))
    poll_until([group], lambda _: "--pin" in Path(os.environ["BROKER_LOG"]).read_text())


def restored_topic():
    producer = Producer(BROKER | {"enable.idempotence": True})

    def write(topic, values):
        for value in values:
            producer.produce(topic, value)
            equal(producer.flush(DEADLINE_SECONDS), 0)

    malachi("topic create t")
    write("t", "abc")
    malachi("backup create backup")
    # Under a new name the producer counts from 0, and under the old one it is ahead of the backup.
    malachi("restore backup --topic t --as copy")
    write("copy", "defg")
    equal(malachi("consume copy").split(), list("abcdefg"))
    write("t", "x")
    malachi("topic delete t --yes")
    malachi("restore backup --topic t")
    write("t", "de")
    equal(malachi("consume t").split(), list("abcde"))


def restored_producers():
    """The snapshots take over 4 MiB, and are all that is left of their batches."""
    # Every step has its own timeout, and a limit on their sum would only measure the machine.
    faulthandler.cancel_dump_traceback_later()
    producers = range(2500)
    partitions = range(32)
    malachi(f"topic create t --partitions {len(partitions)}")
    send_first_batches("t", producers, partitions)
    malachi("topic alter t --retention 1s --yes")
    first_seen = {}
    while left := sum(segment["start"] == 0 for segment in json.loads(malachi("segment list t --json"))):
        since = first_seen.setdefault(left, time.monotonic())
        assert time.monotonic() < since + DEADLINE_SECONDS, f"{left} segments stay"
        time.sleep(0.5)
    malachi("topic alter t --retention off")
    malachi("backup create backup")
    malachi(f"tier enable {make_directory('rounds')}")
    malachi("tier backup")
    stored_again = {}
    for source in ["backup", "rounds"]:
        malachi(f"restore {source} --topic t --as {source}")
        send_first_batches(source, producers[::-50], partitions)
        stored_again[source] = len(malachi(f"consume {source}").split())
    equal(stored_again, {"backup": 0, "rounds": 0})


def send_first_batches(topic, producers, partitions):
    """Sends one Produce v3 for each producer. A client cannot be made to repeat a batch."""

    def request(producer):
        record = b"\x0e\x00\x00\x00\x01\x02v\x00"
        checked = struct.pack(">hiqqqhii", 0, 0, 1, 1, producer + 1, 0, 0, 1) + record
        batch = struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked
        header = struct.pack(">hhihhhiih", 0, 3, producer, 0, -1, -1, 60_000, 1, len(topic)) + topic.encode()
        batches = b"".join(struct.pack(">ii", it, len(batch)) + batch for it in partitions)
        body = header + struct.pack(">i", len(partitions)) + batches
        return struct.pack(">i", len(body)) + body

    with socket.create_connection(BOOTSTRAP.rsplit(":", 1), DEADLINE_SECONDS) as connection:
        responses = connection.makefile("rb")
        for start in range(0, len(producers), 50):
            pipelined = producers[start : start + 50]
            connection.sendall(b"".join(map(request, pipelined)))
            for _ in pipelined:
                response = responses.read(int.from_bytes(responses.read(4), "big"))
                results = struct.iter_unpack(">ihqq", response[14 + len(topic) : -4])
                equal({error for _, error, _, _ in results}, {0})


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def restored_transactions():
    def copy(partition):
        """Each transaction writes to both outputs, and moves the group by one record."""
        producer = Producer(BROKER | {"transactional.id": f"x{partition}", "linger.ms": 0})
        producer.init_transactions()
        for offset in range(1, inputs):
            producer.begin_transaction()
            for topic in "ab":
                producer.produce(topic, str(partition))
            producer.send_offsets_to_transaction([TopicPartition("t", partition, offset)], group)
            producer.commit_transaction()
            if stop.is_set():
                return

    def offsets():
        committed = consumer.committed([TopicPartition("t", number) for number in range(4)], DEADLINE_SECONDS)
        return Counter({str(it.partition): it.offset for it in committed if it.offset > 0})

    def outputs(topic):
        """Waits until the open transactions are aborted, which hold back a new record."""
        malachi(f"produce {topic}", "end")
        while "end" not in (values := malachi(f"consume {topic}").split()):
            assert time.monotonic() < deadline + DEADLINE_SECONDS, "a transaction stays open"
            time.sleep(0.1)
        return Counter(values[:-1])

    inputs = 2000
    malachi("topic create t --partitions 4")
    malachi("produce t --format kv", "".join(f"{key}\tv\n" for key in range(5 * inputs)))
    for topic in "ab":
        malachi(f"topic create {topic} --partitions 1")
    malachi(f"tier enable {make_directory('rounds')}")
    consumer = Consumer(BROKER | {"group.id": "g", "isolation.level": "read_uncommitted"})
    group = consumer.consumer_group_metadata()
    stop = threading.Event()
    deadline = time.monotonic() + DEADLINE_SECONDS
    with ThreadPoolExecutor(4) as pool:
        copiers = pool.map(copy, range(4))
        try:
            while len(offsets()) < 4:
                assert time.monotonic() < deadline, "the copiers commit nothing"
                time.sleep(0.05)
            malachi("backup create backup")
            between = time.time_ns() // 1_000_000 + 1
            malachi("tier backup")
            malachi("backup create backup")
        finally:
            stop.set()
        list(copiers)
    for source in ["rounds", "backup", f"backup --to-time {between} --allow-gaps"]:
        for topic in "tab":
            malachi(f"topic delete {topic} --purge --force --yes")
        malachi(f"restore {source} --force")
        equal(len(offsets()), 4)
        equal([source, outputs("a"), outputs("b")], [source, offsets(), offsets()])


def make_directory(name):
    Path(name).mkdir()
    return Path(name).resolve()


def restore_before_deletion():
    malachi("topic create t --partitions 1")
    malachi("produce t", "a\nb\nc\n")
    malachi("backup create backup")
    before = time.time_ns() // 1_000_000
    admin = AdminClient(BROKER)
    for future in admin.delete_records([TopicPartition("t", 0, 2)]).values():
        future.result()
    malachi("backup create backup")
    restore = f"restore backup --topic t --as copy --to-time {before}"
    done = subprocess.run([os.environ["MALACHI"], *restore.split()], capture_output=True, text=True)
    assert done.returncode == 1 and "2 records of topic copy were deleted" in done.stderr, done
    malachi(f"{restore} --backup 1")
    equal(malachi("consume copy").split(), list("abc"))


def groups():
    def change_members(change, shares):
        for group in all_groups:
            change(group)
        read_exactly_once(all_groups, writer, shares)

    malachi("topic create t -p 4")
    writer = NativeWriter()
    all_groups = [Group(name, settings | {"enable.auto.commit": False}) for name, settings in GROUPS.items()]
    static = {"group.instance.id": "second"}
    change_members(Group.join, [4])
    change_members(lambda it: it.join(static), [2, 2])
    equal([group.revoked for group in all_groups], [4, 2, 2])
    # A static member restarts, and the other one keeps its partitions meanwhile.
    change_members(lambda it: (it.members.pop().close(), it.join(static)), [2, 2])
    equal([group.revoked for group in all_groups], [6, 4, 4])
    change_members(lambda it: it.members.pop(0).close(), [4])
    for name in GROUPS:
        assert name in malachi("group list t")


def protocol_change():
    def restart_oldest(protocol, identity, group_type):
        for group in all_groups:
            group.members.pop(0).close()
            group.join(GROUPS["kip-848" if protocol == "consumer" else group.name] | identity)
        poll_until(all_groups, lambda group: group.shares() == [2, 2])
        poll_until(all_groups, lambda group: describe(group.name) == (group_type, "STABLE"))
        read_exactly_once(all_groups, writer, [2, 2])

    def describe(name):
        description = admin.describe_consumer_groups([name])[name].result()
        return description.type.name, description.state.name

    malachi("topic create t -p 4")
    admin = AdminClient(BROKER)
    writer = NativeWriter()
    all_groups = [Group(name, {"enable.auto.commit": False}) for name in ("eager", "cooperative")]
    static = {"group.instance.id": "second"}
    for group in all_groups:
        group.join(GROUPS[group.name])
        group.join(GROUPS[group.name] | static)
    read_exactly_once(all_groups, writer, [2, 2])
    restart_oldest("consumer", {}, "CONSUMER")
    restart_oldest("consumer", static, "CONSUMER")
    restart_oldest("classic", {}, "CONSUMER")
    restart_oldest("classic", static, "CLASSIC")


def read_exactly_once(all_groups, writer, shares):
    """Once the members have these shares, every group reads new records and commits them."""
    poll_until(all_groups, lambda it: it.shares() == shares)
    writer.write()
    poll_until(all_groups, writer.was_read)
    for group in all_groups:
        equal((group.name, len(group.read)), (group.name, writer.counts.total()))
        for member in group.members:
            member.commit(asynchronous=False)


def native_commits() -> None:
    """Each kind of Kafka group has read one record of nine, and keeps the other eight."""

    def refused(line: str) -> None:
        command = [os.environ["MALACHI"], *line.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
        assert done.returncode != 0 and not done.stdout and "Kafka consumers" in done.stderr, done

    malachi("topic create t -p 1")
    malachi("produce t", "read\n")
    all_groups = [Group(name, settings | {"enable.auto.commit": False}) for name, settings in GROUPS.items()]
    for group in all_groups:
        group.join()
    poll_until(all_groups, lambda it: it.read)
    malachi("produce t", "unread\n" * 8)
    for group in all_groups:
        member = group.members[0]
        refused(f"consume t -g {group.name} --from-end")
        assert member.committed([TopicPartition("t", 0)], DEADLINE_SECONDS)[0].offset < 0
        member.commit(group.read[0], asynchronous=False)
        refused(f"consume t -g {group.name}")
        member.close()
        equal(malachi(f"consume t -g {group.name}"), "unread\n" * 8)


def splits_and_merges():
    malachi("topic create t")
    writer = NativeWriter()
    all_groups = [Group(name, settings) for name, settings in GROUPS.items()]
    for group in all_groups * 2:
        group.join()
    writer.write()
    poll_until(all_groups, writer.was_read)
    changes = [("split t 0 --yes", 2), ("split t 2", 3), ("merge t 3 4", 3), ("merge t 1 5", 3)]
    for change, partitions in changes:
        # Nobody polls meanwhile, so unread records lie on both sides of the change.
        writer.write()
        malachi(f"range {change}")
        writer.write()
        poll_until(all_groups, lambda it, count=partitions: writer.was_read(it) and sum(it.shares()) == count)
    replay = Group("replay", CLASSIC)
    replay.join()
    poll_until([replay], writer.was_read)
    equal(len(replay.read), writer.counts.total())


def close_before_a_gap():
    """Both partitions share their history, so one of them ends with offsets of the other."""
    malachi("topic create t")
    NativeWriter().write()
    malachi("range split t 0 --yes")
    for partition in range(2):
        consumer = Consumer(BROKER | {"group.id": "g"})
        consumer.assign([TopicPartition("t", partition, 0)])
        first = consumer.poll(DEADLINE_SECONDS).offset()
        consumer.close()
        consumer = Consumer(BROKER | {"group.id": "g"})
        equal(consumer.committed([TopicPartition("t", partition)], DEADLINE_SECONDS)[0].offset, first + 1)


def split_before_a_commit():
    def start(prefix, partitions):
        """Returns `latest` groups that have found the end, and read nothing."""
        latest = {"auto.offset.reset": "latest", "enable.auto.commit": False, "enable.partition.eof": True}
        started = [Group(prefix + name, settings | latest) for name, settings in GROUPS.items()]
        for group in started:
            group.join({"client.id": group.name})
        poll_until(started, lambda it: len(it.ended) == partitions)
        equal([group.read for group in started], [[], [], []])
        return started

    malachi("topic create t")
    writer, running = NativeWriter(), start("", 1)
    writer.write()
    assert "kcat -C" in run([os.environ["MALACHI"], "range", "split", "t", "0", "--yes"], "").stderr
    writer.write()
    poll_until(running, writer.was_read)
    start("later-", 2)
    log = Path(os.environ["BROKER_LOG"])
    poll_until(running, lambda _: 'client_id="cooperative" topic="t" partition=0' in log.read_text())


def split_beside_another_topic():
    def on_assign(consumer, partitions):
        # The consumer has its offset from the broker, but fetches nothing until the history is gone.
        if len(partitions) == 3:
            assigned.extend(consumer.committed([TopicPartition("other", 0)], DEADLINE_SECONDS))
            for future in admin.delete_records([TopicPartition("other", 0, 1)]).values():
                future.result()
            consumer.assign([it for it in partitions if it.topic == "t"] + assigned)

    admin, assigned = AdminClient(BROKER), []
    malachi("topic create t")
    malachi("topic create other -p 1")
    malachi("produce other", "history\n")
    latest = {"auto.offset.reset": "latest", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer(BROKER | latest | {"group.id": "g", "fetch.wait.max.ms": 50})
    consumer.subscribe(["t", "other"], on_assign=on_assign)
    group = Group("g", {})
    group.members.append(consumer)
    poll_until([group], lambda it: len(it.ended) == 2)
    consumer.pause([TopicPartition("other", 0)])
    malachi("produce other", "unread\n")
    malachi("range split t 0 --yes")
    poll_until([group], lambda _: assigned)
    consumer.resume([TopicPartition("other", 0)])
    poll_until([group], lambda it: it.read)
    equal([record.value() for record in group.read], [b"unread"])


def split_moves_no_position() -> None:
    """`latest` groups have found the end of three topics. Two of them change, with unread records in all."""

    def write(value: str) -> None:
        for topic in topics:
            malachi(f"produce {topic} --format kv", "".join(f"{key}\t{value}\n" for key in keys))

    def values(group: Group) -> set[tuple[str, str, str]]:
        return {(it.topic(), it.key().decode(), it.value().decode()) for it in group.read}

    topics = ["t", "fixed", "growing"]
    keys = [f"key-{number}" for number in range(16)]
    for arguments in ["t", "fixed -p 3", "growing -p 2"]:
        malachi(f"topic create {arguments}")
    write("old")
    latest = {"auto.offset.reset": "latest", "enable.partition.eof": True}
    all_groups = [Group(name, settings | latest) for name, settings in GROUPS.items()]
    for group in all_groups:
        group.members.append(Consumer(group.settings))
        group.members[0].subscribe(topics)
    poll_until(all_groups, lambda it: len(it.ended) == 6)
    for group in all_groups:
        group.members[0].pause(group.members[0].assignment())
    write("unread")
    malachi("range split t 0 --yes")
    poll_until(all_groups, lambda it: it.shares() == [7])
    malachi("topic alter growing -p 3 --yes")
    # A classic group finds an added partition only in its own metadata. Periodic refreshes would pile up at
    # a slow broker, ahead of the fetches.
    for group in all_groups:
        group.members[0].list_topics(timeout=DEADLINE_SECONDS)
    poll_until(all_groups, lambda it: it.shares() == [8])
    for group in all_groups:
        group.members[0].resume(group.members[0].assignment())
    expected = {(topic, key, "unread") for topic in topics for key in keys}
    poll_until(all_groups, lambda it: values(it) >= expected)
    for group in all_groups:
        equal((group.name, values(group) - expected), (group.name, set()))


def latest_before_a_commit() -> None:
    """`latest` groups rebalance and restart with partitions in which they have had no record."""

    def write(value: str, partitions: list[int]) -> None:
        for partition in partitions:
            producer.produce("t", value, partition=partition)
        equal(producer.flush(DEADLINE_SECONDS), 0)

    def values(group: Group) -> set[tuple[int, bytes]]:
        return {(it.partition(), it.value()) for it in group.read}

    def start(prefix: str) -> list[Group]:
        latest = {"auto.offset.reset": "latest", "enable.partition.eof": True}
        started = [Group(prefix + name, settings | latest) for name, settings in GROUPS.items()]
        for group in started:
            group.join({"client.id": group.name})
        poll_until(started, lambda it: len(it.ended) == 2)
        return started

    malachi("topic create t -p 2")
    producer = Producer(BROKER)
    write("old", [0, 1])
    rebalanced = start("rebalanced-")
    for group in rebalanced:
        group.members[0].pause(group.members[0].assignment())
    write("unread", [0, 1])
    for group in rebalanced:
        group.join({"client.id": group.name})
    poll_until(rebalanced, lambda it: it.shares() == [1, 1])
    for group in rebalanced:
        group.members[0].resume(group.members[0].assignment())
    poll_until(rebalanced, lambda it: len(values(it)) >= 2)
    for group in rebalanced:
        equal(values(group), {(0, b"unread"), (1, b"unread")})

    # The broker learns a start in the background, but before it answers another lookup.
    restarted, retried = start("restarted-"), start("retried-")
    for group in restarted + retried:
        Consumer(group.settings).committed([TopicPartition("t", 1)], DEADLINE_SECONDS)
    for group in retried:
        group.members.pop().close()
    write("first", [0])
    poll_until(restarted, lambda it: it.read)
    for group in restarted:
        group.members.pop().close()
    write("meanwhile", [1])
    for group in restarted:
        group.join({"client.id": group.name})
    for group in retried:
        group.join({"client.id": group.name, "auto.offset.reset": "earliest"})
    poll_until(restarted + retried, lambda it: (1, b"meanwhile") in values(it))
    for group in restarted:
        equal(values(group), {(0, b"first"), (1, b"meanwhile")})
    for group in retried:
        assert (1, b"old") in values(group), group.name


def slow_member_beside_a_reader() -> None:
    """An `earliest` member asks for its offsets, and begins only after a reader without a group."""

    def on_assign(consumer: Consumer, partitions: list[TopicPartition]) -> None:
        consumer.committed(partitions, DEADLINE_SECONDS)
        other.members.append(Consumer(other.settings))
        other.members[0].assign([TopicPartition("t", 0, OFFSET_END)])
        poll_until([other], lambda it: it.ended)

    malachi("topic create t -p 1")
    writer = NativeWriter()
    writer.write()
    other, slow = Group("unused", {"enable.partition.eof": True}), Group("slow", CLASSIC)
    slow.members.append(Consumer(slow.settings))
    slow.members[0].subscribe(["t"], on_assign=on_assign)
    poll_until([slow], writer.was_read)


def slow_member_beside_a_namesake() -> None:
    """An `earliest` member without an offset begins only after a `latest` group and a split."""

    def on_assign(consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if not found:
            found.extend(consumer.committed(partitions, DEADLINE_SECONDS))
            other.join()
            poll_until([other], lambda it: it.ended)
            malachi("range split t 0 --yes")

    malachi("topic create t")
    writer = NativeWriter()
    writer.write()
    found: list[TopicPartition] = []
    other = Group("other", CLASSIC | {"auto.offset.reset": "latest", "enable.partition.eof": True})
    slow = Group("slow", CLASSIC)
    slow.members.append(Consumer(slow.settings))
    slow.members[0].subscribe(["t"], on_assign=on_assign)
    poll_until([slow], lambda _: found)
    assert found[0].offset < 0, found
    writer.write()
    poll_until([slow], writer.was_read)


def overtaken_by_retention() -> None:
    """Offsets 0 to 5 of nine are deleted, when one group runs at offset 1 and two have stopped there."""

    def offsets(group: Group) -> list[int]:
        return [record.offset() for record in group.read]

    malachi("topic create t -p 1")
    malachi("produce t", "read\n")
    latest = {"auto.offset.reset": "latest"}
    running = Group("running", latest)
    stopped = Group("stopped", latest)
    strict = Group("strict", {"auto.offset.reset": "error"})
    partition = [TopicPartition("t", 0)]
    for group, offset in [(running, 0), (stopped, 1), (strict, 1)]:
        committer = Consumer(group.settings)
        committer.commit(offsets=[TopicPartition("t", 0, offset)], asynchronous=False)
        committer.close()
    member = running.join()
    poll_until([running], lambda it: it.read)
    member.pause(partition)
    malachi("produce t", "unread\n" * 8)
    admin = AdminClient(BROKER)
    for future in admin.delete_records([TopicPartition("t", 0, 6)]).values():
        future.result()
    member.resume(partition)
    stopped.join()
    poll_until([running, stopped], lambda it: 8 in offsets(it))
    equal([offsets(running), offsets(stopped)], [[0, 6, 7, 8], [6, 7, 8]])
    equal(member.get_watermark_offsets(partition[0], DEADLINE_SECONDS), (6, 9))

    member = strict.join()
    equal(member.poll(DEADLINE_SECONDS).error().code(), KafkaError._AUTO_OFFSET_RESET)
    equal(member.committed(partition, DEADLINE_SECONDS)[0].offset, 1)


def overtaken_at_a_follower() -> None:
    """Each of three nodes has its own rack, so two of the readers are at followers."""
    malachi("topic create t -p 1")
    malachi("produce t", "read\n")
    latest = {"auto.offset.reset": "latest", "enable.partition.eof": True}
    readers = [Group(rack, latest | {"client.rack": rack}) for rack in "abc"]
    for group in readers:
        group.members.append(Consumer(group.settings))
        group.members[0].assign([TopicPartition("t", 0, 0)])
    poll_until(readers, lambda it: it.read)
    for group in readers:
        group.members[0].pause([TopicPartition("t", 0)])
    malachi("produce t", "unread\n" * 8)
    admin = AdminClient(BROKER)
    for future in admin.delete_records([TopicPartition("t", 0, 6)]).values():
        future.result()
    for group in readers:
        group.members[0].resume([TopicPartition("t", 0)])
    poll_until(readers, lambda it: [record.offset() for record in it.read][-3:] == [6, 7, 8])


def reader_without_a_group() -> None:
    """Both topics are above the threshold. All consumers have librdkafka's default client id."""

    def partitions(topic: str) -> int:
        return len(admin.list_topics(topic, DEADLINE_SECONDS).topics[topic].partitions)

    def load_until(condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            assert time.monotonic() < deadline, "timed out"
            for topic in ["t", "followed"]:
                malachi(f"produce {topic} --sample 100")
            group.poll()

    def doctor() -> str:
        command = [os.environ["MALACHI"], "doctor"]
        return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_SECONDS).stdout

    admin = AdminClient(BROKER)
    for topic in ["t", "followed"]:
        malachi(f"topic create {topic}")
    group = Group("g", CLASSIC)
    group.join()
    run(["kcat", "-b", BOOTSTRAP, "-C", "-e", "-t", "followed"], "")
    log = Path(os.environ["BROKER_LOG"])
    load_until(lambda: partitions("t") > 1)
    load_until(lambda: partitions("followed") > 1 or "ungrouped_reader" in log.read_text())
    equal(partitions("followed"), 1)
    assert "without a group" in malachi("explain topic followed")
    assert "malachi topic alter followed --unpin" in doctor()
    assert "without a group" in malachi("topic describe followed")
    assert json.loads(malachi("topic describe followed --json"))["splits_held"]
    malachi("topic alter followed --unpin")
    assert "splits_held" not in malachi("topic describe followed")
    assert "without a group" not in malachi("explain topic followed")


def administration():
    def login(user, mechanism, password=None):
        tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": "ca.pem", "sasl.mechanism": mechanism}
        return BROKER | tls | {"sasl.username": user, "sasl.password": password or f"{user}123"}

    def result(futures):
        [future] = futures.values()
        return future.result(DEADLINE_SECONDS)

    def send_as_consumer():
        producer, errors = Producer(login("consumer", "SCRAM-SHA-256")), []
        producer.produce("t", "v", partition=2, on_delivery=lambda error, _: errors.append(error))
        equal(producer.flush(DEADLINE_SECONDS), 0)
        return errors[0] and errors[0].code()

    admin = AdminClient(login("admin", "PLAIN"))
    result(admin.create_topics([NewTopic("t", 2, config={"retention.ms": "3600000"})]))
    fails(KafkaError.TOPIC_ALREADY_EXISTS, lambda: result(admin.create_topics([NewTopic("t")])))
    result(admin.create_partitions([NewPartitions("t", 3)]))
    equal(sorted(admin.list_topics(timeout=DEADLINE_SECONDS).topics["t"].partitions), [0, 1, 2])

    change = ConfigEntry("max.message.bytes", "54321", incremental_operation=AlterConfigOpType.SET)
    result(admin.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=[change])]))
    assert "54321" in malachi("topic describe t --json --ca ca.pem")
    malachi("topic alter t --retention 2h --ca ca.pem")
    configs = result(admin.describe_configs([ConfigResource("topic", "t")])).values()
    changed = {it.name: it.value for it in configs if not it.is_default}
    equal(changed, {"retention.ms": "7200000", "max.message.bytes": "54321"})

    acl = ("topic", "t", "literal", "User:consumer", "*", "write", "allow")
    result(admin.create_acls([AclBinding(*acl)]))
    equal(send_as_consumer(), None)
    equal(result(admin.delete_acls([AclBindingFilter(*acl)])), [AclBinding(*acl)])
    equal(send_as_consumer(), KafkaError.TOPIC_AUTHORIZATION_FAILED)
    equal(result(admin.list_offsets({TopicPartition("t", 2): OffsetSpec.latest()})).offset, 1)
    equal(result(admin.delete_records([TopicPartition("t", 2, 1)])).low_watermark, 1)
    equal(malachi("consume t --ca ca.pem"), "")
    result(admin.delete_topics(["t"]))
    equal(admin.list_topics(timeout=DEADLINE_SECONDS).topics, {})

    errors = []
    once = {"reconnect.backoff.ms": 60_000, "reconnect.backoff.max.ms": 60_000}
    intruder = Producer(login("app", "PLAIN", "wrong") | once | {"error_cb": errors.append})
    while not errors:
        intruder.poll(0.05)
    equal(errors[0].code(), KafkaError._AUTHENTICATION)


class Group:
    """Consumers of topic `t`. One thread polls them all, so `read` has the order of delivery."""

    def __init__(self, name, settings):
        quick = {"fetch.wait.max.ms": 50, "fetch.error.backoff.ms": 50}
        self.settings = BROKER | quick | {"group.id": name, "auto.offset.reset": "earliest"} | settings
        self.name, self.members, self.read, self.revoked = name, [], [], 0
        self.ended = set()

    def join(self, settings=None):
        def count(_, partitions):
            self.revoked += len(partitions)

        self.members.append(Consumer(self.settings | (settings or {})))
        self.members[-1].subscribe(["t"], on_revoke=count)
        return self.members[-1]

    def poll(self):
        for member in self.members:
            while (record := member.poll(0.005)) is not None:
                if record.error() and record.error().code() == KafkaError._PARTITION_EOF:
                    self.ended.add((record.topic(), record.partition()))
                    continue
                assert not record.error(), f"{self.name}: {record.error()}"
                self.read.append(record)

    def shares(self):
        """The number of partitions of each member."""
        return [len(member.assignment()) for member in self.members]


class NativeWriter:
    """Numbers the records of each key of topic `t`."""

    def __init__(self):
        self.counts = Counter()

    def write(self):
        keys = [f"key-{number}" for number in range(32)]
        malachi("produce t --format kv", "".join(f"{key}\t{self.counts[key]}\n" for key in keys))
        self.counts.update(keys)

    def was_read(self, group):
        """Whether the group has every record. One may come again, but never before its key's earlier ones."""
        seen = Counter()
        for record in group.read:
            key, number = record.key().decode(), int(record.value())
            assert number <= seen[key], f"{group.name} read {number} of {key} before {seen[key]}"
            seen[key] = max(seen[key], number + 1)
        return seen == self.counts


def poll_until(groups, condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while waiting := [(it.name, it.shares(), len(it.read)) for it in groups if not condition(it)]:
        assert time.monotonic() < deadline, f"timed out with these shares and record counts: {waiting}"
        for group in groups:
            group.poll()


def malachi(line, stdin=""):
    return run([os.environ["MALACHI"], *line.split()], stdin).stdout


def run(command, stdin):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
    assert done.returncode == 0, done
    return done


def equal(actual, expected):
    assert actual == expected, f"{actual!r}, expected {expected!r}".replace(COMPRESSIBLE, "...")


def fails(code, call):
    try:
        call()
    except KafkaException as error:
        equal(error.args[0].code(), code)
    else:
        raise AssertionError(f"no error, expected {code}")


if __name__ == "__main__":
    # Some of the client's calls have no timeout.
    faulthandler.dump_traceback_later(3 * DEADLINE_SECONDS, exit=True)
    globals()[sys.argv[1]]()
