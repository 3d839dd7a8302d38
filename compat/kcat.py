"""Reads and writes with kcat, which starts quickly and shares no code with the Java software under test."""

import contextlib
import io
import json
import subprocess
from typing import NamedTuple

from part import require

SECONDS = 300


class Record(NamedTuple):
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None


def read(bootstrap: str, topic: str, committed: bool = True) -> list[Record]:
    """Reads each partition in order, up to its last stable offset, or else up to its high watermark."""
    isolation = f"-Xisolation.level=read_{'committed' if committed else 'uncommitted'}"
    options = [isolation, "-Xcheck.crcs=true", "-Xfetch.wait.max.ms=50", "-f", r"%p %o %K %S\n%k%s"]
    output, records = io.BytesIO(run(bootstrap, ["-C", "-t", topic, "-e", "-E", *options])), []
    while line := output.readline():
        partition, offset, *sizes = map(int, line.split())
        records.append(Record(partition, offset, *(None if it < 0 else output.read(it) for it in sizes)))
    return records


def write(bootstrap: str, topic: str, lines: list[str], partition: int = -1) -> None:
    """Writes each `key:value` once and in order. An empty value is a tombstone."""
    options = ["-P", "-E", "-t", topic, "-p", str(partition), "-K:", "-Z", "-Xenable.idempotence=true"]
    run(bootstrap, options, "".join(f"{line}\n" for line in lines).encode())


def brokers(address: str) -> set[str]:
    """The addresses that a broker lists, or none if it does not answer."""
    with contextlib.suppress(RuntimeError):
        return {broker["name"] for broker in json.loads(run(address, ["-L", "-J", "-m2"]))["brokers"]}
    return set()


def run(bootstrap: str, options: list[str], lines: bytes = b"") -> bytes:
    command = ["kcat", "-b", bootstrap, "-q", "-m60", *options]
    try:
        done = subprocess.run(command, input=lines, capture_output=True, timeout=SECONDS)
    except subprocess.TimeoutExpired as error:
        raise RuntimeError(f"{error}\n{error.stderr}") from None
    require(done.returncode == 0, f"{' '.join(command)} failed:\n{done.stderr.decode(errors='replace')}")
    return done.stdout
