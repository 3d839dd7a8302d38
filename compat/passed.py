"""The committed lists of the tests that passed: one file per part and broker, one name per line.

A part of the kind `Classes` lists every test that ran, with its outcome.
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


def read_classes(part: str, broker: str) -> dict[str, list[Result]]:
    classes = {}
    for line in sorted(read(part, broker)):
        result = Result(*line.split("\t"))
        classes.setdefault(result.test.rpartition(".")[0], []).append(result)
    return classes


def write_class(part: str, broker: str, name: str, results: list[Result]) -> None:
    # The text of a failure has ports, paths and times, which would change with every run.
    stable = [result._replace(detail="") if result.outcome == "failed" else result for result in results]
    classes = read_classes(part, broker) | {name: stable}
    write_results(path(part, broker), sorted(result for each in classes.values() for result in each))


def read_results(file: Path) -> list[Result]:
    return [Result(*line.split("\t")) for line in file.read_text().split("\n") if line]


def write_results(file: Path, results: list[Result]) -> None:
    file.write_text("".join("\t".join(result).rstrip() + "\n" for result in results))
