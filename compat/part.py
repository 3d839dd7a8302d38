"""What a module in `parts/` provides, and what it may use."""

import contextlib
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
WORK = ROOT / "target/compat"
# Ends the tests that other threads wait for.
INTERRUPTED = threading.Event()

# An administrator that both brokers know, with PLAIN and both SCRAM mechanisms.
USER, PASSWORD = "alice", "alice-secret"

# Reasons for exceptions that several parts have.
TRANSACTIONS = "Needs transactions, and has not been run since Malachi gained them."
COMPACTION = "Not yet run since compaction was added."
SHARE_GROUPS = "Needs share groups (KIP-932), which Malachi does not offer."


@dataclass(frozen=True)
class Run:
    """One run of a part. It does not say which broker is tested, so both get the same tests."""

    address: str
    """The broker, as `host:port`. It needs no login."""
    installed: Path
    """The directory that `Part.install` filled."""
    logs: Path
    """An empty directory for the tests' output."""
    wants: Callable[[str], bool]
    """Whether a test is selected. The results of other tests are ignored."""
    start: Callable[..., contextlib.AbstractContextManager[dict[str, str]]]
    """Starts another broker of the same kind. It takes the arguments of `brokers.kafka`."""
    env: dict[str, str]
    """Variables for the tests. `BOOTSTRAP` repeats the address, and `SASL_BOOTSTRAP` is where `SASL_USER`
    logs in with `SASL_PASSWORD`. For `Part.malachi_only`, `BINARY` is a CLI that reaches the broker."""


@dataclass(frozen=True)
class Part:
    """A suite of tests. Patterns of test names use `*` as their only wildcard."""

    title: str
    """The software and its version, for the compatibility page."""
    about: str
    """One sentence for that page: who wrote the tests, and which are left out."""
    install: Callable[[Path], None]
    """Installs into a directory that is kept between runs. Called before every run."""
    run: Callable[[Run], Iterable[tuple[str, bool]]]
    """Yields each test's name and whether it passed. A skipped test did not pass."""
    exceptions: dict[str, str] = field(default_factory=dict)
    """Patterns of the tests that pass only on Kafka, each with its reason."""
    slow: tuple[str, ...] = ()
    """Patterns of the tests that run only with `ALL=1`."""
    malachi_only: tuple[str, ...] = ()
    """Names of the tests that use Malachi's own features. They are required, but are in neither list."""

    def exception(self, test: str) -> str | None:
        """The reason why Malachi need not pass `test`, if there is one."""
        return next((why for pattern, why in self.exceptions.items() if matches(test, [pattern])), None)


def matches(test: str, patterns: Iterable[str]) -> bool:
    # pytest puts brackets in test names.
    return any(fnmatchcase(test, pattern.replace("[", "[[]").replace("?", "[?]")) for pattern in patterns)


@contextlib.contextmanager
def spawn(command: list, log: Path, cwd=None, env=None) -> Iterator[subprocess.Popen]:
    """Runs `command` until the block ends, then kills it and its children. `env` adds variables."""
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            cwd=cwd,
            env=os.environ | (env or {}),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def attempt(command: list, log: Path, seconds: float, cwd=None, env=None) -> tuple[bool, str]:
    """Runs a test. Returns whether it exited with 0 within `seconds`, and its output."""
    deadline = time.monotonic() + seconds
    with spawn(command, log, cwd, env) as process:
        while process.poll() is None and time.monotonic() < deadline:
            if INTERRUPTED.wait(0.1):
                raise KeyboardInterrupt
    return process.returncode == 0, log.read_text(errors="replace")


def call(command: list, cwd=None, env=None) -> str:
    """Runs a step that must succeed, such as an installation, and returns its standard output."""
    done = subprocess.run(command, cwd=cwd, env=os.environ | (env or {}), capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout
