"""Helpers for running commands and waiting."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def require(*tools):
    if missing := [str(tool) for tool in tools if not shutil.which(tool)]:
        sys.exit(f"error: not found: {', '.join(missing)}; see docs/internals/certification.md")


def spawn(cleanup, command, **options):
    """Starts a process, with a log in the working directory. The ExitStack `cleanup` kills it."""
    words = command.split()
    with open(f"{words[0]}.log", "a") as log:
        process = subprocess.Popen(words, stdout=log, stderr=log, **options)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process


def run(command, *arguments, stdin=""):
    """Runs the words of `command` and then `arguments`. Returns the output, or raises RuntimeError."""
    words = [*command.split(), *map(str, arguments)]
    result = subprocess.run(words, input=stdin, text=True, capture_output=True, timeout=600)
    if result.returncode:
        raise RuntimeError(f"{' '.join(words)}: status {result.returncode}\n{result.stdout}{result.stderr}")
    return result.stdout


def wait(condition):
    """Calls `condition` until it returns a true value without a failed command, for up to three minutes."""
    deadline, failure = time.monotonic() + 180, None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except RuntimeError as error:
            failure = error
        time.sleep(1)
    raise TimeoutError(failure)


def get(what):
    return json.loads(run(f"kubectl -n malachi get -o json {what}"))


def create(kind, name, api="v1", labels=None, **fields):
    resource = {"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": labels}, **fields}
    run("kubectl create -f -", stdin=json.dumps(resource))


def by_key(lines):
    """Sorts lines of the form KEY:VALUE, and keeps the order within each key."""
    return sorted(lines, key=lambda line: line.split(":")[0])


def commands(guide, heading):
    """The shell blocks between a heading of a guide and the next one."""
    print(f"{guide}: {heading}", flush=True)
    text = (ROOT / "docs/operators" / guide).read_text()
    blocks = re.findall(r"```sh\n(.*?)```", text.split(f"## {heading}\n")[1].split("\n##")[0], re.S)
    assert blocks, "the section has no commands"
    return "".join(blocks)


@contextmanager
def scratch(binaries):
    """Enters a new home directory, with an empty environment. `binaries` maps commands to their files."""
    binaries = {name: Path(path).resolve() for name, path in binaries.items()}
    require(*binaries.values())
    work = Path(tempfile.mkdtemp(prefix="malachi-"))
    print(f"after a failure, the logs stay in {work}")
    os.chdir(work)
    os.mkdir("bin")
    for name, binary in binaries.items():
        shutil.copy(binary, f"bin/{name}")
    path = f"{work}/bin:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(work))
    yield work
    shutil.rmtree(work)
    print("passed")


def broker_environment(host, directory):
    """A development broker with the default ports, on a loopback address of its own."""
    return os.environ | {
        "MALACHI_CONFIG_ENV": "dev",
        "MALACHI_BIND_ADDRESS": host,
        "MALACHI_KAFKA_PORT": "9092",
        "MALACHI_LOG_DATA_DIR": f"{directory}/log",
        "MALACHI_RAFT_DATA_DIR": f"{directory}/raft",
    }


def start_broker(cleanup, malachi, host, directory):
    process = spawn(cleanup, f"{malachi} server", env=broker_environment(host, directory))
    wait(lambda: process.poll() is not None or run(f"env MALACHI_BIND_ADDRESS={host} malachi health"))
    assert process.poll() is None, f"`{malachi} server` exited"
    return process
