"""Helpers for running commands and waiting."""

import json
import subprocess
import time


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
