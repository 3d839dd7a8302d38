"""What Confluent's serializers write, Malachi decodes to the values that their deserializers return."""

import contextlib
import functools
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import brokers
from part import Scenarios, Service, attempt, call, require

VERSION = "2.17.0"
PACKAGES = [
    f"confluent-kafka[avro,protobuf,json]=={VERSION}",
    "fastavro==1.16.0",
    "googleapis-common-protos==1.76.1",
]
FILES = Path(__file__).parent / "schemas_files"


def install(directory: Path) -> None:
    if not (directory / "venv/bin/pip").exists():
        call([sys.executable, "-m", "venv", "venv"], directory)
    call([directory / "venv/bin/pip", "install", *PACKAGES])
    (directory / "go.mod").write_text("module compat\n\ngo 1.27\n")
    shutil.copy(FILES / "registry.go", directory)
    call(["go", "get", "github.com/twmb/franz-go/pkg/sr/srfake@v1.9.0"], directory)
    call(["go", "build", "-o", "registry", "registry.go"], directory)


@contextlib.contextmanager
def start(installed: Path, logs: Path) -> Iterator[dict[str, str]]:
    """Runs the registry and one node, and yields the variables for the scripts in `FILES`."""
    kafka, native, dashboard, console = brokers.free_ports(4)
    binary = brokers.malachi_binary()
    (logs / "registry.log").unlink(missing_ok=True)
    with (
        Service([installed / "registry"], logs / "registry.log") as registry,
        tempfile.TemporaryDirectory() as data,
    ):
        url = registry.wait_for_output(r"(http://\S+)\n")[1]
        settings = {
            "SCHEMA_REGISTRY_URL": url,
            "CONSOLE_ENABLED": "true",
            "CONSOLE_PORT": console,
            "KAFKA_AUTO_CREATE": "true",
            "KAFKA_PARTITIONS": 1,
        }
        env = brokers.malachi_env(kafka, native, dashboard, settings)
        with brokers.serve(
            [Service([binary, "server"], logs / "broker.log", data, env)], f"127.0.0.1:{kafka}"
        ):
            yield {
                "BINARY": binary,
                "BOOTSTRAP": f"127.0.0.1:{kafka}",
                "API": f"http://127.0.0.1:{console}/api/v1",
                "MALACHI_PORT": str(native),
                "MALACHI_PROFILE": "none",
                "MALACHI_SCHEMA_REGISTRY_URL": url,
            }


def compare(name: str, installed: Path, logs: Path) -> None:
    with start(installed, logs) as env:
        command = [installed / "venv/bin/python", "-B", FILES / "compare.py", name]
        is_equal, output = attempt(command, logs / "compare.log", 600, env=env)
    require(is_equal, output[-4000:])


PART = Scenarios(
    f"Confluent's serializers {VERSION}",
    "Random records are decoded by the CLI, the HTTP API and Confluent's deserializers, which must agree.",
    install,
    {name: functools.partial(compare, name) for name in ("avro", "protobuf", "json")},
    is_slow=False,
)
