"""Our scenarios for segmentio/kafka-go, whose own tests assume fixed ports."""

import shutil
from pathlib import Path

import golang

from part import Part

MODULE, VERSION = "github.com/segmentio/kafka-go", "0.4.51"


def install(directory: Path) -> None:
    shutil.copytree(Path(__file__).parent / "kafka_go_files", directory, dirs_exist_ok=True)
    golang.install(directory, [f"{MODULE}@v{VERSION}", f"{MODULE}/sasl/scram@v{VERSION}"], ".")


PART = Part(
    title=f"kafka-go {VERSION}",
    about="Our own scenarios. One more, which Kafka cannot run, follows a native topic through a split.",
    install=install,
    run=lambda run: ((test, golang.passes(run, test, run.env)) for test in golang.selected(run)),
    malachi_only=("TestGroupFollowsSplitAndMerge",),
)
