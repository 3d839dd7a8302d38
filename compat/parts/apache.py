"""Apache Kafka's own tests, from its published jars. README.md explains how they come to start Malachi."""

import fcntl
import hashlib
import itertools
import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import brokers
import jvm
from part import Classes, Result, call, require, spawn, wait_for
from parts.apache_files import reasons

FILES = Path(__file__).parent / "apache_files"
# They need different releases: from 4.0 on, the tests of Streams are not published.
CLASSES = {suite: (FILES / suite / "classes.txt").read_text().split() for suite in ("core", "streams")}
LOGGER = "org.apache.logging.log4j:log4j-slf4j-impl:2.24.3"
METHOD_SECONDS = 3600
# The verifier would load the Kerberos server, which some harnesses mention and none of these tests starts.
NO_VERIFIER = ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]
# A small young generation keeps the JVM on memory that it has already touched.
FRUGAL = ["-Xms256m", "-Xmn96m", "-XX:MetaspaceSize=256m", "-XX:-UsePerfData"]
HUGE_PAGES = ["-XX:+IgnoreUnrecognizedVMOptions", "-XX:+UseTransparentHugePages"]
# Every test starts a cluster, which takes many fsyncs. A kill loses nothing that is in memory there.
MEMORY = Path("/dev/shm")
MEMORY_BYTES_MIN = 4 << 30


def install(suite: str, installed: Path, broker: str) -> list[Path]:
    """Returns the class path: the classes that replace Kafka's, the adapter, and Kafka's jars."""
    listed = FILES / suite / "jars.txt"
    jars = jvm.install(installed / suite, listed.read_text().split())
    sources = sorted([*FILES.glob("*.java"), *FILES.glob(f"{suite}/*.java")])
    # Each version has its own directory, so that an edit does not disturb a run that takes hours.
    version = hashlib.sha256(b"".join(file.read_bytes() for file in [listed, *sources])).hexdigest()
    built = installed / f"{suite}-{version[:12]}"
    built.mkdir(exist_ok=True)
    with (built / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (built / "done").exists():
            jvm.compile_all(sources, built / "both", [jars])
            if suite == "core":
                call([*jvm.command([built / "both", jars]), "adapter.Patch", built])
            else:
                os.renames(built / "both/org", built / "malachi/org")
            (built / "done").touch()
    path = [built / broker, built / "both", jars]
    if suite == "core" and broker == "kafka":
        # The tests of log levels need real loggers, and the log4j2.yaml of their own jar.
        path.insert(2, next(jars.glob("kafka_*-test.jar")))
        path.append(jvm.install(installed / "logger", [LOGGER]))
    if suite == "streams":
        # For its log4j.properties.
        path.insert(2, FILES / suite)
    return path


def run(broker: str, methods: dict[str, list[str]], installed: Path, logs: Path) -> Iterator[list[Result]]:
    options = [*NO_VERIFIER, *FRUGAL, *HUGE_PAGES, f"-Dlogs={logs}", f"-DleftOut={regex(reasons.LEFT_OUT)}"]
    if broker == "malachi":
        options.append(f"-Dmalachi={brokers.malachi_binary()}")
    for suite, classes in CLASSES.items():
        if arguments := [f"{name}#{regex(each)}" for name, each in methods.items() if name in classes]:
            java = [*jvm.command(install(suite, installed, broker), "2g"), *options]
            yield from run_jvm(java, arguments, logs / f"{suite}.log")


def regex(patterns: Iterable[str]) -> str:
    return "|".join(re.escape(pattern).replace(r"\*", ".*") for pattern in patterns)


def run_jvm(java: list, arguments: list[str], log: Path) -> Iterator[list[Result]]:
    has_memory = os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > MEMORY_BYTES_MIN
    with (
        tempfile.TemporaryDirectory(dir=MEMORY if has_memory else None) as data,
        spawn([*java, f"-Djava.io.tmpdir={data}", "adapter.Run", *arguments], log, data) as process,
    ):
        for number in itertools.count():
            file = Path(data, f"{number}.tsv")
            wait_for("a test", lambda file=file: file.exists() or process.poll() is not None, METHOD_SECONDS)
            if not file.exists():
                break
            yield [Result(*line.split("\t")) for line in file.read_text().split("\n") if line]
        require(Path(data, "done").exists(), f"the JVM exited early: see {log}")


PART = Classes(
    title="Apache Kafka's own tests",
    about="These are the integration tests of Kafka 4.0.2 and of Streams 3.9.2. Each broker that a test "
    "starts is a process of Malachi, and each that it stops gets SIGKILL. "
    "The nodes get Kafka's defaults, and four configs are raised to "
    "[Malachi's minima](../../compat/parts/apache_files/Settings.java). A test with variants for separate "
    "and for combined controllers runs once. The tests of follower reads stop one of two brokers, so they "
    "get a third node in place of Kafka's controller, in a rack of its own. Unlike a controller, it is also "
    "a broker, and stores the second copy while the follower is down. Four of them fail without it.",
    suites=CLASSES,
    run=run,
    quick=reasons.QUICK,
    left_out=reasons.LEFT_OUT,
    classes_left_out=reasons.CLASSES_LEFT_OUT,
    about_kraft=reasons.ABOUT_KRAFT,
    about_sessions_and_followers=reasons.ABOUT_SESSIONS_AND_FOLLOWERS,
    exceptions=reasons.EXCEPTIONS,
)
