"""The same random administrative requests go to three nodes of Kafka and of Malachi.

After each, the answer and the state that reads back must agree. Kafka's side of a round is kept with the
installation, so Kafka starts only for requests that it has not answered yet. `SEEDS=5-9` chooses the rounds.
"""

import contextlib
import difflib
import hashlib
import itertools
import json
import os
import re
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import brokers
from part import Scenarios, matches, require, wait_for
from parts.differential_files import deliberate
from parts.differential_files.comparison import essence
from parts.differential_files.subjects import (
    BROKERS,
    STEPS,
    SUBJECTS,
    Dice,
    Request,
    Round,
)
from protocol import Connection

ROUNDS = 12
DELIBERATE = "deliberate differences"
# How long Malachi's state may take to become Kafka's. A reassignment ends in the background.
SETTLE_SECONDS = 30
# The coordinator is loading, not available, or another broker.
COORDINATOR_MOVES = re.compile(r"'ErrorCode': 1[456]\b")
CLIENT_METRICS = 16
MARKS = itertools.count(1000)


class Client(contextlib.ExitStack):
    def __init__(self, env: dict[str, str]):
        super().__init__()
        self.addresses = dict(zip(BROKERS, env["BOOTSTRAP"].split(","), strict=True))
        self.connections: dict[int, Connection] = {}

    def call(self, broker: int, api: str, version: int, /, **body) -> dict:
        if broker not in self.connections:
            self.connections[broker] = Connection(self.addresses[broker])
            self.callback(self.connections[broker].close)
        try:
            return self.connections[broker].call(api, version, body)
        except ConnectionError:
            del self.connections[broker]
            return {"Closed": True}

    def send(self, request: Request) -> dict:
        if isinstance(request.to, int):
            return self.call(request.to, request.api, request.version, **request.body)
        return wait_for("a coordinator", partial(self.send_to_coordinator, request), 60, 0.1)

    def send_to_coordinator(self, request: Request) -> dict | None:
        answer = self.call(BROKERS[0], "FindCoordinator", 3, Key=request.to)
        if answer.get("ErrorCode") == 0:
            answer = self.call(answer["NodeId"], request.api, request.version, **request.body)
        return None if COORDINATOR_MOVES.search(str(answer)) else answer

    def send_all(self, requests: list[Request]) -> list[dict]:
        return [self.send(request) for request in requests]


def rounds(subject: str) -> Iterator[tuple[int, Round]]:
    ends = os.environ.get("SEEDS", f"1-{ROUNDS}").split("-")
    for seed in range(int(ends[0]), int(ends[-1]) + 1):
        yield seed, SUBJECTS[subject](Dice(f"{subject} {seed}"))


def transcript(installed: Path, requests: Round) -> Path:
    return installed / f"{brokers.KAFKA_VERSION}-{hashlib.sha256(repr(requests).encode()).hexdigest()}.json"


def install(installed: Path) -> None:
    """Gets Kafka's answers for the selected subjects."""
    patterns = (os.environ.get("TESTS") or "*").split(",")
    subjects = [subject for subject in SUBJECTS if matches(subject, patterns)]
    everything = [requests for subject in subjects for _, requests in rounds(subject)]
    if matches(DELIBERATE, patterns):
        everything.append(deliberate.ROUND)
    missing = [requests for requests in everything if not transcript(installed, requests).exists()]
    if missing:
        with (
            brokers.kafka(installed / "kafka.log", nodes=3) as env,
            Client(env) as kafka,
        ):
            for requests in missing:
                transcript(installed, requests).write_text(json.dumps(record(kafka, requests)))


def record(kafka: Client, requests: Round) -> list[dict]:
    results = []
    kafka.send_all(requests.setup)
    settle(kafka)
    for step in requests.steps:
        answer = kafka.send(step)
        if step.api == "AlterPartitionReassignments":
            wait_for(
                "Kafka",
                lambda: not kafka.call(1, "ListPartitionReassignments", 0)["Topics"],
                120,
                0.2,
            )
        if isinstance(step.to, int) and not step.api.startswith("Describe"):
            settle(kafka)
        results.append({"answer": answer, "state": kafka.send_all(requests.reads)})
    kafka.send_all(requests.cleanup)
    return results


