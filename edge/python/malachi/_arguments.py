"""Argument types, and checks that name the argument in their errors."""

import math
import re
import time
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta

type Data = bytes | bytearray | memoryview | str
type Headers = Mapping[str, Data | None] | Iterable[tuple[str, Data | None]]
type Position = str | datetime | bytes
"""`"earliest"`, `"latest"`, a record id, a time or a cursor."""

U64_MAX = 2**64 - 1
_YEAR_SECONDS = 365 * 86400


def integer(name: str, value: int, low: int, high: int = U64_MAX) -> int:
    if not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    if not low <= value <= high:
        raise ValueError(f"{name} must be from {low} to {high}, not {value}")
    return value


def duration(name: str, seconds: float) -> timedelta:
    if not isinstance(seconds, int | float):
        raise TypeError(f"{name} must be a number of seconds, not {type(seconds).__name__}")
    if not seconds >= 0:
        raise ValueError(f"{name} must be at least 0 seconds, not {seconds}")
    return timedelta(seconds=min(seconds, _YEAR_SECONDS))


def deadline_after(timeout: float | None) -> float:
    """Returns a time on the monotonic clock, which is infinite for `None`."""
    return math.inf if timeout is None else time.monotonic() + duration("timeout", timeout).total_seconds()


def position(name: str, value: Position) -> int | str | bytes:
    """Returns Unix milliseconds, a record id or a cursor."""
    match value:
        case bytes():
            return value
        case datetime():
            return max(0, round(value.timestamp() * 1000))
        case "earliest":
            return 0
        case "latest":
            return U64_MAX
        case str() if re.fullmatch("[0-9a-hjkmnp-tv-z]{10,39}", value):
            return value
    raise ValueError(
        f"{name} must be 'earliest', 'latest', a datetime, a record id or a cursor: not {value!r}"
    )
