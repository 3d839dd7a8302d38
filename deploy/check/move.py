"""`make check-move`: follows the upgrade guide from a broker before 0.4, and compares the two clusters."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tools import broker_environment, commands, require, run, scratch, start_broker

OLD = "127.0.0.65"
NEW = "127.0.0.66"
LOGIN = (
    "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=admin123\n"
)


def follow(heading):
    script = f"old={OLD} new={NEW}\n{commands('upgrading.md', heading)}"
    print(run("bash -euc", script), end="")


def lines(numbers):
    """Every tenth has no value, and becomes a tombstone."""
    return "".join(f"key-{number % 16}:{number if number % 10 else ''}\n" for number in numbers)


def read_as_group(host):
    return run(f"kcat -b {host}:9092 -G ledger -X auto.offset.reset=earliest -e -K: payments").splitlines()


def fill():
    run(f"malachi-old topic create payments --fixed --partitions 3 --host {OLD}")
    kafka = f"kcat -b {OLD}:9092 -P -t payments -K: -Z -H from=kafka -z zstd -X enable.idempotence=true"
    run(kafka, stdin=lines(range(600)))
    assert len(read_as_group(OLD)) == 600
    run(kafka, stdin=lines(range(600, 1000)))

    run(f"malachi-old topic create orders --host {OLD}")
    native = f"malachi-old produce orders -K: -Z -H from=native --host {OLD}"
    run(native, stdin=lines(range(500)))
    run(f"malachi-old range split orders 0 --host {OLD}")
    run(native, stdin=lines(range(500, 999)))
    Path("bytes").write_bytes(bytes(range(256)))
    run(f"malachi-old produce orders --format whole --file bytes --key binary --host {OLD}")
    run(f"malachi-old backup create backup --host {OLD}")


def records(host):
    """What the guide promises to carry, as a Kafka client sees it."""
    read = f"kcat -b {host}:9092 -C -e -t"
    payments = sorted(run(rf"{read} payments -f %p,%o,%k,%S,%s,%h,%T\n").splitlines())
    output = subprocess.check_output(f"{read} orders -q -J".split(), encoding="latin-1")
    orders = [json.loads(line) for line in output.split("\n") if line]
    orders.sort(key=lambda record: record["key"])
    assert len(payments) == len(orders) == 1000
    return payments + [
        [record.get(field) for field in ["key", "payload", "headers", "ts"]] for record in orders
    ]


def check_refusals():
    checksums = "find old backup -type f -exec sha256sum {} +"
    before = run(checksums)
    for command, status in [("server", 78), (f"restore backup --host {NEW}", 1)]:
        words = ["malachi", *command.split()]
        env = broker_environment(OLD, "old")
        result = subprocess.run(words, env=env, text=True, capture_output=True, timeout=60)
        assert result.returncode == status and "before 0.4" in result.stderr, result
    assert run(checksums) == before, "the refusal changed a file"


def main():
    if len(sys.argv) != 3:
        sys.exit("error: OLD_BINARY must name a build from before 0.4; see docs/internals/certification.md")
    require("kcat")
    with scratch({"malachi": sys.argv[1], "malachi-old": sys.argv[2]}), ExitStack() as cleanup:
        old = start_broker(cleanup, "malachi-old", OLD, "old")
        start_broker(cleanup, "malachi", NEW, "new")
        fill()
        written = records(OLD)
        Path("old.properties").write_text(LOGIN)
        follow("Copy the fixed topics")
        follow("Copy the other topics")
        assert records(NEW) == written
        assert sorted(read_as_group(NEW)) == sorted(lines(range(600, 1000)).splitlines())
        run(f"malachi produce orders --host {NEW}", stdin="new")
        assert run(f"malachi consume orders --group billing --host {NEW}") == "new\n"

        old.terminate()
        old.wait()
        check_refusals()
        start_broker(cleanup, "malachi-old", OLD, "old")
        assert records(OLD) == written


if __name__ == "__main__":
    main()
