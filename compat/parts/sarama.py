"""A rolling restart under sarama, whose producers retry only three times."""

import shutil
from pathlib import Path

import cluster
from part import Scenarios, Service, call, require, wait_for

MODULE, VERSION = "github.com/IBM/sarama", "1.63.0"
ROUNDS = 2


def install(directory: Path) -> None:
    shutil.copytree(Path(__file__).parent / "sarama_files", directory, dirs_exist_ok=True)
    (directory / "go.mod").write_text("module compat\n\ngo 1.27\n")
    call(["go", "get", f"{MODULE}@v{VERSION}"], directory)
    call(["go", "build", "-o", "clients", "."], directory)


def stop(service: Service) -> int:
    """Sends SIGTERM, and returns the exit status."""
    service.process.terminate()
    wait_for("a process to exit", lambda: service.process.poll() is not None, interval=0.1)
    status = service.process.returncode
    service.kill()
    return status


def rolling_restart(installed: Path, logs: Path) -> None:
    with cluster.start(logs) as nodes:
        cluster.create_topic(nodes.bootstrap, "orders", 6)
        with Service([installed / "clients", nodes.bootstrap], logs / "clients.log") as clients:
            clients.wait_for_output("joined")
            for node in [*cluster.NODES] * ROUNDS:
                clients.wait_for_output(r"(?s)progress.*progress", len(clients.output()))
                stop(nodes.nodes[node])
                clients.wait_for_output("progress", len(clients.output()))
                nodes.restart(node)
            require(stop(clients) == 0, f"the application saw errors: see {clients.log}")


PART = Scenarios(
    title=f"sarama {VERSION}",
    about="With default settings, producers and a group see no error while the nodes restart in turn.",
    install=install,
    tests={"rolling restart": rolling_restart},
)
