"""`make check-arm64`: produces to an arm64 broker under qemu-user, kills it, and reads the records back.

This finds faults in the build and in the arm64 paths of checksums and codecs. An emulator on amd64 does not
show arm64's weaker memory ordering.
"""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tools import ROOT, by_key, require, run, scratch, start_broker

TARGET = "aarch64-unknown-linux-gnu"
LINKER = "aarch64-linux-gnu-gcc"
HOST = "127.0.0.64"
EMULATED = "qemu-aarch64 -L /usr/aarch64-linux-gnu bin/arm64"
KCAT = f"kcat -b {HOST}:9092 -t orders -K: -m 30"


def build():
    require(LINKER)
    command = [os.environ.get("CARGO", "cargo"), "build", "--release", "--locked", "-p", "malachi-cli"]
    env = os.environ | {"CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": LINKER}
    subprocess.run([*command, "--target", TARGET], cwd=ROOT, env=env, check=True)
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / TARGET / "release/malachi"


def produce():
    """Writes with every codec of both protocols, and returns the acknowledged records."""
    run(f"{EMULATED} topic create orders --partitions 3 --host {HOST}")
    producers = [
        f"{EMULATED} produce orders -K: -z {codec} --host {HOST}" for codec in ["none", "lz4", "zstd"]
    ]
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        producers.append(f"{KCAT} -P -z {codec} -X enable.idempotence=true")
    sent = []
    for index, producer in enumerate(producers):
        lines = [f"{index}-{number % 16}:{number:0200}" for number in range(1000)]
        run(producer, stdin="\n".join(lines))
        sent += lines
    return sent


def main():
    require("qemu-aarch64", "kcat", sys.argv[1])
    binary = Path(sys.argv[2]) if len(sys.argv) > 2 else build()
    with scratch({"malachi": sys.argv[1], "arm64": binary}):
        # Leaving each block kills its broker.
        with ExitStack() as cleanup:
            start_broker(cleanup, EMULATED, HOST, "node")
            sent = produce()
        # This machine's build must accept the checksums that the arm64 build wrote.
        for malachi in [EMULATED, "malachi"]:
            with ExitStack() as cleanup:
                start_broker(cleanup, malachi, HOST, "node")
                native = f"{malachi} consume orders -K: --fail-on-loss --host {HOST}"
                for reader in [native, f"{KCAT} -C -e -X check.crcs=true"]:
                    assert by_key(run(reader).splitlines()) == by_key(sent), reader
            print(f"after a kill, `{malachi}` serves all {len(sent)} records")


if __name__ == "__main__":
    main()
