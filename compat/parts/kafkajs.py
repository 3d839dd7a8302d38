"""Our scenarios for KafkaJS, whose package does not include its tests."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from part import Part, Run, attempt, call

VERSION = "2.2.4"
SCENARIOS = Path(__file__).parent / "kafkajs_files/scenarios.mjs"
TEST_SECONDS = 180


def install(directory: Path) -> None:
    call(["npm", "install", "--prefix", directory, "--no-audit", "--ignore-scripts", f"kafkajs@{VERSION}"])
    shutil.copy(SCENARIOS, directory)


def run(run: Run) -> Iterator[tuple[str, bool]]:
    for test in filter(run.wants, re.findall(r"^  async (\w+)\(\)", SCENARIOS.read_text(), re.MULTILINE)):
        command = ["node", run.installed / SCENARIOS.name, test]
        yield test, attempt(command, run.logs / f"{test}.log", TEST_SECONDS, env=run.env)[0]


PART = Part(
    title=f"KafkaJS {VERSION}",
    about="Our own scenarios. Two more are for Malachi alone: a split, and a group that retention overtakes.",
    install=install,
    run=run,
    malachi_only=("defaultGroupReadsWhatRetentionHasLeft", "groupFollowsSplitAndMerge"),
)
