"""Shows what many nodes and many partitions cost.

The argument is `cluster`, `million` or `idle`, and BINARY names an optimized build. ONLY selects among the
parts. It exits with 1 if a step fails or a target is missed.

| benchmark | part    | measures                                                                   |
|-----------|---------|----------------------------------------------------------------------------|
| cluster   | idle    | Packets for each peer, and the busiest node's CPU time against the median  |
|           | first   | The first listing, FindCoordinator and writes after the vnodes have moved  |
|           | pauses  | The pause of busy partitions after a SIGSTOP of a primary, and a kill      |
|           | zone    | The same after a zone is killed                                            |
|           | dials   | Connection attempts a minute later, and how soon a returning node is found |
| million   | list    | `topic list`                                                               |
|           | replace | A node is killed, until it has no replicas and leads nothing               |
|           | add     | A node joins, until the cluster is balanced                                |
|           | pause   | A node is stopped for 2 s                                                  |
|           | restart | All nodes are killed and started again                                     |
| idle      | cpu     | CPU time once the nodes have stopped writing                               |
|           | disk    | Disk space for each replica of one record, without the journal             |
|           | pause   | The pause of busy partitions after one kill. Repeat a close result         |

A step fails if one of its waits exceeds WAIT_SECONDS (180). KEEP=1 leaves the nodes' data, whose deletion can
take minutes. The balance and replacement delays are shortened. Packets come from the kernel's counters in a
network namespace, so they include bare TCP acknowledgements. The logs stay in
target/compat/logs/large-benchmark.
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
