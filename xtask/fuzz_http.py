"""Runs Schemathesis against a temporary broker: fuzz_http.py MALACHI [SCHEMATHESIS OPTIONS].

Random names almost always get a 404, so two passes use names that exist. The operations that would remove
them wait for the second.
"""

import json
import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

# The rules for names and the state of the cluster are not in the schema, so valid data may be refused.
# Reads ignore unknown query parameters. The live tail never ends, and logging out would end the run.
CONFIG = """
headers = {{ Authorization = "Bearer {admin}" }}
parameters = {{ {parameters} }}
checks.positive_data_acceptance.enabled = false
generation.allow-extra-parameters = false

[[operations]]
include-path-regex = "/(tail|logout)$"
enabled = false

# A viewer gets only the dry run. Thousands of vnodes would take minutes to create.
[[operations]]
include-path = "/api/v1/cluster/reshard"
headers = {{ Authorization = "Bearer {viewer}" }}
"""
DESTRUCTIVE = "^DELETE |/seal$"


def call(url, body=None, token=""):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as reply:
        return json.load(reply)


def log_in(api, username, password):
    """Retries for a minute, while the broker starts."""
    for _ in range(600):
        try:
            return call(f"{api}/login", {"username": username, "password": password})["token"]
        except OSError:
            time.sleep(0.1)
    sys.exit("the broker did not start")


def fuzz(api, name, options):
    admin = log_in(api, name, name)
    for username in ["ann", f"{name}-viewer"]:
        call(f"{api}/users", {"username": username, "password": name, "role": "viewer"}, admin)
    viewer = log_in(api, f"{name}-viewer", name)
    call(f"{api}/topics", {"topic": "seeded"}, admin)
    call(f"{api}/topics/seeded/records", {"records": [{"key": "k", "value": "v"}]}, admin)
    call(f"{api}/topics/seeded/groups/readers", {"to": "start"}, admin)
    existing = {"topic": "seeded", "group": "readers", "username": "ann", "name": "short", "node": "n1"}
    passes = [
        (existing, ["--exclude-name-regex", DESTRUCTIVE]),
        (existing, ["--include-name-regex", DESTRUCTIVE]),
        # Schemathesis reuses names from responses, and would delete its own user.
        ({"username": "nobody"}, []),
    ]
    status = 0
    for names, selection in passes:
        parameters = ", ".join(f'"path.{key}" = "{value}"' for key, value in names.items())
        Path("schemathesis.toml").write_text(CONFIG.format(admin=admin, viewer=viewer, parameters=parameters))
        command = [Path(sys.executable).with_name("schemathesis"), "run", f"{api}/openapi.json"]
        status |= subprocess.call([*command, "--phases=examples,coverage,fuzzing", *selection, *options])
        # A run that lost its session has tested nothing but 401s.
        call(f"{api}/users", token=admin)
    return status


def main(malachi, *options):
    name = secrets.token_hex(8)
    settings = {"CONFIG_ENV": "test", "NODE_NAME": "n1", "BIND_ADDRESS": "127.0.0.1"}
    settings |= {"DEFAULT_USERS": f"{name}:{name}:admin", "RATE_LIMIT_ENABLED": "false"}
    listeners = {port: socket.create_server(("127.0.0.1", 0)) for port in ["TCP", "DASHBOARD", "CONSOLE"]}
    for port, listener in listeners.items():
        with listener:
            settings[f"{port}_PORT"] = str(listener.getsockname()[1])
    env = {f"MALACHI_{key}": value for key, value in settings.items()} | {"RUST_LOG": "error"}
    malachi = os.path.abspath(malachi)
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        with subprocess.Popen([malachi, "server"], env=env) as broker:
            try:
                return fuzz(f"http://127.0.0.1:{settings['CONSOLE_PORT']}/api/v1", name, options)
            finally:
                broker.kill()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
