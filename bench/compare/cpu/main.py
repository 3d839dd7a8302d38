"""Measures the CPU time that clients cost Malachi and Kafka, and writes target/performance/cpu.md.

`make compare` runs this. ONLY selects loads, as in 'read,groups-*'. BINARY names a build of Malachi, and
BASELINE an older one to measure as well. It exits with 1 if a measurement fails, but not for a missed target.
"""

import argparse
import hashlib
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "compat"))

import brokers
import report
import servers
from loads import LOADS, Figures, Round
from part import ROOT, WORK, call, matches
from results import ARMS, FULL, Results


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"The loads: {', '.join(LOADS)}.")
    add = parser.add_argument
    add("--arms", help=f"some of {','.join(ARMS)}")
    add("--scale", type=float, help="multiplies each load's records or seconds (%(default)s)")
    add("--rounds", type=int, help="measured rounds (%(default)s)")
    add("--warm-up", type=int, help="rounds before those (%(default)s)")
    add("--again", action="store_true", help="also repeat the measurements that are saved already")
    add("--render", action="store_true", help="only write the page, from the saved results")
    add("--docs", type=Path, default=ROOT / "target", help="where to write the results and the page")
    add("--dir", type=Path, default=ROOT / "target", help="a directory on the disk under test")
    add("--profiler", help="runs beside each measurement, with the nodes' ids, as in 'perf record -p'")
    parser.set_defaults(**FULL)
    options = parser.parse_args()

    patterns = (os.environ.get("ONLY") or "*").split(",")
    options.loads = [load for load in LOADS if matches(load, patterns)]
    for pattern in patterns:
        if not any(matches(load, [pattern]) for load in LOADS):
            parser.error(f"no load matches {pattern}. {parser.epilog}")
    available = [arm for arm in ARMS if arm != "baseline" or os.environ.get("BASELINE")]
    options.arms = options.arms.split(",") if options.arms else available
    if not set(options.arms) <= set(available):
        parser.error("the arms are kafka, malachi and, if BASELINE is set, baseline")
    if not 0.01 <= options.scale <= 10 or options.rounds < 1 or options.warm_up < 0:
        parser.error("--scale must be from 0.01 to 10, --rounds at least 1, and --warm-up at least 0")
    return options


def binary(arm: str) -> str | None:
    if arm == "kafka":
        return None
    if given := os.environ.get("BASELINE" if arm == "baseline" else "BINARY"):
        return str(Path(given).resolve(strict=True))
    # The same targets as for the three-node comparison, so that cargo reuses that build.
    targets = "-p malachi-bench --bin malachi-compare -p malachi-cli --bin malachi"
    print("building Malachi", flush=True)
    call([os.environ.get("CARGO", "cargo"), "build", "--profile=dist", "--locked", *targets.split()], ROOT)
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dist/malachi")


def describe_build(malachi: str | None) -> str:
    if not malachi:
        runtime = call([*servers.java(), "--version"]).splitlines()[0]
        return f"Kafka {brokers.KAFKA_VERSION} on {runtime}"
    checksum = hashlib.sha256(Path(malachi).read_bytes()).hexdigest()
    return f"{call([malachi, '-V']).strip()}, SHA-256 `{checksum:.12}`"


def measure(name: str, malachi: str | None, logs: Path, options: argparse.Namespace) -> list[Figures]:
    load = LOADS[name]
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    rounds = []
    with (
        tempfile.TemporaryDirectory(prefix="compare-", dir=options.dir.resolve()) as scratch,
        servers.start(malachi, load.nodes, load.is_secure, Path(scratch), logs) as nodes,
    ):
        for number in range(options.warm_up + options.rounds):
            run = Round(nodes, f"t{number}", options.scale, Path(scratch), logs, options.profiler)
            rounds.append({figure: round(value, 6) for figure, value in load.run(run).items()})
    return rounds[options.warm_up :]


def main() -> int:
    options = parse()
    results = Results(options.docs / "performance/cpu.json")
    if options.render:
        report.write(results)
        return 0
    results.require_this_machine()
    effort = {name: getattr(options, name) for name in FULL}
    binaries = {arm: binary(arm) for arm in options.arms}
    builds = {arm: describe_build(binaries[arm]) for arm in options.arms}
    has_failed = False
    for load in options.loads:
        for arm in options.arms:
            if results.has(load, arm, effort) and not options.again:
                print(f"{load}, {arm}: saved already; --again repeats it")
                continue
            logs = WORK / f"logs/cpu/{load}-{arm}"
            entry = {"load": load, "arm": arm, "build": builds[arm], "effort": effort, "rounds": []}
            try:
                entry["rounds"] = measure(load, binaries[arm], logs, options)
            except (RuntimeError, OSError) as error:
                print(f"{load}, {arm}: {error}; see {logs}")
                has_failed = True
            results.save(entry)
            report.write(results)
            if entry["rounds"]:
                print(f"{load}, {arm}: {report.summary(results, load, arm)}", flush=True)
    return int(has_failed)


if __name__ == "__main__":
    # The exception stops the brokers and removes their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except (RuntimeError, OSError) as error:
        sys.exit(str(error))
