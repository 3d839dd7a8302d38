"""Prints each step and figure as it comes, and remembers what went wrong."""

import contextlib
import os
import subprocess
import time
import traceback
from collections.abc import Callable, Iterator

import rig

from part import require

WAIT_SECONDS = int(os.environ.get("WAIT_SECONDS") or 180)
PROGRESS_SECONDS = 15


class Steps:
    def __init__(self):
        self.problems: list[str] = []
        self.title = ""

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[None]:
        """A failure ends only this step, so that a long run still yields the other figures."""
        self.title = title
        print(f"-- {time.strftime('%H:%M:%S', time.gmtime())} {title}")
        start = time.monotonic()
        try:
            yield
        except Exception as error:
            print(f"FAILED: {error if isinstance(error, RuntimeError) else traceback.format_exc()}")
            self.problems.append(f"{title}: failed")
        print(f"this step, s: {time.monotonic() - start:.1f}")

    def judge(self, name: str, value: float, high: float) -> None:
        if not rig.judge(name, value, high=high):
            self.problems.append(f"{self.title}: {name}")

    def summarize(self) -> bool:
        print("== " + ("failed or missed" if self.problems else "every target is met"))
        for problem in self.problems:
            print(problem)
        return not self.problems


def chunks(items: list, size: int) -> Iterator[list]:
    """Prints the progress of a long loop."""
    start = time.monotonic()
    next_report = PROGRESS_SECONDS
    for done in range(0, len(items), size):
        if (elapsed := time.monotonic() - start) > next_report:
            print(f"  after {elapsed:.0f} s: {done:,} of {len(items):,}")
            next_report = elapsed + PROGRESS_SECONDS
        yield items[done : done + size]


def wait_until(goal: str, obstacle: Callable[[], str | None], interval: float = 1) -> None:
    """Waits until there is no obstacle, and prints how long that took. A failed command is an obstacle."""
    start = time.monotonic()
    next_report = PROGRESS_SECONDS
    while True:
        try:
            found = obstacle()
        except (RuntimeError, subprocess.TimeoutExpired) as error:
            found = str(error)
        elapsed = time.monotonic() - start
        if not found:
            print(f"until {goal}, s: {elapsed:.1f}")
            return
        require(elapsed < WAIT_SECONDS, f"waited {elapsed:.0f} s until {goal}: {found}")
        if elapsed > next_report:
            print(f"  after {elapsed:.0f} s: {found}")
            next_report = elapsed + PROGRESS_SECONDS
        time.sleep(interval)
