"""Takes librdkafka's default producer, which pipelines without idempotence, through 1,000 leader moves.

By default librdkafka asks for Metadata every five minutes, and so seldom changes its broker during a move. A
second producer therefore asks every 20 ms.
"""

import contextlib
import json
import time

import rig
import samples
from rig import TOPIC, judge

from part import Service, require, wait_for
from parts import confluent
from protocol import Connection

PARTITIONS = 20
ROUNDS = max(1, 50 // rig.SCALE)
# Each new leader must get records before it gives way again.
REST_SECONDS = 0.3
# Long enough for a node to redirect its clients.
LONG_REST_SECONDS = 14
LONG_REST_EVERY = 20
# The other rounds move automatic assignments, as the balancer does.
MANUAL_EVERY = 10
TIMEOUT_MS = 30_000
# The second one switches its broker while the old leader is still sealing.
PRODUCERS = {"default": {}, "refreshing": {"topic.metadata.refresh.interval.ms": 20}}


def run() -> bool:
    python = confluent.interpreter()
    # The balancer would change the leaders that a round waits for.
    with rig.start("moves", 3, {"BALANCE_DELAY_MS": 0}) as nodes, contextlib.ExitStack() as stack:
        nodes.create_topic(PARTITIONS)
        stop_file = nodes.logs / "stop"
        clients = {}
        for name, settings in PRODUCERS.items():
            arguments = [nodes.bootstrap, TOPIC, str(PARTITIONS), stop_file, name, json.dumps(settings)]
            service = Service([python, rig.HERE / "pipelining.py", *arguments], nodes.logs / f"{name}.log")
            clients[name] = stack.enter_context(service)
            service.wait_for_output("producing\n")
        admin = stack.enter_context(contextlib.closing(Connection(nodes.bootstrap.split(",")[0])))
        for number in range(1, ROUNDS + 1):
            move_leaders(nodes, admin, is_manual=number % MANUAL_EVERY == 0)
            time.sleep(LONG_REST_SECONDS if number % LONG_REST_EVERY == 0 else REST_SECONDS)
            for client in clients.values():
                client.check()
        stop_file.touch()
        print(f"leader moves: {ROUNDS * PARTITIONS:,}")
        return all([report(name, client) for name, client in clients.items()])


def report(name: str, client: Service) -> bool:
    require(client.process.wait(300) == 0, f"the client failed: see {client.log}")
    summary = json.loads(client.wait_for_output(r'(?m)^\{"sent".*')[0])
    print(f"-- the {name} producer")
    print(f"records sent: {summary['sent']:,}")
    print(f"switches of a partition's broker: {summary['switches']:,}")
    print(f"longest wait for an acknowledgement, ms: {summary['longest_ms']:,.0f}")
    print(f"errors that the producer reported: {summary['errors'] or 'none'}")
    counts = ("failed", "lost", "duplicated", "reordered")
    results = [judge(f"records {count}", summary[count], high=0) for count in counts]
    results.append(judge("most requests in flight on a connection", summary["in_flight_max"], low=PARTITIONS))
    return all(results)


def describe(admin: Connection) -> list[dict]:
    [topic] = admin.call("Metadata", 9, {"Topics": [{"Name": TOPIC}]})["Topics"]
    return topic["Partitions"]


def hand_back(nodes: rig.Nodes) -> bool:
    """Makes the assignments automatic, unless a reassignment has yet to end."""
    with contextlib.suppress(RuntimeError):
        nodes.cli("topic", "alter", TOPIC, "--auto-assign")
        return True
    return False


def move_leaders(nodes: rig.Nodes, admin: Connection, is_manual: bool) -> None:
    """Hands each partition to the replica that follows its leader, and waits for its first segment."""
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
    if not is_manual:
        wait_for("`topic alter --auto-assign` to succeed", lambda: hand_back(nodes), 60, 0.1)

    def have_moved() -> bool:
        leaders = {partition["PartitionIndex"]: partition["LeaderId"] for partition in describe(admin)}
        waiting = [index for index, replicas in targets.items() if leaders.get(index) != replicas[0]]
        if waiting:
            election = {"TopicPartitions": [{"Topic": TOPIC, "Partitions": waiting}], "TimeoutMs": TIMEOUT_MS}
            admin.call("ElectLeaders", 2, election)
        return not waiting

    wait_for("the leaders to move", have_moved, 120, 0.1)

    # Metadata names the new leader earlier. Node `n0` is broker 1.
    primaries = {index: f"n{replicas[0] - 1}" for index, replicas in targets.items()}

    def have_new_segments() -> bool:
        return {index: holders[0] for index, holders in samples.open_segments(nodes).items()} == primaries

    wait_for("the new leaders to open segments", have_new_segments, 120, 0.2)
