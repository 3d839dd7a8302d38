"""Many nodes in three zones: what they cost when idle, their first requests, and three kinds of failure."""

import os
import time
from statistics import mean, median

import fleet
import rig
import usage
from clients import Client, Partition, partitions_of, tally
from fleet import Fleet
from java import Bystanders
from steps import Steps, wait_until

from part import require

PARTS = ["idle", "first", "pauses", "zone", "dials"]
NODES = int(os.environ.get("NODES") or 10)
ZONES = 3
SETTINGS = {"MEMORY_LIMIT": "1GiB"}
PARTITIONS = 3
GROUPS_PER_NODE = 4
BUSY_TOPIC = "busy"
BUSY = partitions_of([BUSY_TOPIC], 6)
JAVA_PARTITIONS = 12
JAVA_RECORDS_PER_SECOND = 60
SETTLE_SECONDS = 10
WINDOW_SECONDS = 15
DIALS_AFTER_SECONDS = 60


def run(steps: Steps, parts: list[str]) -> None:
    require(NODES >= ZONES, f"{ZONES} zones need as many nodes")
    with fleet.start(steps, f"cluster-{NODES}", NODES, SETTINGS, ZONES) as nodes:
        if "idle" in parts:
            with steps.step("idle"):
                measure_idle(steps, nodes)
        # Each node is the bootstrap server of one client, which has its own topic.
        clients = [Client(nodes, node) for node in range(NODES)]
        with steps.step("create the topics"):
            clients[0].create_topics([f"own-{node}" for node in range(NODES)], PARTITIONS)
            clients[0].create_topics([BUSY_TOPIC], len(BUSY))
            clients[0].create_topics([rig.TOPIC], JAVA_PARTITIONS)
        if "first" in parts:
            measure_first_requests(steps, nodes, clients)
        if not {"pauses", "zone", "dials"}.isdisjoint(parts):
            measure_failures(steps, nodes, clients, parts)
        else:
            read_back(steps, clients)


def measure_idle(steps: Steps, nodes: Fleet) -> None:
    related = raft_links(nodes)
    time.sleep(SETTLE_SECONDS)
    tcp_before = usage.tcp_packets(nodes)
    before = usage.network_counters()
    start = time.monotonic()
    cpu = usage.cpu_percent(nodes, WINDOW_SECONDS)
    tcp = usage.tcp_packets(nodes) - tcp_before
    counted = usage.network_counters() - before
    seconds = time.monotonic() - start

    links = {(sender, receiver) for sender in range(NODES) for receiver in range(NODES) if sender != receiver}
    # Gossip picks its peers at random.
    gossip = counted["Udp:OutDatagrams"] / len(links) / seconds
    total = tcp.total() / len(links) / seconds + gossip
    print(f"packets/s from a node: {total * (NODES - 1):.0f}; to each peer: {total:.2f}")
    if unrelated := [tcp[link] / seconds + gossip for link in links - related]:
        name = f"packets/s to a peer on which no Raft group depends, mean of {len(unrelated)}"
        print(f"{name}: {mean(unrelated):.2f}")
        steps.judge("the same, median", median(unrelated), high=1.5)
    typical = median(cpu.values())
    busiest = max(cpu, key=cpu.get)
    print(
        f"% of a core: all nodes {sum(cpu.values()):.1f}, median {typical:.2f}, n{busiest} {cpu[busiest]:.2f}"
    )
    print(f"the busiest node's CPU over the median: {cpu[busiest] / typical:.2f}")
    print(f"resident memory, MiB: median {median(usage.memory_mib(nodes, 'VmRSS')):.0f}")


def raft_links(nodes: Fleet) -> set[tuple[int, int]]:
    """Both directions between each Raft leader and its followers."""
    status = nodes.status()
    numbers = {node["id"]: fleet.number_of(node) for node in status["nodes"]}
    groups = [(vnode["leader"], vnode["members"]) for vnode in nodes.ring()["vnodes"]]
    groups.append((status["leader"], [member["id"] for member in status["raft_group"]["members"]]))
    links = {(numbers.get(leader), numbers[member]) for leader, members in groups for member in members}
    return links | {(receiver, sender) for sender, receiver in links}


def measure_first_requests(steps: Steps, nodes: Fleet, clients: list[Client]) -> None:
    """Each kind of request is the first on its own nodes, because it would teach them the vnodes' leaders."""
    with steps.step("the first list of topics"):
        fleet.time_topic_list(steps, nodes, NODES - 1, NODES + 2)
    with steps.step("the first FindCoordinator requests"):
        seekers = [Client(nodes, node) for node in range(1, NODES, 2)]
        longest = 0.0
        for client in seekers:
            for group in range(GROUPS_PER_NODE):
                start = time.monotonic()
                client.find_coordinator(f"group-{client.bootstrap}-{group}")
                longest = max(longest, time.monotonic() - start)
        failures = sum(len(client.errors) for client in seekers)
        steps.judge(f"failures in {len(seekers) * GROUPS_PER_NODE} lookups", failures, high=0)
        steps.judge("the slowest lookup, s", longest, high=2)
    with steps.step("the first writes, of one client after another"):
        steps.judge("the slowest client, s", write_own_topics(clients), high=2)
        print(f"errors that were retried: {tally(clients)}")


