"""Apache Kafka's own tests, from its published jars. README.md explains how they come to start Malachi."""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import brokers
import jvm
from part import Classes, Result, call, require, spawn, wait_for
from parts.apache_files import reasons
from passed import read_results

FILES = Path(__file__).parent / "apache_files"
# They need different releases: from 4.0 on, the tests of Streams are not published.
CLASSES = {suite: (FILES / suite / "classes.txt").read_text().split() for suite in ("core", "streams")}
CLASS_SECONDS = 3600
# The verifier would load the Kerberos server, which some harnesses mention and none of these tests starts.
NO_VERIFIER = ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]
# Every test starts a cluster, which takes many fsyncs. A kill loses nothing that is in memory there.
MEMORY = Path("/dev/shm")
MEMORY_BYTES_MIN = 4 << 30


def install(suite: str, installed: Path) -> None:
    """Fills three directories: with Kafka's jars, the adapter, and the classes that replace Kafka's."""
    listed = FILES / suite / "jars.txt"
    jars = jvm.install(installed / suite, listed.read_text().split())
    sources = sorted([*FILES.glob("*.java"), *FILES.glob(f"{suite}/*.java")])
    adapter = installed / f"{suite}-adapter"
    replaced = installed / f"{suite}-replaced"
    stamp = adapter / hashlib.sha256(b"".join(file.read_bytes() for file in [listed, *sources])).hexdigest()
    if stamp.exists():
        return
    for directory in (adapter, replaced):
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
    jvm.compile_all(sources, adapter, [jars])
    if suite == "core":
        call([*jvm.command([adapter, jars]), "adapter.Patch", replaced])
    else:
        (adapter / "org").rename(replaced / "org")
    stamp.touch()


def run(broker: str, methods: dict[str, str], installed: Path, logs: Path) -> Iterator[tuple[str, list]]:
    for suite, classes in CLASSES.items():
        if selected := {name: pattern for name, pattern in methods.items() if name in classes}:
            install(suite, installed)
            path = [installed / f"{suite}-adapter", installed / suite]
            options = [*NO_VERIFIER, f"-Dlogs={logs}"]
            if broker == "malachi":
                path.insert(0, installed / f"{suite}-replaced")
                options.append(f"-Dmalachi={brokers.malachi_binary()}")
            yield from run_jvm([*jvm.command(path, "2g"), *options], selected, logs / f"{suite}.log")


def run_jvm(java: list, methods: dict[str, str], log: Path) -> Iterator[tuple[str, list[Result]]]:
    has_memory = os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > MEMORY_BYTES_MIN
    arguments = [f"{name}#{pattern}" for name, pattern in methods.items()]
    with (
        tempfile.TemporaryDirectory(dir=MEMORY if has_memory else None) as data,
        spawn([*java, f"-Djava.io.tmpdir={data}", "adapter.Run", *arguments], log, data) as process,
    ):
        for name in methods:
            file = log.with_name(f"{name}.tsv")
            wait_for(name, lambda file=file: file.exists() or process.poll() is not None, CLASS_SECONDS)
            require(file.exists(), f"the JVM exited during {name}: see {log}")
            yield name, read_results(file)


PART = Classes(
    title="Apache Kafka's own tests",
    about="These are the integration tests of Kafka 4.0.2 and of Streams 3.9.2. Each broker that a test "
    "starts is a process of Malachi, and each that it stops gets SIGKILL. Classes are left out if they are "
    "about Kafka's internals, its plugins or a feature that Malachi does not offer, or if they need TLS or "
    "Kerberos. The nodes get Kafka's defaults, and four configs are raised to "
    "[Malachi's minima](../../compat/parts/apache_files/Settings.java).",
    classes=[name for classes in CLASSES.values() for name in classes],
    run=run,
    quick=reasons.QUICK,
    left_out=reasons.LEFT_OUT,
    exceptions=reasons.EXCEPTIONS,
)
