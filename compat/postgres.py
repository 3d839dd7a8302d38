"""A temporary PostgreSQL server with logical replication, on loopback and without a password."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from brokers import free_ports
from part import Service, call, require, wait_for

NOBODY = 65534


class Database:
    def __init__(self, port: int, logs: Path):
        self.port, self.logs = port, logs
        self.psql = [str(programs() / "psql"), f"postgres://postgres@127.0.0.1:{port}"]

    def query(self, sql: str) -> list[str]:
        return call([*self.psql, "-XAtq", f"--command={sql}"]).splitlines()

    def repeat(self, sql: str, seconds: float) -> Service:
        """Runs a statement at an interval, during a `with` block."""
        script = self.logs / "repeat.sql"
        script.write_text(f"{sql} \\watch {seconds}\n")
        return Service([*self.psql, "-Xq", "-o", os.devnull, "-f", script], self.logs / "repeat.log")


def programs() -> Path | None:
    """The directory of the server's programs, which Debian keeps off the `PATH`."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return initdb and Path(initdb).resolve().parent


@contextlib.contextmanager
def start(logs: Path, schema: Path) -> Iterator[Database]:
    require(programs(), "PostgreSQL's server is not installed")
    with tempfile.TemporaryDirectory() as data:
        user = []
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            os.chown(data, NOBODY, NOBODY)
            user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        call(
            [*user, programs() / "initdb", "-Upostgres", "-Atrust", "-EUTF8", "--no-locale", "-N", data], data
        )
        database = Database(*free_ports(1), logs)
        options = ["-h127.0.0.1", f"-p{database.port}", "-k", "", "--wal_level=logical", "--fsync=off"]
        command = [*user, programs() / "postgres", "-D", data, *options]
        with Service(command, logs / "postgres.log", data) as server:
            try:
                probe = [programs() / "pg_isready", "-q", "-d", database.psql[1]]
                wait_for("PostgreSQL", lambda: server.check() or subprocess.run(probe).returncode == 0)
                database.query(schema.read_text())
                yield database
            finally:
                # SIGKILL would leave its shared memory, and its children have their own process groups.
                server.process.send_signal(signal.SIGQUIT)
                server.process.wait()
