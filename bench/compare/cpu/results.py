"""The saved measurements. The page is generated from these alone."""

import json
import os
import platform
import re
import statistics
from collections.abc import Callable
from pathlib import Path

from loads import Figures
from part import require

ARMS = {"kafka": "Kafka", "baseline": "Baseline", "malachi": "Malachi"}
# The effort that the page's method describes.
FULL = {"scale": 1.0, "rounds": 3, "warm_up": 3}


class Absent(Exception):
    """A measurement has failed or has not run. The text says which."""


class Results:
    def __init__(self, file: Path):
        self.file = file
        saved = json.loads(file.read_text()) if file.exists() else {"machine": None, "entries": []}
        self.machine = saved["machine"]
        # An entry without rounds has failed.
        self.entries = {(entry["load"], entry["arm"]): entry for entry in saved["entries"]}

    def require_this_machine(self) -> None:
        model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
        machine = f"{len(os.sched_getaffinity(0))} × {model[1] if model else platform.machine()}"
        problem = f"{self.file} is from another machine: delete it, or choose other --docs"
        require(self.machine in (None, machine), problem)
        self.machine = machine

    def has(self, load: str, arm: str, effort: dict) -> bool:
        """Whether a measurement has succeeded with at least this effort."""
        entry = self.entries.get((load, arm))
        return bool(entry and entry["rounds"]) and all(entry["effort"][it] >= effort[it] for it in effort)

    def median(self, load: str, arm: str, figure: Callable[[Figures], float]) -> float:
        entry = self.entries.get((load, arm))
        if not entry or not entry["rounds"]:
            raise Absent("**failed**" if entry else "not run")
        return statistics.median(map(figure, entry["rounds"]))

    def save(self, entry: dict) -> None:
        """Adds or replaces an entry. An interruption leaves the previous file intact."""
        self.entries[entry["load"], entry["arm"]] = entry
        saved = {"machine": self.machine, "entries": [self.entries[key] for key in sorted(self.entries)]}
        self.file.parent.mkdir(parents=True, exist_ok=True)
        pending = self.file.with_suffix(".tmp")
        # One entry per line keeps diffs readable.
        pending.write_text(json.dumps(saved, separators=(",", ":")).replace('{"load"', '\n{"load"') + "\n")
        pending.replace(self.file)
