"""Shows what many nodes and many partitions cost. See docs/performance/large.md.

The argument is `cluster`, `million` or `idle`, and BINARY names an optimized build. ONLY selects among the
parts. It exits with 1 if a step fails or a target is missed.
"""

# ruff: noqa: E402

import os
import signal
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "compat"), str(ROOT / "bench/elastic")]

import idle
import million
import usage
import zones
from steps import Steps

import brokers

BENCHMARKS = {"cluster": zones, "million": million, "idle": idle}


def main() -> int:
    if len(sys.argv) != 2 or sys.argv[1] not in BENCHMARKS or not os.environ.get("BINARY"):
        sys.exit(__doc__)
    benchmark = BENCHMARKS[sys.argv[1]]
    chosen = os.environ["ONLY"].split(",") if os.environ.get("ONLY") else benchmark.PARTS
    if not set(chosen) <= set(benchmark.PARTS):
        sys.exit(f"The parts are {', '.join(benchmark.PARTS)}.")
    # Maven needs the machine's network.
    brokers.kafka_jars()
    usage.isolate_network()
    steps = Steps()
    benchmark.run(steps, chosen)
    return 0 if steps.summarize() else 1


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    # The nodes have their own sessions, so only the `with` blocks end them.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    sys.exit(main())
