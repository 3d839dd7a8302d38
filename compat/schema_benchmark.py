"""Measures the decoding of records against its targets.

BINARY=dist/malachi python3 -B compat/schema_benchmark.py
python3 -B compat/schema_benchmark.py BEFORE AFTER

The first form measures speed, on RECORDS (200000) records of each format. The second builds two checkouts
from nothing, in the profile of `make run`, and compares the times and the sizes of the binaries.
"""

import json
import sys
import tempfile
import time
from pathlib import Path

from mirror_benchmark import judge

from part import WORK, call
from parts import schemas

BUILD_TIME_GROWTH_MAX = 1.08


def speed() -> list[bool]:
    installed = WORK / "schemas"
    logs = WORK / "logs/schema-benchmark"
    for directory in (installed, logs):
        directory.mkdir(parents=True, exist_ok=True)
    schemas.install(installed)
    with schemas.start(installed, logs) as env:
        output = call([installed / "venv/bin/python", "-B", schemas.FILES / "measure.py"], env=env)
    return [judge(**json.loads(line)) for line in output.splitlines()]


def build(checkout: str) -> dict[str, float]:
    call(["cargo", "fetch", "--locked"], checkout)
    with tempfile.TemporaryDirectory() as target:
        started = time.monotonic()
        call(
            ["cargo", "build", "--locked", "--release", "-p", "malachi-cli", "--target-dir", target], checkout
        )
        return {
            "seconds": time.monotonic() - started,
            "bytes": Path(target, "release/malachi").stat().st_size,
        }


def growth(before: str, after: str) -> list[bool]:
    old = build(before)
    new = build(after)
    return [
        judge(
            f"{new['seconds']:,.0f} seconds, to before",
            new["seconds"] / old["seconds"],
            high=BUILD_TIME_GROWTH_MAX,
        ),
        judge(f"{new['bytes']:,.0f} bytes, to before", new["bytes"] / old["bytes"]),
    ]


if __name__ == "__main__":
    if len(sys.argv) not in (1, 3):
        sys.exit(__doc__)
    sys.exit(0 if all(growth(*sys.argv[1:]) if sys.argv[1:] else speed()) else 1)
