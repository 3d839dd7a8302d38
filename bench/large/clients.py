"""A small Kafka client, which costs the shared processors far less than a JVM.

It retries every 20 ms, and never calls a node that the benchmark has killed or paused. So its waits are the
cluster's, without a client's backoff and timeouts. `rig.Traffic` shows those.
"""

import struct
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from fleet import Fleet
from steps import WAIT_SECONDS, chunks

from part import require
from protocol import Connection

# The default of Java's `request.timeout.ms`.
TIMEOUT_SECONDS = 30
RETRY_SECONDS = 0.02
ROUND_SECONDS = 0.05
WARM_UP_ROUNDS = 60
AFTERMATH_ROUNDS = 40
PARTITIONS_PER_REQUEST = 1000
TIMED_OUT = 7
TOPIC_EXISTS = 36
DUPLICATE_SEQUENCE = 46


class Partition(NamedTuple):
    topic: str
    number: int


def partitions_of(topics: Iterable[str], count: int) -> list[Partition]:
    return [Partition(topic, number) for topic in topics for number in range(count)]


class Client:
    """An idempotent producer. A record's value is its sequence number, which must also be its offset."""

    def __init__(self, nodes: Fleet, bootstrap: int = 0):
        self.nodes = nodes
        self.bootstrap = bootstrap
        self.connections: dict[int, Connection] = {}
        self.pool = nodes.stack.enter_context(ThreadPoolExecutor(16))
        self.leaders: dict[Partition, int] = {}
        self.acknowledged: Counter[Partition] = Counter()
        self.producer_id = None
        self.errors: list[str] = []

    @property
    def timeouts(self) -> int:
        return sum(error.endswith((" timeout", f" error {TIMED_OUT}")) for error in self.errors)

    def create_topics(self, names: list[str], partitions: int) -> None:
        for chunk in chunks(names, PARTITIONS_PER_REQUEST // partitions):
            left = chunk
            for _ in self.attempts(f"create {left[0]}"):
                wanted = [{"Name": it, "NumPartitions": partitions, "ReplicationFactor": 3} for it in left]
                request = {"Topics": wanted, "timeoutMs": TIMEOUT_SECONDS * 1000}
                if reply := self.call(self.any_node(), "CreateTopics", 4, request):
                    results = reply["Topics"]
                    left = [it["Name"] for it in results if not self.is_ok("CreateTopics", it, TOPIC_EXISTS)]
                if not left:
                    break

    def find_coordinator(self, group: str) -> None:
        self.insist("FindCoordinator", 2, {"Key": group})

    def write(self, partitions: list[Partition]) -> float:
        """Appends one record to each partition, and returns the seconds that it took."""
        start = time.monotonic()
        if self.producer_id is None:
            self.producer_id = self.insist("InitProducerId", 1, {"TransactionalId": None})["ProducerId"]
        self.on_leaders("write to", partitions, self.produce)
        return time.monotonic() - start

    def longest_pause(self, partitions: list[Partition], fault: Callable[[], None]) -> float:
        """Keeps the partitions busy before and after the fault."""
        self.keep_busy(partitions, WARM_UP_ROUNDS)
        start = time.monotonic()
        fault()
        self.write(partitions)
        first = time.monotonic() - start
        return max(first, self.keep_busy(partitions, AFTERMATH_ROUNDS))

    def keep_busy(self, partitions: list[Partition], rounds: int) -> float:
        """Returns the longest write. A slow cluster gets fewer rounds."""
        deadline = time.monotonic() + rounds * ROUND_SECONDS
        longest = 0.0
        while time.monotonic() < deadline:
            seconds = self.write(partitions)
            longest = max(longest, seconds)
            time.sleep(max(0, ROUND_SECONDS - seconds))
        return longest

    def count_wrong_partitions(self) -> int:
        """Reads everything back. A partition is wrong if a record is missing, repeated or out of order."""
        values: dict[Partition, list[int]] = {partition: [] for partition in self.acknowledged}
        self.on_leaders("read", list(values), lambda node, partitions: self.fetch(node, partitions, values))
        return sum(found != list(range(self.acknowledged[partition])) for partition, found in values.items())

    def on_leaders(self, verb: str, partitions: list[Partition], send: Callable) -> None:
        """Repeats `send(node, partitions)`, which returns those that it has finished, until none is left."""
        for chunk in chunks(partitions, PARTITIONS_PER_REQUEST):
            left = set(chunk)
            for _ in self.attempts(f"{verb} the partitions from {chunk[0]}"):
                by_leader = self.group_by_leader(left)
                for finished in self.pool.map(send, by_leader.keys(), by_leader.values()):
                    left -= finished
                if not left:
                    break
                for partition in left:
                    self.leaders.pop(partition, None)

    def group_by_leader(self, partitions: set[Partition]) -> dict[int, list[Partition]]:
        """Leaves out those without a running leader."""
        if unknown := {partition.topic for partition in partitions if partition not in self.leaders}:
            request = {"Topics": [{"Name": topic} for topic in unknown], "AllowAutoTopicCreation": False}
            reply = self.call(self.any_node(), "Metadata", 4, request)
            for topic in reply["Topics"] if reply else []:
                for it in topic["Partitions"] if self.is_ok("Metadata", topic) else []:
                    # Broker ids count from 1.
                    self.leaders[Partition(topic["Name"], it["PartitionIndex"])] = it["LeaderId"] - 1
        running = set(self.nodes.running())
        by_leader = defaultdict(list)
        for partition in sorted(partitions):
            if self.leaders.get(partition) in running:
                by_leader[self.leaders[partition]].append(partition)
        return by_leader

    def produce(self, node: int, partitions: list[Partition]) -> set[Partition]:
        topics = defaultdict(list)
        for partition in partitions:
            batch = encode_batch(self.producer_id, self.acknowledged[partition])
            topics[partition.topic].append({"Index": partition.number, "Records": batch.hex()})
        data = [{"Name": name, "PartitionData": batches} for name, batches in topics.items()]
        request = {"Acks": -1, "TimeoutMs": TIMEOUT_SECONDS * 1000, "TopicData": data}
        reply = self.call(node, "Produce", 7, request)
        finished = set()
        for topic in reply["Responses"] if reply else []:
            for result in topic["PartitionResponses"]:
                if self.is_ok("Produce", result, DUPLICATE_SEQUENCE):
                    finished.add(Partition(topic["Name"], result["Index"]))
        for partition in finished:
            self.acknowledged[partition] += 1
        return finished

    def fetch(self, node: int, partitions: list[Partition], values: dict) -> set[Partition]:
        topics = defaultdict(list)
        for partition in partitions:
            offset = len(values[partition])
            wanted = {"Partition": partition.number, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20}
            topics[partition.topic].append(wanted)
        data = [{"Topic": name, "Partitions": wanted} for name, wanted in topics.items()]
        reply = self.call(node, "Fetch", 4, {"MaxWaitMs": 500, "MinBytes": 1, "Topics": data})
        finished = set()
        for topic in reply["Responses"] if reply else []:
            for result in topic["Partitions"]:
                if self.is_ok("Fetch", result):
                    partition = Partition(topic["Topic"], result["PartitionIndex"])
                    values[partition] += decode_values(bytes.fromhex(result["Records"] or ""))
                    # A new leader's high watermark may be behind for a moment.
                    if len(values[partition]) >= max(result["HighWatermark"], self.acknowledged[partition]):
                        finished.add(partition)
        return finished

    def insist(self, api: str, version: int, request: dict) -> dict:
        for _ in self.attempts(f"get an answer to {api}"):
            reply = self.call(self.any_node(), api, version, request)
            if reply and self.is_ok(api, reply):
                return reply

    def attempts(self, goal: str) -> Iterator[None]:
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            yield
            require(time.monotonic() < deadline, f"could not {goal}; errors so far: {tally([self])}")
            time.sleep(RETRY_SECONDS)

    def any_node(self) -> int:
        running = self.nodes.running()
        return self.bootstrap if self.bootstrap in running else running[self.bootstrap % len(running)]

    def call(self, node: int, api: str, version: int, request: dict) -> dict | None:
        try:
            if node not in self.connections:
                self.connections[node] = Connection(self.nodes.address(node))
                self.connections[node].socket.settimeout(TIMEOUT_SECONDS)
            return self.connections[node].call(api, version, request)
        except OSError as error:
            self.errors.append(f"{api} {'timeout' if isinstance(error, TimeoutError) else 'disconnect'}")
            if connection := self.connections.pop(node, None):
                connection.close()
            return None

    def is_ok(self, api: str, result: dict, after_retry: int = 0) -> bool:
        """`after_retry` is the error that means that an earlier attempt has succeeded."""
        if result["ErrorCode"] in (0, after_retry):
            return True
        self.errors.append(f"{api} error {result['ErrorCode']}")
        return False


def tally(clients: Iterable[Client]) -> dict[str, int] | str:
    return dict(Counter(error for client in clients for error in client.errors)) or "none"


def encode_batch(producer_id: int, sequence: int) -> bytes:
    # Its length of 14, no attributes, two deltas of 0, no key, a value of 8 bytes, and no headers.
    record = b"\x1c\0\0\0\x01\x10" + struct.pack(">q", sequence) + b"\0"
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, producer_id, 0, sequence, 1) + record
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def decode_values(batches: bytes) -> list[int]:
    """Takes batches of `encode_batch`, of which the last may be cut off."""
    values = []
    start = 0
    while start + 12 <= len(batches):
        offset, length = struct.unpack_from(">qi", batches, start)
        start += 12 + length
        if start <= len(batches):
            [value] = struct.unpack_from(">q", batches, start - 9)
            values.append(value if value == offset else -1)
    return values


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF
