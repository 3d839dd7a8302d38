"""A million partitions on five nodes, through the loss of a node, a join and a restart of all."""

import contextlib
import re
import time
from collections.abc import Iterator

import fleet
import rig
import usage
import zones
from clients import Client, partitions_of
from fleet import Fleet
from java import Bystanders
from steps import Steps, wait_until

PARTS = ["list", "replace", "add", "pause", "restart"]
NODES = 5
MEMORY_MIB = 4096
REPLACE_AFTER_SECONDS = 10
BALANCE_DELAY_SECONDS = 10
SETTINGS = {"MEMORY_LIMIT": f"{MEMORY_MIB}MiB", "REPLACE_AFTER_MS": REPLACE_AFTER_SECONDS * 1000}
TOPICS = [f"topic-{number}" for number in range(max(1, 10_000 // rig.SCALE))]
PARTITIONS = 100
WRITTEN = partitions_of(TOPICS[::20], PARTITIONS)
BUSY_PARTITIONS = 20
BUSY_RECORDS_PER_SECOND = 200
# A transfer ends within an election timeout, and a node logs its losses once a second.
TRANSFER_SECONDS_MAX = 5
# Long enough for the node's peers to start its failovers.
PAUSE_SECONDS = 2
# The work that follows a pause must not cause further ones within this time.
AFTERMATH_SECONDS = 45


def run(steps: Steps, parts: list[str]) -> None:
    with fleet.start(steps, "million", NODES, SETTINGS) as nodes:
        started_at = time.time()
        client = Client(nodes)
        client.create_topics([rig.TOPIC], BUSY_PARTITIONS)
        java = Bystanders(nodes, BUSY_PARTITIONS, BUSY_RECORDS_PER_SECOND)

        @contextlib.contextmanager
        def step(title: str) -> Iterator[None]:
            with steps.step(title), watching_nodes(steps, nodes), java.watching():
                timeouts_before = client.timeouts + java.timeouts()
                try:
                    yield
                finally:
                    timeouts = client.timeouts + java.timeouts() - timeouts_before
                    print(f"client timeouts: {timeouts:,}")

        with step(f"create {len(TOPICS) * PARTITIONS:,} partitions in {len(TOPICS):,} topics"):
            start = time.monotonic()
            client.create_topics(TOPICS, PARTITIONS)
            print(f"until all exist, s: {time.monotonic() - start:.1f}")
        with step(f"write a record to {len(WRITTEN):,} of them"):
            print(f"until all are acknowledged, s: {client.write(WRITTEN):.1f}")
        if "list" in parts:
            with step("list the topics"):
                fleet.time_topic_list(steps, nodes, NODES - 1, len(TOPICS) + 1)
        if "replace" in parts:
            with step("kill the busy topic's vnode leader, until it is replaced"):
                replace(nodes)
        if "add" in parts:
            with step("add a node"):
                add(nodes)
        if "pause" in parts:
            with step(f"stop a node for {PAUSE_SECONDS} s"):
                pause(nodes)
        if "restart" in parts:
            with step("kill all nodes, and start them again"):
                restart(nodes)
            with step("write to the written partitions again"):
                print(f"until all are acknowledged, s: {client.write(WRITTEN):.1f}")
        java.stop(steps)
        zones.read_back(steps, [client])
        with steps.step("the whole run"):
            steps.judge("client timeouts", client.timeouts + java.timeouts(), high=0)
            judge_leaders(steps, nodes, started_at)


@contextlib.contextmanager
def watching_nodes(steps: Steps, nodes: Fleet) -> Iterator[None]:
    start = time.time()
    try:
        yield
    finally:
        print(f"resident memory, MiB: {usage.memory_mib(nodes, 'VmRSS')}")
        steps.judge("its peak so far, MiB", max(usage.memory_mib(nodes, "VmHWM"), default=0), high=MEMORY_MIB)
        judge_leaders(steps, nodes, start)


def judge_leaders(steps: Steps, nodes: Fleet, since: float) -> None:
    deposed = [loss for node in range(len(nodes.services)) for loss in unplanned_losses(nodes, node, since)]
    for loss in deposed:
        print(f"  {loss}")
    steps.judge("Raft leaders that stayed up and were deposed", len(deposed), high=0)


def unplanned_losses(nodes: Fleet, node: int, since: float) -> Iterator[str]:
    transfers = nodes.logged(node, 'transferring raft leadership group="(.*?)"', since - TRANSFER_SECONDS_MAX)
    for lost_at, groups in nodes.logged(node, 'lost raft leadership groups="(.*?)"', since):
        if 0 <= lost_at - nodes.resumed_at.get(node, 0) < TRANSFER_SECONDS_MAX:
            continue
        planned = {group for at, group in transfers if 0 <= lost_at - at < TRANSFER_SECONDS_MAX}
        for group in groups.split(", "):
            if group not in planned:
                yield f"n{node} lost {group} at {time.strftime('%H:%M:%S', time.gmtime(lost_at))}"


def replace(nodes: Fleet) -> None:
    victim = nodes.vnode_leader(rig.TOPIC)
    removal = ["cluster", "remove", f"n{victim}", "--force"]

    def replicas_left() -> str | None:
        impact = nodes.cli(*removal, "--dry-run")
        return None if "no segment replicas" in impact else re.sub(r".*, ", "it has ", impact.strip())

    def leaders_left() -> str | None:
        count = leaders(nodes)[victim]
        return None if count == 0 else f"it is the preferred leader of {count} partitions"

    nodes.kill(victim)
    try:
        wait_until(
            f"its segments are on other nodes, with the delay of {REPLACE_AFTER_SECONDS} s", replicas_left, 2
        )
        wait_until("the unwritten partitions have other leaders too", leaders_left, 2)
    finally:
        # A cluster with a dead node never calls itself balanced.
        nodes.cli(*removal, "--yes")


def add(nodes: Fleet) -> None:
    nodes.set_balance_delay(BALANCE_DELAY_SECONDS * 1000)
    try:
        nodes.launch(1)
        nodes.wait_until_ready()
        new = len(nodes.services) - 1
        wait_until("it leads partitions", lambda: None if leaders(nodes)[new] else "it leads none")
        nodes.wait_until_balanced()
    finally:
        print(f"partitions that each node leads: {list(leaders(nodes).values())}")
        nodes.set_balance_delay(fleet.DEFAULT_DELAY_MS)


def pause(nodes: Fleet) -> None:
    victim = nodes.running()[1]
    nodes.pause(victim)
    time.sleep(PAUSE_SECONDS)
    nodes.resume(victim)
    time.sleep(AFTERMATH_SECONDS)
    nodes.wait_until_raft_is_healthy()


def leaders(nodes: Fleet) -> dict[int, int | None]:
    return dict(sorted((fleet.number_of(node), node.get("leaders")) for node in nodes.status()["nodes"]))


def restart(nodes: Fleet) -> None:
    running = nodes.running()
    nodes.kill(*running)
    for node in running:
        # With the short delay, the first nodes to be ready would replace the last.
        del nodes.services[node].env["MALACHI_REPLACE_AFTER_MS"]
        nodes.services[node].start()
    nodes.wait_until_ready()
    nodes.wait_until_raft_is_healthy()
