"""Share groups on three nodes: Kafka's `VerifiableShareConsumer` under kills, and `examples/queues`."""

import contextlib
import json
import re
import signal
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import NamedTuple

import cluster
import kcat
from brokers import KAFKA_VERSION, java, kafka_jars
from part import ROOT, Scenarios, Service, attempt, call, require, wait_for
from parts import confluent

TOPIC = "jobs"
DEAD_LETTERS = "dlq.jobs"
GROUP = "workers"
CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.record.lock.duration.ms": 15_000,
    "errors.deadletterqueue.topic.name": DEAD_LETTERS,
    "errors.deadletterqueue.copy.record.enable": "true",
}
# An ordered group's dead letters carry their records by default.
LEDGER_CONFIGS = {
    "malachi.key.order": "true",
    "share.auto.offset.reset": "earliest",
    "errors.deadletterqueue.topic.name": DEAD_LETTERS,
}
PROGRESS_SECONDS = 180


class Job(NamedTuple):
    partition: int
    offset: int


def tool(name: str, bootstrap: str, options: str) -> list:
    return [*java(), f"org.apache.kafka.tools.{name}", "--bootstrap-server", bootstrap, *options.split()]


def events(worker: Service) -> list[dict]:
    """A worker's log also has warnings, and may end in the middle of a line."""
    found = []
    for line in worker.output().splitlines():
        if line.startswith('{"timestamp"'):
            with contextlib.suppress(json.JSONDecodeError):
                found.append(json.loads(line))
    return found


def jobs_of(event: dict) -> Iterator[Job]:
    for partition in event["partitions"]:
        yield from (Job(partition["partition"], offset) for offset in partition["offsets"])


def confirmations(worker: Service) -> list[dict]:
    return [it for it in events(worker) if it["name"] == "offsets_acknowledged" and it["success"]]


class Workers(contextlib.ExitStack):
    """Consumers that accept every record, and wait for the broker's confirmation."""

    def __init__(self, bootstrap: str, logs: Path):
        super().__init__()
        options = f"--topic {TOPIC} --group-id {GROUP} --acknowledgement-mode sync"
        command = tool("VerifiableShareConsumer", bootstrap, options)
        self.unused = (Service(command, logs / f"worker{number}.log") for number in count())
        self.all: list[Service] = []
        self.running: list[Service] = []

    def add(self) -> None:
        worker = self.enter_context(next(self.unused))
        self.all.append(worker)
        self.running.append(worker)

    def replace_oldest(self) -> None:
        """Freezes it first. Its waiting fetch then locks records that it never sees, so they must return."""
        oldest = self.running.pop(0)
        oldest.check()
        oldest.process.send_signal(signal.SIGSTOP)
        self.await_progress()
        oldest.kill()
        self.add()

    def await_progress(self) -> None:
        """Each running worker must get five more confirmations."""
        goals = {worker: len(confirmations(worker)) + 5 for worker in self.running}

        def is_done() -> bool:
            for worker in goals:
                worker.check()
            return all(len(confirmations(worker)) >= goal for worker, goal in goals.items())

        wait_for("confirmed accepts", is_done, PROGRESS_SECONDS, interval=1)


def inject_faults(nodes: cluster.Cluster, workers: Workers) -> None:
    workers.await_progress()
    for node in cluster.NODES:
        nodes.kill(node)
        workers.await_progress()
        workers.replace_oldest()
        nodes.restart(node)
        workers.await_progress()
    # Only what is on disk survives this.
    for node in cluster.NODES:
        nodes.kill(node)
    nodes.restart(*cluster.NODES)
    workers.await_progress()


def has_no_lag(bootstrap: str) -> bool:
    output = call(tool("consumer.group.ShareGroupCommand", bootstrap, f"--describe --group {GROUP}"))
    lags = [line.split()[-1] for line in output.splitlines() if line.startswith(f"{GROUP} ")]
    return lags == ["0"] * 3


def confirmed_accepts(workers: list[Service]) -> dict[Job, int]:
    """When each was first confirmed, in milliseconds."""
    found = {}
    for worker in workers:
        for event in confirmations(worker):
            for job in jobs_of(event):
                found[job] = min(event["timestamp"], found.get(job, event["timestamp"]))
    return found


def check_deliveries(worker: Service, confirmed: dict[Job, int]) -> set[Job]:
    """Fails if a record returned after its confirmed accept. Returns all that the worker has accepted."""
    accepted = set()
    # The fetch of a delivery began after the worker had started, and after its previous delivery.
    fetched_after = 0
    for event in events(worker):
        if event["name"] == "records_consumed":
            for job in jobs_of(event):
                has_returned = job in confirmed and confirmed[job] < fetched_after
                require(not has_returned, f"{job} returned after a confirmed accept: see {worker.log}")
                accepted.add(job)
        if event["name"] in ("startup_complete", "records_consumed"):
            fetched_after = event["timestamp"]
    return accepted


def check_records(bootstrap: str, workers: list[Service]) -> None:
    confirmed = confirmed_accepts(workers)
    # A kill can take the confirmation of an accept that has succeeded.
    accepted = set().union(*(check_deliveries(worker, confirmed) for worker in workers))
    dead = {letter.value for letter in kcat.read(bootstrap, DEAD_LETTERS)}
    require(dead, "no record has a dead letter")
    records = kcat.read(bootstrap, TOPIC)
    require(len({record.value for record in records}) == len(records), "the values must identify the records")
    lost = [it for it in records if Job(it.partition, it.offset) not in accepted and it.value not in dead]
    require(not lost, f"{len(lost)} records were neither accepted nor got a dead letter, such as {lost[:3]}")


