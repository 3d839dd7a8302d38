"""Starts one node of Kafka or of Malachi, with equivalent settings and no data."""

import contextlib
import os
import re
import socket
import struct
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import jvm
from part import PASSWORD, ROOT, USER, WORK, call, spawn

# The benchmark's list of jars, so that one file names Kafka's version.
POM = ROOT / "bench/compare/java/pom.xml"
KAFKA_VERSION = re.search(r"<kafka.version>(.+)<", POM.read_text())[1]
# The suites expect topics to be created on demand, with this many partitions.
PARTITIONS = 4
# kafka-python's tests ask for less than the default of 6 s.
SESSION_MS_MIN = 3000
START_SECONDS = 300


def java(heap: str = "256m") -> list:
    """The command for a JVM with Kafka's broker, tools and client. Installs them if necessary."""
    return jvm.command([kafka_jars()], heap)


def kafka_jars() -> Path:
    return jvm.install_pom(WORK / "jars", POM.read_text())


def malachi_binary() -> str:
    """The binary that `BINARY` names, or else a new debug build."""
    binary = os.environ.get("BINARY")
    if not binary:
        # With the examples, cargo resolves the same features as `make test`, and reuses its build.
        cargo = os.environ.get("CARGO", "cargo")
        call([cargo, "build", "--locked", "--workspace", "--bins", "--examples"], ROOT)
        binary = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/malachi"
    return str(Path(binary).resolve())


@contextlib.contextmanager
def kafka(log: Path, auto_create: bool = True, super_user: bool = True) -> Iterator[dict[str, str]]:
    """Runs Kafka, and yields the variables of `Run.env`.

    Without `super_user`, clients may do anything until they restrict themselves with ACLs.
    """
    port, sasl, controller = free_ports(3)
    logins, security = "listener.name.sasl_plaintext", "org.apache.kafka.common.security"
    settings = f"""
        node.id=1
        controller.quorum.voters=1@127.0.0.1:{controller}
        listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller},\\
            SASL_PLAINTEXT://127.0.0.1:{sasl}
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
        sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
        {logins}.plain.sasl.jaas.config={security}.plain.PlainLoginModule required user_{USER}="{PASSWORD}";
        {logins}.scram-sha-256.sasl.jaas.config={security}.scram.ScramLoginModule required;
        {logins}.scram-sha-512.sasl.jaas.config={security}.scram.ScramLoginModule required;
        advertised.listeners=PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:{sasl}
        log.message.timestamp.after.max.ms={2**63 - 1}
        offsets.topic.replication.factor=1
        transaction.state.log.replication.factor=1
        transaction.state.log.min.isr=1
        share.coordinator.state.topic.replication.factor=1
        share.coordinator.state.topic.min.isr=1
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:{USER}{";User:ANONYMOUS" if super_user else ""}
        allow.everyone.if.no.acl.found={not super_user}
        auto.create.topics.enable={auto_create}
    """
    with tempfile.TemporaryDirectory() as data:
        scram = [f"--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)]
        with serve(format_kafka(data, settings, "2g", *scram), port, log, data, {}) as address:
            yield variables(address, f"127.0.0.1:{sasl}")


def format_kafka(data: str, settings: str, heap: str, *options: str) -> list:
    """Prepares a node's directory, and returns the command to run there."""
    common = f"""
        process.roles=broker,controller
        controller.listener.names=CONTROLLER
        group.min.session.timeout.ms={SESSION_MS_MIN}
        log.dirs=data
        num.partitions={PARTITIONS}
        offsets.topic.num.partitions={PARTITIONS}
        transaction.state.log.num.partitions={PARTITIONS}
    """
    Path(data, "settings").write_text(common + settings)
    cluster = "bWFsYWNoaS1jb21wYXJlIQ"
    call([*java(), "kafka.tools.StorageTool", "format", "-t", cluster, "-c", "settings", *options], data)
    return [*java(heap), "kafka.Kafka", "settings"]


@contextlib.contextmanager
def malachi(log: Path, auto_create: bool = True, super_user: bool = True) -> Iterator[dict[str, str]]:
    """Runs Malachi, and yields the variables of `Run.env`.

    `super_user` has no effect: the only users who may change ACLs are exempt from them.
    """
    port, native, http = free_ports(3)
    env = malachi_env(port, native, http, {"KAFKA_AUTO_CREATE": str(auto_create).lower()})
    binary = malachi_binary()
    cli = {"BINARY": binary, "MALACHI_PORT": str(native), "MALACHI_PROFILE": "none"}
    with (
        tempfile.TemporaryDirectory() as data,
        serve([binary, "server"], port, log, data, env) as address,
    ):
        call([binary, "user", "create", USER, PASSWORD, "--perms", "admin,produce,consume"], env=cli)
        yield variables(address, address) | cli


def malachi_env(port: int, native: int, http: int, more: dict) -> dict[str, str]:
    settings = {
        "CONFIG_ENV": "dev",
        "CONSOLE_ENABLED": "false",
        "TCP_PORT": native,
        "DASHBOARD_PORT": http,
        "KAFKA_PORT": port,
        "KAFKA_PARTITIONS": PARTITIONS,
        "KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS": SESSION_MS_MIN,
        "KAFKA_SCRAM": "true",
    }
    return {f"MALACHI_{name}": str(value) for name, value in (settings | more).items()}


@contextlib.contextmanager
def running(_log: Path) -> Iterator[dict[str, str]]:
    """Yields the variables of the broker that `BOOTSTRAP` names."""
    address = os.environ["BOOTSTRAP"]
    yield variables(address, os.environ.get("SASL_BOOTSTRAP", address))


def variables(address: str, sasl: str) -> dict[str, str]:
    return {"BOOTSTRAP": address, "SASL_BOOTSTRAP": sasl, "SASL_USER": USER, "SASL_PASSWORD": PASSWORD}


@contextlib.contextmanager
def serve(command: list, port: int, log: Path, data: str, env: dict) -> Iterator[str]:
    address = f"127.0.0.1:{port}"
    deadline = time.monotonic() + START_SECONDS
    with spawn(command, log, data, env) as process:
        while True:
            with contextlib.suppress(OSError, struct.error):
                api_versions(address)
                break
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the broker did not start: see {log}")
            time.sleep(0.2)
        yield address
        if process.poll() is not None:
            raise RuntimeError(f"the broker exited during the tests: see {log}")


def api_versions(address: str) -> list[tuple[int, int, int]]:
    """Asks a broker for its API keys, each with its lowest and highest version."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=30) as stream, stream.makefile("rb") as reply:
        # Length, ApiVersions, version 0, correlation id, empty client id.
        stream.sendall(struct.pack(">ihhih", 10, 18, 0, 0, 0))
        _length, _correlation, _error, count = struct.unpack(">iihi", reply.read(14))
        return sorted(struct.iter_unpack(">hhh", reply.read(6 * count)))


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [bound.getsockname()[1] for bound in sockets]
