"""Measures share groups against their targets and beside Kafka's, on three nodes, on Linux.

make bench NAME=queues    rate, workers, stuck, idle, pause and neighbour
make bench NAME=ordered   keyed-workers, keyed-rate, one-key, stuck-key, handover, one-of-six, restart and
                          scheduled, which need no Kafka, and run with each of CLIENTS (java,librdkafka)

ONLY=measure,measure selects some. Each figure is the median of ROUNDS (3) new clusters, and the arms take
turns. RECORDS (200000) and SECONDS_EACH (20) size the loads. Both brokers have their default settings, so
Kafka does not fsync. So have Malachi's workers, except that those with slow jobs poll for one at a time.
It exits with 1 if a target is missed.
"""

# ruff: noqa: E402

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE.parent / "cpu"), str(HERE.parents[2] / "compat")]

from mirror_benchmark import judge

import brokers
import jvm
import servers
from part import WORK, call, require, wait_for
from parts import confluent

CLASSES = WORK / "queues-benchmark"
LOGS = WORK / "logs/queues-benchmark"
ROUNDS = int(os.environ.get("ROUNDS", "3"))
RECORDS = int(os.environ.get("RECORDS", "200000"))
SECONDS = int(os.environ.get("SECONDS_EACH", "20"))
LIBRARIES = ["java", "librdkafka"]
CLIENTS = os.environ["CLIENTS"].split(",") if os.environ.get("CLIENTS") else LIBRARIES
HANDOVERS = 5


class Arm(NamedTuple):
    broker: str
    kind: str
    """Of its group: `ordered`, `share` or `ordinary`."""
    client: str = "java"


SHARE = Arm("Malachi", "share")
ORDINARY = Arm("Malachi", "ordinary")
KAFKA = Arm("Kafka", "share")
Figures = dict[str, float]


def kill_each(nodes: servers.Servers) -> None:
    """One of the three leads the partition, and one its locks."""
    for node in nodes.nodes:
        node.kill()
        time.sleep(SECONDS)
        node.start()
        wait_for("the node to rejoin", nodes.is_ready, brokers.START_SECONDS)
        time.sleep(SECONDS)


def restart_each(nodes: servers.Servers) -> None:
    for node in nodes.nodes:
        node.process.terminate()
        require(node.process.wait() == 0, f"a node has not stopped cleanly: see {node.log}")
        node.start()
        wait_for("the node to rejoin", nodes.is_ready, brokers.START_SECONDS)
        time.sleep(SECONDS / 2)