def survive_kills(_installed: Path, logs: Path) -> None:
    with cluster.start(logs) as nodes:
        bootstrap = nodes.bootstrap
        cluster.create_topic(bootstrap, TOPIC, 3)
        cluster.create_topic(bootstrap, DEAD_LETTERS, 1, {"errors.deadletterqueue.group.enable": "true"})
        cluster.configure_group(bootstrap, GROUP, CONFIGS)
        # It never retries, so no value is stored twice. The check takes the topic's contents as the truth.
        options = f"--topic {TOPIC} --throughput 50 --repeating-keys 30"
        producer = Service(tool("VerifiableProducer", bootstrap, options), logs / "producer.log")
        options = f"--topic {TOPIC} --group {GROUP} --reject"
        rejecter = Service(tool("consumer.ConsoleShareConsumer", bootstrap, options), logs / "rejecter.log")
        with Workers(bootstrap, logs) as workers, rejecter:
            workers.add()
            workers.add()
            with producer:
                inject_faults(nodes, workers)
                producer.check()
            wait_for("the lag to reach 0", lambda: has_no_lag(bootstrap), PROGRESS_SECONDS, interval=5)
            rejecter.check()
        check_records(bootstrap, workers.all)


def run_example(_installed: Path, logs: Path) -> None:
    python = confluent.interpreter()
    with cluster.start(logs) as nodes:
        command = [python, "-B", ROOT / "examples/queues/jobs.py", nodes.bootstrap]
        ok, output = attempt(command, logs / "example.log", PROGRESS_SECONDS)
    require(ok and output.count("has crashed") == 3, f"the example failed: see {logs}")
    require(re.search(r"later.png, \d+ ms after", output), f"the scheduled job was early: see {logs}")


def ledger_outcomes(ledger: Service) -> list[str]:
    """Each finished delivery, as `KEY:VALUE OUTCOME`."""
    found = re.findall(r"worker \d +(\S+) +(\w+)\n", ledger.output())
    return [f"{job} {outcome}" for job, outcome in found]


def run_ledger(_installed: Path, logs: Path) -> None:
    """The jobs of docs/developers/ordered-workers.md must end in order, and Ctrl-C must stop the workers."""
    expected = {
        "ann": ["ann:open accept", "ann:deposit release", "ann:deposit accept", "ann:close accept"],
        "bob": ["bob:open accept", "bob:refund reject", "bob:deposit accept"],
    }
    jobs = ["ann:open", "ann:deposit", "ann:close", "bob:open", "bob:refund", "bob:deposit"]
    script = [confluent.interpreter(), "-B", ROOT / "examples/queues/ledger.py"]
    with cluster.start(logs) as nodes:
        bootstrap = nodes.bootstrap
        cluster.create_topic(bootstrap, "payments", 1)
        cluster.create_topic(bootstrap, DEAD_LETTERS, 1, {"errors.deadletterqueue.group.enable": "true"})
        cluster.configure_group(bootstrap, "ledger", LEDGER_CONFIGS)
        kcat.write(bootstrap, "payments", jobs)
        faults = ["--fail-once", "ann:deposit", "--reject", "bob:refund"]
        outcomes = run_workers([*script, "-b", bootstrap, *faults], logs / "ledger.log", deliveries=7)
        for key, wanted in expected.items():
            own = [outcome for outcome in outcomes if outcome.startswith(f"{key}:")]
            require(own == wanted, f"the jobs of {key} ended as {own}")
        letters = [letter.value for letter in kcat.read(bootstrap, DEAD_LETTERS)]
        require(letters == [b"refund"], f"the dead letters are {letters}")

        # If Ctrl-C had lost the last accept, that job would come again before this one.
        kcat.write(bootstrap, "payments", ["ann:reopen"])
        settings = logs / "client.conf"
        settings.write_text(f"# As for kcat -F\nbootstrap.servers={bootstrap}\n")
        outcomes = run_workers([*script, "-F", settings], logs / "again.log", deliveries=1)
        require(outcomes == ["ann:reopen accept"], f"the second run did {outcomes}")


def run_workers(command: list, log: Path, deliveries: int) -> list[str]:
    """Runs `ledger.py` for this many deliveries, and stops it as Ctrl-C does. Returns its outcomes."""
    with Service(command, log) as ledger:

        def is_done() -> bool:
            ledger.check()
            return len(ledger_outcomes(ledger)) >= deliveries

        wait_for(f"{deliveries} deliveries in {log}", is_done, PROGRESS_SECONDS)
        ledger.process.send_signal(signal.SIGINT)
        wait_for("the workers to stop", lambda: ledger.process.poll() is not None, PROGRESS_SECONDS)
        require(ledger.process.returncode == 0, f"the example failed: see {log}")
    return ledger_outcomes(ledger)


PART = Scenarios(
    title=f"Share groups, with Kafka's tools {KAFKA_VERSION}",
    about="Two workers accept records and a third rejects them. Each broker is killed together with a "
    "worker, and then all brokers at once. Every record must be accepted or have a dead letter, and none may "
    "return after a confirmed accept. The examples of queues run without faults.",
    install=lambda _: kafka_jars(),
    tests={
        "VerifiableShareConsumer": survive_kills,
        "the example": run_example,
        "the example in key order": run_ledger,
    },
)
