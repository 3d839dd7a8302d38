"""Kafka Connect with Debezium, configured by the files of the example. Both the example and a test run it."""

import contextlib
import http.client
import json
from pathlib import Path

import jvm
from brokers import free_ports, malachi_binary
from part import PASSWORD, ROOT, WORK, Service, call, require, wait_for

VERSION, DEBEZIUM_VERSION = "4.3.1", "3.7.1"
JARS, PLUGINS = WORK / "connect-jars", WORK / "connect-plugins"
EXAMPLE = ROOT / "examples/debezium"
PRODUCTS, ORDERS = "shop.public.products", "shop.public.orders"


def install() -> None:
    modules = [f"org.apache.kafka:connect-{name}:{VERSION}" for name in ("runtime", "mirror")]
    jvm.install(JARS, [*modules, jvm.LOGGER])


def install_debezium() -> None:
    install()
    jvm.install(PLUGINS / "debezium", [f"io.debezium:debezium-connector-postgres:{DEBEZIUM_VERSION}.Final"])


def command(main: str, file: Path, settings: dict, log: Path) -> list:
    """The command for a main class of Connect. Its properties, `file` plus `settings`, go beside the log."""
    properties = log.with_suffix(".properties")
    properties.write_text(file.read_text() + "".join(f"{name}={value}\n" for name, value in settings.items()))
    java = [*jvm.command([JARS], "512m", "info"), "-Dorg.slf4j.simpleLogger.showDateTime=true"]
    return [*java, f"org.apache.kafka.connect.{main}", properties]


def login(cli: dict[str, str], grants: dict[str, str], prefixes: list[str]) -> dict[str, str]:
    """Creates a user with these operations on each pattern. Returns its settings, under every prefix."""
    malachi, module = malachi_binary(), "org.apache.kafka.common.security.scram.ScramLoginModule"
    call([malachi, "user", "create", "worker", PASSWORD], env=cli)
    for pattern, operations in grants.items():
        for operation in operations.split():
            call([malachi, "acl", "grant", "worker", operation, pattern], env=cli)
    settings = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.jaas.config": f'{module} required username="worker" password="{PASSWORD}";',
    }
    return {prefix + name: value for prefix in prefixes for name, value in settings.items()}


class Worker(Service):
    """A worker in distributed mode. Its one connector is named `shop`."""

    def __init__(self, log: Path, bootstrap: str, settings: dict | None = None):
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        own = {"bootstrap.servers": bootstrap, "listeners": f"http://{self.address}", "plugin.path": PLUGINS}
        file = EXAMPLE / "worker.properties"
        super().__init__(command("cli.ConnectDistributed", file, own | (settings or {}), log), log)

    def request(self, method: str, path: str, body: dict | None = None) -> dict:
        """Returns nothing while the worker starts or rebalances."""
        self.check()
        connection = http.client.HTTPConnection(self.address, timeout=120)
        with contextlib.closing(connection), contextlib.suppress(ConnectionError):
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
            require(response.status != 400, f"Connect refused {path}: {text}")
            if response.status < 300:
                return json.loads(text)
        return {}

    def wait_until_ready(self) -> None:
        wait_for("Connect to start", lambda: self.request("GET", "/health"), interval=2)

    def add_connector(self, settings: dict) -> None:
        config = json.loads((EXAMPLE / "connector.json").read_text()) | settings
        self.wait_until_ready()
        wait_for("the connector", lambda: self.request("PUT", "/connectors/shop/config", config))

    def task_owner(self) -> str | None:
        """The address of the worker that runs the task. Fails if the connector or its task has failed."""
        status = self.request("GET", "/connectors/shop/status")
        tasks = status.get("tasks", [])
        for it in [status.get("connector", {}), *tasks]:
            require(it.get("state") != "FAILED", f"the connector failed: {it.get('trace')}")
        return next((task["worker_id"] for task in tasks if task["state"] == "RUNNING"), None)

    def has_topics(self) -> bool:
        """Whether both tables have their topic."""
        if not self.task_owner():
            return False
        topics = self.request("GET", "/connectors/shop/topics").get("shop", {}).get("topics", [])
        return {PRODUCTS, ORDERS} <= set(topics)
