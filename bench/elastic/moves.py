"""Takes librdkafka's default producer, which pipelines without idempotence, through 1,000 leader moves."""

import contextlib
import json
import time

import rig
from rig import TOPIC, judge

from part import Service, require, wait_for
from parts import confluent
from protocol import Connection

PARTITIONS = 20
ROUNDS = max(1, 50 // rig.SCALE)
# Each new leader must get records before it gives way again.
REST_SECONDS = 0.3
TIMEOUT_MS = 30_000


def run() -> bool:
    python = confluent.interpreter()
    with rig.start("moves", 3, {}) as nodes:
        nodes.create_topic(PARTITIONS)
        stop_file = nodes.logs / "stop"
        command = [python, rig.HERE / "pipelining.py", nodes.bootstrap, TOPIC, str(PARTITIONS), stop_file]
        with (
            Service(command, nodes.logs / "client.log") as client,
            contextlib.closing(Connection(nodes.bootstrap.split(",")[0])) as admin,
        ):
            client.wait_for_output("producing\n")
            for _ in range(ROUNDS):
                move_leaders(admin)
                time.sleep(REST_SECONDS)
                client.check()
            stop_file.touch()
            require(client.process.wait(300) == 0, f"the client failed: see {client.log}")
            summary = json.loads(client.wait_for_output(r'(?m)^\{"sent".*')[0])
    print(f"leader moves: {ROUNDS * PARTITIONS:,}; records sent: {summary['sent']:,}")
    print(f"longest wait for an acknowledgement, ms: {summary['longest_ms']:,.0f}")
    print(f"errors that the producer reported: {summary['errors'] or 'none'}")
    names = ("failed", "lost", "duplicated", "reordered")
    return all([judge(f"records {name}", summary[name], high=0) for name in names])


def describe(admin: Connection) -> list[dict]:
    [topic] = admin.call("Metadata", 9, {"Topics": [{"Name": TOPIC}]})["Topics"]
    return topic["Partitions"]


def move_leaders(admin: Connection) -> None:
    """Hands each partition to the replica that follows its leader."""
    targets = {}
    for partition in describe(admin):
        replicas = partition["ReplicaNodes"]
        successor = replicas.index(partition["LeaderId"]) + 1
        targets[partition["PartitionIndex"]] = replicas[successor:] + replicas[:successor]
    require(len(targets) == PARTITIONS, "Metadata does not list every partition")
    wanted = [{"PartitionIndex": index, "Replicas": replicas} for index, replicas in targets.items()]
    request = {"TimeoutMs": TIMEOUT_MS, "Topics": [{"Name": TOPIC, "Partitions": wanted}]}
    reply = admin.call("AlterPartitionReassignments", 0, request)
    outcomes = [reply, *(partition for topic in reply["Responses"] for partition in topic["Partitions"])]
    require(not any(outcome["ErrorCode"] for outcome in outcomes), f"a reassignment failed: {reply}")

    def have_moved() -> bool:
        leaders = {partition["PartitionIndex"]: partition["LeaderId"] for partition in describe(admin)}
        waiting = [index for index, replicas in targets.items() if leaders.get(index) != replicas[0]]
        if waiting:
            election = {"TopicPartitions": [{"Topic": TOPIC, "Partitions": waiting}], "TimeoutMs": TIMEOUT_MS}
            admin.call("ElectLeaders", 2, election)
        return not waiting

    wait_for("the leaders to move", have_moved, 120, 0.1)
