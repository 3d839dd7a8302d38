"""The client suites' tests of compaction and transactions, again on three nodes."""

from contextlib import nullcontext
from functools import partial
from pathlib import Path

import brokers
import cluster
import passed
from part import WORK, Run, Scenarios, matches, require
from parts import franz_go, kafka_python, librdkafka

SUITES = {
    "franz-go": (franz_go.PART, ["TestTxnEtl"]),
    "kafka-python": (kafka_python.PART, ["test_transactional_*"]),
    "librdkafka": (
        librdkafka.PART,
        ["0061_*/with *", "0077_*", "0098_*", "0103_*", "0129_*", "0137_*control*"],
    ),
}


def run(name: str, _installed: Path, logs: Path) -> None:
    (part, patterns), installed = SUITES[name], WORK / name
    installed.mkdir(exist_ok=True)
    part.install(installed)
    selected = {test for test in passed.read(name, "kafka") if matches(test, patterns)}
    for pattern in patterns:
        require(any(matches(test, [pattern]) for test in selected), f"{pattern} is not in Kafka's list")
    with cluster.start(logs) as nodes:
        address = nodes.addresses[0]
        env = brokers.variables(address, address)
        # These tests need no broker of their own.
        same = Run(address, installed, logs, selected.__contains__, lambda *_, **__: nullcontext(env), env)
        failed = selected - {test for test, ok in part.run(same) if ok}
    require(not failed, f"{', '.join(sorted(failed))} did not pass")


PART = Scenarios(
    title="The client suites",
    about="Their tests of compaction and transactions run again, without faults.",
    install=lambda _: None,
    tests={name: partial(run, name) for name in SUITES},
)