def settle(kafka: Client) -> None:
    """Kafka's brokers apply one log, after the answer. So this writes a mark to it, and waits for that."""
    resource = {"ResourceType": CLIENT_METRICS, "ResourceName": "mark"}

    def shows(broker: int, mark: str) -> bool:
        return repr(mark) in str(kafka.call(broker, "DescribeConfigs", 1, Resources=[resource]))

    # A broker can show the first mark while it still applies the rest of the same batch.
    for mark in map(str, itertools.islice(MARKS, 2)):
        change = resource | {"Configs": [{"Name": "interval.ms", "Value": mark}]}
        kafka.call(BROKERS[0], "IncrementalAlterConfigs", 1, Resources=[change])
        for broker in BROKERS:
            wait_for("Kafka's brokers to catch up", partial(shows, broker, mark), 120, 0.02)


def differences(subject: str, requests: list[Request], theirs: list[dict], ours: list[dict]) -> str:
    sides = []
    for answers in (theirs, ours):
        essences = [essence(subject, *pair) for pair in zip(requests, answers, strict=True)]
        sides.append(json.dumps(essences, indent=1).splitlines())
    return "\n".join(difflib.unified_diff(*sides, "Kafka", "Malachi", lineterm=""))


def replay(malachi: Client, subject: str, requests: Round, expected: list[dict]) -> Iterator[str]:
    """Yields the differences. Once the states differ, the rest of the round would mean nothing."""
    malachi.send_all(requests.setup)
    for number, (step, kafka) in enumerate(zip(requests.steps, expected, strict=True)):
        answer = malachi.send(step)
        context = f"step {number}: {step}\nKafka: {kafka['answer']}\nMalachi: {answer}"
        if found := differences(subject, [step], [kafka["answer"]], [answer]):
            yield f"{context}\nThe answers differ:\n{found}"
        deadline = time.monotonic() + SETTLE_SECONDS
        while found := differences(subject, requests.reads, kafka["state"], malachi.send_all(requests.reads)):
            if time.monotonic() > deadline:
                yield f"{context}\nThe states differ:\n{found}"
                return
            time.sleep(0.2)


def run(subject: str, installed: Path, logs: Path) -> None:
    report = logs / "differences.txt"
    failed = set()
    with (
        brokers.malachi(logs / "broker.log", nodes=3) as env,
        Client(env) as malachi,
        report.open("w", buffering=1) as output,
    ):
        for seed, requests in rounds(subject):
            expected = json.loads(transcript(installed, requests).read_text())
            for difference in replay(malachi, subject, requests, expected):
                output.write(f"SEEDS={seed}, {difference}\n\n")
                failed.add(seed)
            malachi.send_all(requests.cleanup)
    require(not failed, f"the seeds {sorted(failed)} differ: see {report}")


def run_deliberate(installed: Path, logs: Path) -> None:
    recorded = json.loads(transcript(installed, deliberate.ROUND).read_text())
    with (
        brokers.malachi(logs / "broker.log") as env,
        contextlib.closing(Connection(env["BOOTSTRAP"])) as malachi,
    ):
        for step in deliberate.ROUND.setup:
            malachi.call(step.api, step.version, step.body)
        for difference, kafka in zip(deliberate.DIFFERENCES, recorded, strict=True):
            step = difference.request
            answers = [kafka["answer"], malachi.call(step.api, step.version, step.body)]
            codes = [int(code) for code in re.findall(r"'ErrorCode': (-?\d+)", str(answers))]
            require(
                codes == [difference.kafka, difference.malachi],
                f"{difference} got {answers}",
            )


PART = Scenarios(
    title=f"Random administration, against Kafka {brokers.KAFKA_VERSION}",
    about=f"Each subject sends the same {ROUNDS * STEPS} random requests to both clusters, in random "
    "versions and with odd and invalid values. The answers and the state that reads back must agree, apart "
    "from what [the comparison](../../compat/parts/differential_files/comparison.py) leaves out. The "
    f"{len(deliberate.DIFFERENCES)} "
    "[deliberate differences](../../compat/parts/differential_files/deliberate.py) "
    "are tested one by one.",
    install=install,
    tests={subject: partial(run, subject) for subject in SUBJECTS} | {DELIBERATE: run_deliberate},
    is_slow=False,
)
