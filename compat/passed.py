"""The committed lists of the tests that passed: one file per part and broker, one name per line."""

from pathlib import Path


def path(part: str, broker: str) -> Path:
    return Path(__file__).parent / f"passed/{part}.{broker}.txt"


def read(part: str, broker: str) -> set[str]:
    file = path(part, broker)
    return set(file.read_text().splitlines()) if file.exists() else set()


def write(part: str, broker: str, tests: set[str]) -> None:
    path(part, broker).write_text("".join(f"{test}\n" for test in sorted(tests)))
