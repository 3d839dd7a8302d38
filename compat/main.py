"""`make test-kafka`: Malachi must pass every test that Kafka passes. README.md lists the variables."""

import contextlib
import importlib
import os
import re
import shutil
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import brokers
import by_class
import cluster
import page
import passed
from part import INTERRUPTED, WORK, Classes, Part, Run, Scenarios, matches

NAMES = sorted(file.stem.replace("_", "-") for file in Path(__file__).parent.glob("parts/*.py"))


def load(name: str) -> Part | Scenarios | Classes:
    return importlib.import_module(f"parts.{name.replace('-', '_')}").PART


def listed(variable: str) -> list[str]:
    return [item for item in os.environ.get(variable, "").split(",") if item]


def prepare(name: str, broker: str, suffix: str = "") -> tuple[Path, Path]:
    """Installs a part. Returns its directory, and one for logs."""
    installed, logs = WORK / name, WORK / f"logs/{name}.{broker}{suffix}"
    print(f"{name}: testing {broker}, with logs in {logs}")
    # A part that runs in pieces replaces only the logs of the tests that it repeats.
    if not isinstance(load(name), Classes):
        shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True, exist_ok=True)
    installed.mkdir(exist_ok=True)
    load(name).install(installed)
    return installed, logs


def run(name: str, broker: str, wants: Callable[[str], bool], suffix: str = "") -> dict[str, bool]:
    """Runs the selected tests of a part against a broker of their own."""
    part, (installed, logs) = load(name), prepare(name, broker, suffix)
    start = brokers.kafka if broker == "kafka" else brokers.malachi
    first = brokers.running if os.environ.get("BOOTSTRAP") else start
    results = {}
    unused = contextlib.nullcontext(brokers.variables("", ""))
    with unused if part.starts_brokers else first(logs / "broker.log") as env:
        for test, ok in part.run(Run(env["BOOTSTRAP"], installed, logs, wants, start, env)):
            if wants(test):
                results[test] = ok and results.get(test, True)
                print(f"  {'ok    ' if ok else 'NOT OK'} {test}")
    return results


def record_kafka(name: str, patterns: list[str]) -> list[str]:
    """Replaces the selected tests in Kafka's list. Returns the problems."""
    results = run(name, "kafka", lambda test: matches(test, patterns) and test not in load(name).malachi_only)
    # A test that failed by chance would never be required of Malachi.
    if failed := {test for test, ok in results.items() if not ok}:
        results |= run(name, "kafka", failed.__contains__, ".again")
    passes = {test for test, ok in results.items() if ok}
    if not passes:
        return ["no test passed on Kafka"]
    others = {test for test in passed.read(name, "kafka") if not matches(test, patterns)}
    passed.write(name, "kafka", others | passes)
    print(f"{name}: Kafka passed {len(passes)} of {len(results)}")
    return []


def check(name: str, patterns: list[str], everything: bool, record: bool) -> list[str]:
    """Runs the selected tests of Kafka's list against Malachi, once. Returns the problems."""
    part, on_kafka = load(name), passed.read(name, "kafka")
    required = {test for test in on_kafka if not part.exception(test)}
    selected = {test for test in [*required, *part.malachi_only] if matches(test, patterns)}
    if not everything:
        selected = {test for test in selected if not matches(test, part.slow)}
    if not selected:
        return ["no test is selected"]
    results = run(name, "malachi", selected.__contains__)
    passes = {test for test, ok in results.items() if ok}
    if record:
        passed.write(name, "malachi", ((passed.read(name, "malachi") - selected) | passes) & required)
    print(
        f"{name}: {len(passes)} of {len(selected)} passed, {len(required - selected)} not selected, "
        f"{len(on_kafka - required)} exceptions"
    )
    problems = [
        f"{test} did not {'pass' if test in results else 'run'}" for test in sorted(selected - passes)
    ]
    for pattern in [*part.exceptions, *part.slow]:
        if not any(matches(test, [pattern]) for test in on_kafka):
            problems.append(f"{pattern} matches no test that Kafka passes")
    return problems


def check_scenarios(name: str, patterns: list[str], record: bool) -> list[str]:
    """Runs the selected scenarios of a part, once. Returns the problems."""
    tests = load(name).tests
    selected = [test for test in tests if matches(test, patterns)]
    if not selected:
        return ["no test is selected"]
    (installed, logs), failed = prepare(name, cluster.BROKER), {}
    for test in selected:
        own_logs = logs / re.sub(r"\W+", "-", test)
        own_logs.mkdir()
        try:
            tests[test](installed, own_logs)
        except (OSError, RuntimeError) as error:
            failed[test] = f"{test}: {error}"
        print(f"  NOT OK {failed[test]}" if test in failed else f"  ok     {test}")
    if record and cluster.BROKER == "malachi":
        passes = passed.read(name, "malachi").union(selected).difference(failed)
        passed.write(name, "malachi", passes.intersection(tests))
    return list(failed.values())


def current_page() -> str:
    return page.render({name: load(name) for name in NAMES})


def main() -> int:
    names, tests, record = listed("ONLY") or NAMES, listed("TESTS"), os.environ.get("RECORD", "")
    if not set(names) <= set(NAMES) or record not in ("", "kafka", "malachi", "page"):
        sys.exit(f"ONLY takes {', '.join(NAMES)}. RECORD takes kafka, malachi or page.")
    if record == "page":
        page.PATH.write_text(current_page())
        return 0
    everything = os.environ.get("ALL") == "1" or bool(tests or record)
    started, problems = time.monotonic(), []
    for name in names:
        try:
            if isinstance(load(name), Scenarios):
                is_wanted = everything or listed("ONLY") or not load(name).is_slow
                if record == "kafka" or os.environ.get("BOOTSTRAP") or not is_wanted:
                    print(f"{name}: left out")
                    continue
                found = check_scenarios(name, tests or ["*"], bool(record))
            elif isinstance(load(name), Classes):
                if os.environ.get("BOOTSTRAP"):
                    print(f"{name}: left out")
                    continue
                patterns = tests or (["*"] if everything else load(name).quick)
                directories = prepare(name, record or "malachi")
                found = by_class.check(name, load(name), patterns, record, *directories)
            elif record == "kafka":
                found = record_kafka(name, tests or ["*"])
            else:
                found = check(name, tests or ["*"], everything, bool(record))
        except (OSError, RuntimeError) as error:
            found = [str(error)]
        problems += [f"{name}: {problem}" for problem in found]
    if names == NAMES and not record and page.PATH.read_text() != current_page():
        problems.append(f"{page.PATH.name} is out of date: run `make test-kafka RECORD=page`")
    for problem in problems:
        print(f"FAILED {problem}")
    print(f"{'Failed' if problems else 'Passed'} after {(time.monotonic() - started) / 60:.1f} minutes.")
    return 1 if problems else 0


def interrupt(*_) -> None:
    """Unwinds every thread, which stops its brokers and tests."""
    INTERRUPTED.set()
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)
    sys.exit(main())
