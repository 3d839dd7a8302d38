"""Runs, judges and records a part of the kind `Classes`, one class at a time."""

import os
import shutil
from pathlib import Path

import passed
from part import Classes, Result, matches


def check(
    name: str, part: Classes, patterns: list[str], record: str, installed: Path, logs: Path
) -> list[str]:
    """Returns the problems. With `RESUME=1`, the classes that earlier runs have finished do not run again."""
    broker = "kafka" if record == "kafka" else "malachi"
    finished = installed / f"finished.{broker}"
    if os.environ.get("RESUME") != "1":
        shutil.rmtree(finished, ignore_errors=True)
    finished.mkdir(exist_ok=True)
    methods = select(part, patterns)
    if not methods:
        return ["no test is selected"]
    on_kafka = passed.read_classes(name, "kafka")
    if broker == "kafka" and not os.environ.get("TESTS"):
        methods = {title: pattern for title, pattern in methods.items() if title not in on_kafka}
    problems = []

    def conclude(title: str, results: list[Result]) -> None:
        print(f"  {sum(result.outcome == 'passed' for result in results)} of {len(results)} in {title}")
        is_whole = methods[title] == ".*"
        if is_whole:
            passed.write_results(finished / title, results)
            if record:
                passed.write_class(name, broker, title, results)
        if not results:
            problems.append(f"no test of {title} ran")
        if broker == "malachi":
            for result in judged(part, results, on_kafka.get(title)):
                is_selected = is_whole or result in results
                if result.outcome == "failed" and is_selected and not part.exception(result.test):
                    problems.append(f"{result.test}: {result.detail}")

    remaining = {}
    for title, pattern in methods.items():
        if pattern == ".*" and (finished / title).exists():
            conclude(title, passed.read_results(finished / title))
        else:
            remaining[title] = pattern
    for title, results in part.run(broker, remaining, installed, logs):
        conclude(title, results)
    return problems


def select(part: Classes, patterns: list[str]) -> dict[str, str]:
    """A pattern is `CLASS` or `CLASS#METHOD`. Returns a regular expression for the methods of each class."""
    selected = {}
    for pattern in patterns:
        classes, _, methods = pattern.partition("#")
        for title in part.classes:
            if matches(title, [classes, f"*.{classes}"]):
                selected.setdefault(title, set()).add((methods or "*").replace("*", ".*"))
    return {title: "|".join(methods) for title, methods in selected.items()}


def judged(part: Classes, ours: list[Result], kafka: list[Result] | None) -> list[Result]:
    """Our results in the tests that Kafka passes. Without its results, it is taken to pass all that run."""
    if kafka is None:
        expected = [result.test for result in ours if result.outcome != "skipped"]
    else:
        expected = [result.test for result in kafka if result.outcome == "passed"]
    ran = {result.test: result for result in ours if result.outcome != "skipped"}
    results = []
    for test in expected:
        result = ran.get(test, Result(test, "failed", "did not run"))
        if result.outcome == "failed" and (reason := part.reason_to_leave_out(test)):
            result = Result(test, "left out", reason)
        results.append(result)
    return results
