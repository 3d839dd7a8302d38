"""The committed lists of the tests that passed: one file per part and broker, one name per line.

A part of the kind `Classes` has a directory instead, with a file for each class that lists every outcome.
"""

from pathlib import Path

from part import Result


def path(part: str, broker: str) -> Path:
    return Path(__file__).parent / f"passed/{part}.{broker}.txt"


def read(part: str, broker: str) -> set[str]:
    file = path(part, broker)
    return set(file.read_text().splitlines()) if file.exists() else set()


def write(part: str, broker: str, tests: set[str]) -> None:
    path(part, broker).write_text("".join(f"{test}\n" for test in sorted(tests)))


def directory(part: str, broker: str) -> Path:
    return path(part, broker).with_suffix("")


def read_class(store: Path, title: str) -> list[Result]:
    file = store / f"{title}.txt"
    lines = file.read_text().splitlines() if file.exists() else []
    return [Result(*f"{title}.{line}".split("\t")) for line in lines]


def update_class(store: Path, results: list[Result]) -> None:
    """Takes either the results of one method, or all methods of a class as pending."""
    title = results[0].title
    known = read_class(store, title)
    methods = {result.method for result in results}
    if results[0].outcome == "pending":
        kept = [result for result in known if result.method in methods]
        new_methods = methods - {result.method for result in kept}
        results = [result for result in results if result.method in new_methods]
    else:
        kept = [result for result in known if result.method not in methods]
    # The text of a failure has ports, paths and times, which would change with every run.
    stable = [result._replace(detail="") if result.outcome == "failed" else result for result in results]
    lines = ["\t".join(result).removeprefix(f"{title}.").rstrip() for result in kept + stable]
    store.mkdir(parents=True, exist_ok=True)
    (store / f"{title}.txt").write_text("".join(f"{line}\n" for line in sorted(lines)))
