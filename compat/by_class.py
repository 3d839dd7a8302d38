"""Runs, judges and records a part of the kind `Classes`, one method at a time."""

import os
import shutil
from pathlib import Path

import passed
from part import WORK, Classes, Result, matches, require


def check(
    name: str, part: Classes, patterns: list[str], record: str, installed: Path, logs: Path
) -> list[str]:
    """Returns the problems."""
    broker = record or "malachi"
    resumes = os.environ.get("RESUME") == "1"
    store = passed.directory(name, broker) if record else WORK / f"finished/{name}"
    if not record and not resumes:
        shutil.rmtree(store, ignore_errors=True)
    selected = select(part, patterns)
    if os.environ.get("FAILED") == "1":
        selected = failures(name, selected)
    if not selected:
        return ["no test is selected"]

    def is_wanted(result: Result) -> bool:
        return matches(result.method, selected[result.title]) and not part.reason_to_leave_out(result.test)

    # A test that failed on Kafka by chance would never be required of Malachi.
    unfinished = ("pending", "failed") if broker == "kafka" else ("pending",)
    remaining = {}
    for title, methods in selected.items():
        if resumes and (known := passed.read_class(store, title)):
            methods = [
                result.method for result in known if result.outcome in unfinished and is_wanted(result)
            ]
        if methods:
            remaining[title] = methods
    for results in part.run(broker, remaining, installed, logs):
        passed.update_class(store, results)
        for result in results:
            if result.outcome != "pending":
                print(f"  {result.outcome:9} {result.test} {result.detail}".rstrip())
    if broker == "kafka":
        return []

    problems = []
    for title in selected:
        on_kafka = passed.read_class(passed.directory(name, "kafka"), title)
        ours = passed.read_class(store, title)
        if not any(matches(result.method, selected[title]) for result in ours):
            problems.append(f"no test of {title} is selected")
        for result in filter(is_wanted, judged(part, ours, on_kafka)):
            if result.outcome in ("failed", "pending") and not part.exception(result.test):
                problems.append(f"{result.test} did not {'pass' if result.outcome == 'failed' else 'run'}")
    return problems


def select(part: Classes, patterns: list[str]) -> dict[str, list[str]]:
    """A pattern is `CLASS` or `CLASS#METHOD`. Returns the patterns for the methods of each class."""
    selected = {}
    for pattern in patterns:
        classes, _, methods = pattern.partition("#")
        titles = [title for title in part.classes if matches(title, [classes, f"*.{classes}"])]
        require(titles, f"{classes} matches no class")
        for title in titles:
            selected.setdefault(title, []).append(methods or "*")
    return selected


def failures(name: str, selected: dict[str, list[str]]) -> dict[str, list[str]]:
    """Narrows a selection to the methods that are recorded as failing on Malachi."""
    narrowed = {}
    for title, methods in selected.items():
        for result in passed.read_class(passed.directory(name, "malachi"), title):
            if result.outcome == "failed" and matches(result.method, methods):
                narrowed.setdefault(title, []).append(result.method)
    return narrowed


def finished_methods(results: list[Result]) -> set[str]:
    return {result.method for result in results if result.outcome != "pending"}


def judged(part: Classes, ours: list[Result], kafka: list[Result]) -> list[Result]:
    """Our results in the tests that Kafka passes. It is taken to pass those that have not run on it."""
    results = {result.test: result for result in ours if result.outcome != "skipped"}
    finished = finished_methods(ours)
    for theirs in kafka:
        if theirs.outcome == "passed" and theirs.method in finished:
            results.setdefault(theirs.test, Result(theirs.test, "failed"))
        elif theirs.outcome == "failed" and results.get(theirs.test) == theirs:
            results[theirs.test] = Result(theirs.test, "left out", "It failed on Kafka too.")
    for test in results:
        if reason := part.reason_to_leave_out(test):
            results[test] = Result(test, "left out", reason)
    return list(results.values())
