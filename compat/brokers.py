"""Starts Kafka or Malachi, with equivalent settings and no data."""

import contextlib
import os
import re
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import jvm
from part import PASSWORD, ROOT, USER, WORK, Service, call, require, wait_for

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


def java_with_streams() -> list:
    """The command for a JVM with Kafka Streams and its client. Installs them if necessary."""
    streams = f"org.apache.kafka:kafka-streams:{KAFKA_VERSION}"
    return jvm.command([jvm.install(WORK / "streams-jars", [streams, jvm.LOGGER])])


def kafka_jars() -> Path:
    return jvm.install_pom(WORK / "jars", POM.read_text())


def malachi_binary() -> str:
    """The binary that `BINARY` names, or else a new debug build."""
    binary = os.environ.get("BINARY")
    if not binary:
        # With the examples, cargo resolves the same features as `make test`, and reuses its build.
        cargo = os.environ.get("CARGO", "cargo")
        call([cargo, "build", "--locked", "--bins", "--examples"], ROOT)
        binary = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/malachi"
    return str(Path(binary).resolve())


def example_binary() -> str:
    """The binary that `BINARY` names, or else that of `make run`."""
    if os.environ.get("BINARY"):
        return malachi_binary()
    print("Building Malachi ...")
    require(subprocess.run(["cargo", "xtask", "build"], cwd=ROOT).returncode == 0, "the build failed")
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release/malachi")


@contextlib.contextmanager
def kafka(
    log: Path, auto_create: bool = True, super_user: bool = True, nodes: int = 1
) -> Iterator[dict[str, str]]:
    """Runs Kafka with the broker ids 1 to `nodes`, and yields the variables of `Run.env`.

    Without `super_user`, clients may do anything until they restrict themselves with ACLs.
    """
    ports = ports_by_node(nodes, 3)
    scram = [f"--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)]
    with contextlib.ExitStack() as stack:
        services = []
        for node in range(nodes):
            data = stack.enter_context(tempfile.TemporaryDirectory())
            command = format_kafka(data, kafka_settings(node, ports, auto_create, super_user), "2g", *scram)
            services.append(Service(command, log.with_suffix(f".{node + 1}.log"), data))
        with serve(services, addresses(ports, 0)):
            yield variables(addresses(ports, 0), addresses(ports, 1))


def kafka_settings(node: int, ports: list[list[int]], auto_create: bool, super_user: bool) -> str:
    port, sasl, controller = ports[node]
    logins = "listener.name.sasl_plaintext"
    security = "org.apache.kafka.common.security"
    voters = [f"{number}@127.0.0.1:{own[2]}" for number, own in enumerate(ports, 1)]
    return f"""
        node.id={node + 1}
        controller.quorum.voters={",".join(voters)}
        default.replication.factor={len(ports)}
        auto.leader.rebalance.enable=false
        listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller},\\
            SASL_PLAINTEXT://127.0.0.1:{sasl}
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
        sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
        {logins}.plain.sasl.jaas.config={security}.plain.PlainLoginModule required user_{USER}="{PASSWORD}";
        {logins}.scram-sha-256.sasl.jaas.config={security}.scram.ScramLoginModule required;
        {logins}.scram-sha-512.sasl.jaas.config={security}.scram.ScramLoginModule required;
        advertised.listeners=PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:{sasl}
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


def format_kafka(data: str, settings: str, heap: str, *options: str) -> list:
    """Prepares a node's directory, and returns the command to run there."""
    common = f"""
        process.roles=broker,controller
        controller.listener.names=CONTROLLER
        group.min.session.timeout.ms={SESSION_MS_MIN}
        group.share.min.record.lock.duration.ms=1000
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
def malachi(
    log: Path, auto_create: bool = True, super_user: bool = True, nodes: int = 1
) -> Iterator[dict[str, str]]:
    """Runs Malachi as `kafka` runs Kafka."""
    ports = ports_by_node(nodes, 4)
    binary = malachi_binary()
    settings = {"KAFKA_AUTO_CREATE": str(auto_create).lower()}
    if not super_user:
        settings["KAFKA_ANONYMOUS_USER"] = "ANONYMOUS"
    cli = {"BINARY": binary, "MALACHI_PORT": str(ports[0][2]), "MALACHI_PROFILE": "none"}
    with contextlib.ExitStack() as stack:
        services = []
        for node in range(nodes):
            data = stack.enter_context(tempfile.TemporaryDirectory())
            env = node_env(node, ports, settings)
            services.append(Service([binary, "server"], log.with_suffix(f".{node + 1}.log"), data, env))
        with serve(services, addresses(ports, 0)):
            call([binary, "user", "create", USER, PASSWORD, "--perms", "admin,produce,consume"], env=cli)
            if not super_user:
                # Unlike the permission `admin`, these yield to a rule that denies.
                call([binary, "user", "create", "ANONYMOUS", PASSWORD, "--perms", "produce,consume"], env=cli)
                call([binary, "user", "role", "ANONYMOUS", "admin"], env=cli)
            yield variables(addresses(ports, 0), addresses(ports, 0)) | cli


def node_env(node: int, ports: list[list[int]], settings: dict) -> dict[str, str]:
    port, peer, native, http = ports[node]
    member = {
        "NODE_NAME": f"n{node}",
        "KAFKA_BROKER_ID": node + 1,
        "SEED_NODES": ",".join(f"n{number}@127.0.0.1:{own[1]}" for number, own in enumerate(ports)),
        "CLUSTER_SECRET": "secret of the compatibility tests",
        "PEER_PORT": peer,
        "PEER_ADDRESS": f"127.0.0.1:{peer}",
        "CONNECTION_THREADS": 2,
    }
    return malachi_env(port, native, http, member | settings if len(ports) > 1 else settings)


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
def serve(services: list[Service], bootstrap: str) -> Iterator[None]:
    """Runs the nodes of a cluster. The block begins once each of them lists all."""

    def check() -> None:
        for service in services:
            service.check()

    def is_ready() -> bool:
        check()
        return all(broker_count(address) == len(services) for address in bootstrap.split(","))

    with contextlib.ExitStack() as stack:
        for service in services:
            stack.enter_context(service)
        wait_for(f"the brokers to start: see {services[0].log}", is_ready, START_SECONDS)
        yield
        check()


def broker_count(address: str) -> int:
    """How many brokers a node lists, or 0 if it does not answer."""
    host, port = address.rsplit(":", 1)
    with (
        contextlib.suppress(OSError, struct.error),
        socket.create_connection((host, int(port)), timeout=30) as stream,
        stream.makefile("rb") as reply,
    ):
        # Length, Metadata, version 1, correlation id, empty client id, no topics.
        stream.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, 0))
        _length, _correlation, count = struct.unpack(">iii", reply.read(12))
        return count
    return 0


def addresses(ports: list[list[int]], index: int) -> str:
    return ",".join(f"127.0.0.1:{own[index]}" for own in ports)


def ports_by_node(nodes: int, each: int) -> list[list[int]]:
    free = free_ports(nodes * each)
    return [free[node::nodes] for node in range(nodes)]


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [bound.getsockname()[1] for bound in sockets]
