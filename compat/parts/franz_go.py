"""The tests of franz-go's client package."""

from collections.abc import Iterator
from pathlib import Path

import golang

from part import PASSWORD, USER, Part, Run

PACKAGE, VERSION = "github.com/twmb/franz-go/pkg/kgo", "1.22.3"
# These pass when `KGO_SEEDS` names a closed port, so they say nothing about a broker.
WITHOUT_BROKER = (Path(__file__).parent / "franz_go_files/without_broker.txt").read_text().split()
# It skips KIP-848 unless an earlier test has asked the broker for its versions.
PREREQUISITES = {"TestGroupSimple": ("TestClient_ProduceLargeMessages",)}
OFFSETS_TOPIC = "Needs the topic `__consumer_offsets`. Malachi keeps committed offsets in its metadata."


def install(directory: Path) -> None:
    golang.install(directory, [f"{PACKAGE}@v{VERSION}"], PACKAGE)


def run(run: Run) -> Iterator[tuple[str, bool]]:
    env = {
        "KGO_SEEDS": run.address,
        "KGO_TEST_RF": "1",
        "KGO_TEST_RECORDS": "2000",
        "KGO_TEST_SCRAM": f"{USER}:{PASSWORD}",
        "KGO_TEST_SCRAM_SEEDS": run.env["SASL_BOOTSTRAP"],
    }
    for test in golang.selected(run):
        if test not in WITHOUT_BROKER:
            yield test, golang.passes(run, test, env, PREREQUISITES.get(test, ()))


PART = Part(
    title=f"franz-go {VERSION}",
    about=f"The client's own tests. Another {len(WITHOUT_BROKER)} pass without any broker, and are left out.",
    install=install,
    run=run,
    exceptions={
        "TestConsumeRegex": OFFSETS_TOPIC,
        "TestConsumeRegexShareSkipsInternal": OFFSETS_TOPIC,
        "Test848RegexBrokerResolves": OFFSETS_TOPIC,
    },
)
