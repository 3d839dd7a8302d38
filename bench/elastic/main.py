"""Shows a cluster that balances itself: `make bench NAME=elastic`.

ONLY selects among the parts, by default the timeline. BINARY names an optimized build.
DELAY_SECONDS (10) is the balance delay, and SCALE divides the loads. It exits with 1 if a target is missed.

The logs and the picture, elastic.svg, stay in target/compat/logs/elastic-benchmark.
"""

# ruff: noqa: E402

import os
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

import copying
import disks
import hot
import moves
import timeline
import vnodes

PARTS = {
    "timeline": timeline.run,
    "moves": moves.run,
    "repair": copying.repair,
    "copies": copying.copies,
    "replacement": copying.replacement,
    "hot": hot.run,
    "disks": disks.run,
    "vnodes": vnodes.run,
}


def main() -> int:
    chosen = (os.environ.get("ONLY") or "timeline").split(",")
    if not os.environ.get("BINARY") or not set(chosen) <= set(PARTS):
        sys.exit(f"{__doc__}The parts are {', '.join(PARTS)}.")
    results = []
    for name in chosen:
        print(f"== {name}")
        results.append(PARTS[name]())
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    # The nodes have their own sessions, so only the `with` blocks end them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
