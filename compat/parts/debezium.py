"""The pipeline of `examples/debezium`, on two workers and three nodes that are killed while rows change."""

import json
from pathlib import Path

import cluster
import connect
import kcat
import postgres
from connect import ORDERS, PRODUCTS, Worker
from part import Scenarios, require, wait_for

# Those that the guide names.
GRANTS = {"connect-*": "produce consume manage", "shop.*": "produce manage"}
WORKER = {
    "scheduled.rebalance.max.delay.ms": 0,
    # A restarted worker then recovers from compacted topics.
    **{f"{topic}.storage.max.compaction.lag.ms": 10_000 for topic in ("config", "offset", "status")},
}
CONNECTOR = {
    # A transaction is then open at almost every kill.
    "transaction.boundary": "interval",
    "transaction.boundary.interval.ms": 3000,
    "topic.creation.compacted.delete.retention.ms": 5000,
}


class Pipeline:
    def __init__(self, nodes: cluster.Cluster, database: postgres.Database, workers: list[Worker]):
        self.nodes, self.database, self.workers = nodes, database, workers

    def task_owner(self) -> Worker | None:
        running = [worker for worker in self.workers if worker.process]
        address = running[0].task_owner()
        return next((worker for worker in running if worker.address == address), None)

    def wait_for(self, what: str, condition) -> None:
        wait_for(what, lambda: self.task_owner() and condition(), interval=2)

    def table(self, name: str) -> list[dict]:
        return list(map(json.loads, self.database.query(f"SELECT to_json(t) FROM {name} t ORDER BY id")))

    def topic(self, name: str, committed: bool = True) -> list[dict | None]:
        """Every record's row, by primary key. A tombstone is `None`."""
        records = kcat.read(self.nodes.bootstrap, name, committed)
        records.sort(key=lambda record: json.loads(record.key)["id"])
        return [record.value and json.loads(record.value) for record in records]

    def advance(self, when: str) -> None:
        """Waits until orders that are not yet placed have been committed to their topic."""
        goal = len(self.table("orders")) + 20
        self.wait_for(f"new orders {when}", lambda: any(row["id"] >= goal for row in self.topic(ORDERS)))

    def has_aborted(self) -> bool:
        ids = [row["id"] for row in self.topic(ORDERS, committed=False)]
        return len(set(ids)) < len(ids)

    def kill_worker(self) -> Worker:
        """Kills the task's worker, most likely inside a transaction."""

        def newest(committed: bool) -> int:
            return self.topic(ORDERS, committed)[-1]["id"]

        worker = wait_for("the task", self.task_owner)
        wait_for("an open transaction", lambda: newest(committed=False) > newest(committed=True))
        worker.kill()
        return worker

    def restart_worker(self) -> bool:
        """Kills the last worker, so that only the brokers have Connect's state."""
        self.kill_worker().start()
        self.advance("after the last worker's restart")
        return self.has_aborted()

    def inject_faults(self) -> None:
        for node in cluster.NODES:
            self.advance("on three nodes")
            if node == 1:
                # The other worker must fence this one while a node is down.
                self.kill_worker()
            self.nodes.kill(node)
            self.advance(f"without node {node}")
            self.nodes.restart(node)
        wait_for("a kill inside a transaction", self.restart_worker)

    def verify(self) -> None:
        # This order follows every other change.
        self.database.query("LOCK products; INSERT INTO orders (product) VALUES (0)")
        self.wait_for("the last order", lambda: any(row["product"] == 0 for row in self.topic(ORDERS)))
        self.wait_for("all orders", lambda: len(self.topic(ORDERS)) >= len(self.table("orders")))
        orders, products = self.table("orders"), self.table("products")
        require(self.topic(ORDERS) == orders, "an order is missing or repeated")
        # Only compaction removes the earlier versions, the deleted rows and then their tombstones.
        self.wait_for(f"{PRODUCTS} to hold only {products}", lambda: self.topic(PRODUCTS) == products)
        print(
            f"    {len(orders)} orders arrived once; {len(products)} of {products[-1]['id']} products remain"
        )


def through_kills(_: Path, logs: Path) -> None:
    with (
        cluster.start(logs, settings={"KAFKA_AUTO_CREATE": "false"}) as nodes,
        postgres.start(logs, connect.EXAMPLE / "shop.sql") as database,
    ):
        settings = dict(WORKER)
        if cluster.BROKER == "malachi":
            settings |= connect.login(nodes.cli(), GRANTS, ["", "producer.", "consumer.", "admin."])
        with (
            Worker(logs / "worker0.log", nodes.bootstrap, settings) as first,
            Worker(logs / "worker1.log", nodes.bootstrap, settings) as second,
        ):
            second.wait_until_ready()
            first.add_connector(CONNECTOR | {"database.port": database.port})
            pipeline = Pipeline(nodes, database, [first, second])
            pipeline.wait_for("the snapshot", first.has_topics)
            with database.repeat("CALL sell()", 0.1):
                pipeline.inject_faults()
            pipeline.verify()


PART = Scenarios(
    title=f"Kafka Connect {connect.VERSION} with Debezium {connect.DEBEZIUM_VERSION}",
    about="Two workers with exactly-once sources copy a snapshot, inserts, updates and deletes from "
    "PostgreSQL, while each node and each worker is killed. One topic must have every insert once. The "
    "other must be compacted to exactly its table's rows.",
    install=lambda _: connect.install_debezium(),
    tests={"topics match PostgreSQL after kills": through_kills},
)