def write_own_topics(clients: list[Client]) -> float:
    return max(client.write(partitions_of([f"own-{client.bootstrap}"], PARTITIONS)) for client in clients)


def measure_failures(steps: Steps, nodes: Fleet, clients: list[Client], parts: list[str]) -> None:
    busy = Client(nodes)
    java = Bystanders(nodes, JAVA_PARTITIONS, JAVA_RECORDS_PER_SECOND)
    if "pauses" in parts:
        with steps.step("SIGSTOP a busy primary"), java.watching():
            paused = choose_primary(nodes, busy, BUSY)
            try:
                print(f"the pause, s: {busy.longest_pause(BUSY, lambda: nodes.pause(paused)):.2f}")
            finally:
                nodes.resume(paused)
            nodes.wait_until_ready()
        with steps.step("kill a busy primary"), java.watching():
            killed = choose_primary(nodes, busy, BUSY)
            print(f"the pause, s: {busy.longest_pause(BUSY, lambda: nodes.kill(killed)):.2f}")
        with steps.step("restart it"), java.watching():
            restart_all_dead(nodes)

    lost_at = None
    if "zone" in parts or "dials" in parts:
        with steps.step("kill the zone of the busy topic's vnode leader"), java.watching():
            zone = range(nodes.vnode_leader(BUSY_TOPIC) % ZONES, NODES, ZONES)
            pause = busy.longest_pause(BUSY, lambda: nodes.kill(*zone))
            lost_at = time.monotonic() - pause
            print(f"the pause after the loss of {len(zone)} nodes, s: {pause:.2f}")
            print(f"then the slowest write to an idle topic, s: {write_own_topics(clients):.2f}")
    # Its clients would dial the dead nodes too.
    java.stop(steps)
    read_back(steps, [busy, *clients])
    if "dials" in parts and lost_at:
        with steps.step("the zone has been down for a minute"):
            time.sleep(max(0, lost_at + DIALS_AFTER_SECONDS - time.monotonic()))
            measure_dials(steps, nodes)
        with steps.step("one of its nodes returns"):
            measure_return(steps, nodes, zone[-1])


def choose_primary(nodes: Fleet, client: Client, partitions: list[Partition]) -> int:
    """Spares the topic's vnode leader if it can, because an election makes runs harder to compare."""
    client.leaders.clear()
    client.write(partitions)
    spared = nodes.vnode_leader(partitions[0].topic)
    return min((client.leaders[partition] for partition in partitions), key=lambda node: node == spared)


def restart_all_dead(nodes: Fleet) -> None:
    for service in nodes.services:
        if not service.process:
            service.start()
    nodes.wait_until_ready()
    nodes.wait_until_raft_is_healthy()


def read_back(steps: Steps, clients: list[Client]) -> None:
    with steps.step("read back"):
        wrong = sum(client.count_wrong_partitions() for client in clients)
        print(f"records: {sum(client.acknowledged.total() for client in clients):,}")
        steps.judge("partitions with missing, repeated or reordered records", wrong, high=0)
        print(f"errors that were retried: {tally(clients)}")


def measure_dials(steps: Steps, nodes: Fleet) -> None:
    before = usage.network_counters()
    time.sleep(WINDOW_SECONDS)
    counted = usage.network_counters() - before
    node_seconds = len(nodes.running()) * WINDOW_SECONDS
    steps.judge("dials/s of a node", counted["Tcp:ActiveOpens"] / node_seconds, high=3)
    print(f"packets/s from a node: {counted['Ip:OutRequests'] / node_seconds:.0f}")


def measure_return(steps: Steps, nodes: Fleet, returning: int) -> None:
    peers = nodes.running()
    start = time.time()
    nodes.services[returning].start()
    nodes.wait_until_ready()
    pattern = rf'peer connected .*node_name="(n{returning})[@"]'

    def absent() -> str | None:
        missing = [f"n{node}" for node in peers if not nodes.logged(node, pattern, start)]
        return f"not connected: {', '.join(missing)}" if missing else None

    wait_until("all have logged a connection", absent)
    last = max(nodes.logged(node, pattern, start)[0][0] for node in peers)
    steps.judge("from its start until the last node is connected, s", last - start, high=2)