def early_balancing(_node: int) -> dict[str, str]:
    """A restarted node gets its leaders back during the run, instead of after a minute."""
    return {"MALACHI_BALANCE_DELAY_MS": str(SECONDS * 1000 // 4)}


def movable_vnode(node: int) -> dict[str, str]:
    """Keeps the ring at one vnode, and gives each node an attribute by which it can be barred."""
    return {"MALACHI_BALANCE_DELAY_MS": "0", "MALACHI_NODE_ATTRIBUTES": f"n{node}=true"}


def hand_over(nodes: servers.Servers) -> None:
    """Bars the vnode from its leader's node, again and again. Unlike a drain, this moves no partition."""

    def cli(*arguments: str) -> str:
        env = {"MALACHI_PORT": nodes.nodes[0].env["MALACHI_TCP_PORT"], "MALACHI_PROFILE": "none"}
        return call([brokers.malachi_binary(), *arguments], env=env)

    status = json.loads(cli("cluster", "status", "--json"))
    names = {node["id"]: node["name"].partition("@")[0] for node in status["nodes"]}

    def settled_leader() -> str | None:
        [vnode] = json.loads(cli("cluster", "ring", "--json"))["vnodes"]
        return names[vnode["leader"]] if vnode["leader"] == vnode["members"][0] else None

    for _ in range(HANDOVERS):
        old = wait_for("the vnode's preferred leader", settled_leader)
        cli("config", "set", f"vnode.require=!{old}")
        cli("cluster", "rebalance")
        wait_for("the handover", lambda old=old: settled_leader() not in (None, old))
        time.sleep(SECONDS / HANDOVERS)


FAULTS = {"pause": kill_each, "handover": hand_over, "restart": restart_each}
SETTINGS = {"handover": movable_vnode, "restart": early_balancing}


def run_once(measure: str, arm: Arm) -> Figures:
    logs = LOGS / ".".join([measure, *arm])
    logs.mkdir(parents=True, exist_ok=True)
    binary = brokers.malachi_binary() if arm.broker == "Malachi" else None
    # A vnode can leave a node only for a fourth one.
    count = 4 if measure == "handover" else 3
    options = {"more_env": SETTINGS[measure]} if measure in SETTINGS else {}
    worker = [confluent.interpreter(), HERE / "librdkafka_worker.py"] if arm.client == "librdkafka" else []
    with (
        tempfile.TemporaryDirectory(dir=WORK) as scratch,
        servers.start(binary, count, False, Path(scratch), logs, times_core=False, **options) as nodes,
        (logs / "clients.log").open("a") as log,
    ):
        arguments = [nodes.bootstrap, measure, arm.broker, arm.kind, str(RECORDS), str(SECONDS), *worker]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
        with subprocess.Popen([*servers.java(CLASSES), "Queues", *arguments], text=True, **pipes) as clients:
            try:
                if measure in FAULTS and clients.stdout.readline():
                    FAULTS[measure](nodes)
                clients.stdin.close()
                output = clients.stdout.read()
                require(clients.wait() == 0, f"the clients failed: see {logs}")
            finally:
                clients.kill()
    return json.loads(output)


def compare(measure: str, *arms: Arm) -> dict[Arm, Figures]:
    rounds = [{arm: run_once(measure, arm) for arm in arms} for _ in range(ROUNDS)]
    medians = {arm: {} for arm in arms}
    for arm in arms:
        for name in rounds[0][arm]:
            values = [figures[arm][name] for figures in rounds]
            medians[arm][name] = statistics.median(values)
            spread = f"{min(values):,.1f} to {max(values):,.1f}"
            print(f"{measure}, {', '.join(arm)}, {name}: {medians[arm][name]:,.1f} ({spread})")
    return medians


def rate() -> bool:
    rates = {arm: it["records/s"] for arm, it in compare("rate", SHARE, KAFKA, ORDINARY).items()}
    over_kafka = judge("rate over Kafka's", rates[SHARE] / rates[KAFKA], low=1)
    return judge("rate over an ordinary group's", rates[SHARE] / rates[ORDINARY], low=0.5) and over_kafka


def workers() -> bool:
    ours = compare("workers", SHARE, KAFKA)[SHARE]
    return judge("64 workers over one", ours["jobs/s of 64"] / ours["jobs/s of 1"])


def stuck() -> bool:
    ours = compare("stuck", SHARE, KAFKA)[SHARE]
    return judge("rate with a locked record", ours["records/s with a lock"] / ours["records/s"], low=0.9)


def over_ordinary(measure: str, name: str, high: float = float("inf")) -> bool:
    figures = compare(measure, SHARE, KAFKA, ORDINARY)
    ratio = figures[SHARE][name] / figures[ORDINARY][name]
    return judge(f"{measure}, over an ordinary group", ratio, high=high)


def idle() -> bool:
    return over_ordinary("idle", "delivery p99, ms", 2)


def pause() -> bool:
    return over_ordinary("pause", "longest delay, ms", 2)


def neighbour() -> bool:
    return over_ordinary("neighbour", "produce p99, ms")


def over_unordered(measure: str, ordered: Arm, name: str, low: float) -> bool:
    unordered = ordered._replace(kind="share")
    figures = compare(measure, ordered, unordered)
    ratio = figures[ordered][name] / figures[unordered][name]
    return judge(f"{measure}, over no order, {ordered.client}", ratio, low=low)


def keyed_workers(arm: Arm) -> bool:
    return over_unordered("keyed-workers", arm, "jobs/s", 0.8)


def keyed_rate(arm: Arm) -> bool:
    return over_unordered("keyed-rate", arm, "records/s", 0.5)


def one_key(arm: Arm) -> bool:
    ours = compare("one-key", arm)[arm]
    ratio = ours["us per record"] / ours["us per commit"]
    return judge(f"one key's step over a commit, {arm.client}", ratio, high=4)


def stuck_key(arm: Arm) -> bool:
    ours = compare("stuck-key", arm)[arm]
    ratio = ours["records/s with a stuck key"] / ours["records/s"]
    return judge(f"rate with a stuck key, {arm.client}", ratio, low=0.8)


def handover(arm: Arm) -> bool:
    # A median would hide the round that fails.
    count = sum(run_once("handover", arm)["redeliveries"] for _ in range(ROUNDS))
    verdict = " MISSED" if count else ""
    print(
        f"redeliveries in {ROUNDS * HANDOVERS} handovers, {arm.client}: {count:.0f} (target: none){verdict}"
    )
    return count == 0


def one_of_six(arm: Arm) -> bool:
    ours = compare("one-of-six", arm)[arm]
    ratio = ours["jobs/s of 6"] / ours["jobs/s of 1"]
    return judge(f"a backlog in one of six partitions, over one partition, {arm.client}", ratio, low=0.8)


def restart(arm: Arm) -> bool:
    rounds = [run_once("restart", arm) for _ in range(ROUNDS)]
    print(f"restart, {arm.client}, jobs that never ran: {sum(it['jobs left'] for it in rounds):.0f}")
    seconds = max(it["longest stop, s"] for it in rounds)
    return judge(f"seconds of a key's longest stop in a rolling restart, {arm.client}", seconds, high=5)


def scheduled(arm: Arm) -> bool:
    results = []
    for it, ours in compare("scheduled", arm, arm._replace(kind="share")).items():
        ratio = ours["records/s beside waiting ones"] / ours["records/s"]
        results.append(
            judge(f"rate beside 100,000 scheduled records, {it.kind}, {it.client}", ratio, low=0.8)
        )
    return all(results)


SUITES = {
    "queues": [rate, workers, stuck, idle, pause, neighbour],
    "ordered": [keyed_workers, keyed_rate, one_key, stuck_key, handover, one_of_six, restart, scheduled],
}


def main() -> int:
    suite = SUITES.get(" ".join(sys.argv[1:]), [])
    measures = {it.__name__.replace("_", "-"): it for it in suite}
    chosen = os.environ["ONLY"].split(",") if os.environ.get("ONLY") else list(measures)
    are_known = set(chosen) <= set(measures) and set(CLIENTS) <= set(LIBRARIES)
    if not os.environ.get("BINARY") or not suite or not are_known:
        sys.exit(__doc__)
    CLASSES.mkdir(parents=True, exist_ok=True)
    jvm.compile_all(sorted(HERE.glob("*.java")), CLASSES, [brokers.kafka_jars()])
    runs = [measures[name] for name in chosen]
    if suite is SUITES["ordered"]:
        runs = [partial(run, Arm("Malachi", "ordered", client)) for run in runs for client in CLIENTS]
    results = [run() for run in runs]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    sys.exit(main())
