"""Real broker processes. `MALACHI_BIN` names the binary."""

import os
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import malachi

ROOT = Path(__file__).parents[3]
BINARY = os.environ.get("MALACHI_BIN", ROOT / "target/debug/malachi")
PATIENCE = 90


def until(condition):
    """Returns the first true result of `condition`, ignoring transient errors."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with suppress(malachi.UnavailableError):
            if result := condition():
                return result
        time.sleep(0.02)
    result = condition()
    assert result, "timed out"
    return result


def fill(client, topic, numbers):
    with client.producer(topic) as producer:
        for number in numbers:
            producer.send(str(number), key=str(number % 50))


def numbers(records):
    return [int(record.value) for record in records]


def stored(client, topic, **options):
    with client.consumer(topic, follow=False, **options) as consumer:
        return numbers(consumer)


class Broker(ExitStack):
    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.ports = {
            f"{name}_PORT": self._reserve_port() for name in ("TCP", "DASHBOARD", "CONSOLE", "PEER")
        }
        self.address = f"127.0.0.1:{self.ports['TCP_PORT']}"

    def _reserve_port(self):
        """A bound socket that does not listen keeps the port free for the broker, across restarts."""
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]

    def start(self, **settings):
        settings.setdefault("KAFKA_PORT", "0")
        settings |= self.ports | {"CONFIG_ENV": "dev", "LOG_DATA_DIR": "log", "RAFT_DATA_DIR": "raft"}
        # The threading mode of a server with many CPUs, however many this machine has.
        settings.setdefault("CONNECTION_THREADS", 2)
        environment = {f"MALACHI_{name}": str(value) for name, value in settings.items()}
        self.process = subprocess.Popen([BINARY, "server"], cwd=self.directory, env=environment)
        self.callback(self.kill)
        return self

    def connect(self, **options):
        def attempt():
            assert self.process.poll() is None, "the broker has exited"
            return malachi.connect(self.address, **options)

        return until(attempt)

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def unread_bytes(self):
        """What clients have sent and the broker has not read yet."""
        rows = [
            line.split()
            for table in Path("/proc/net").glob("tcp*")
            for line in table.read_text().splitlines()
        ]
        return sum(int(row[4][-8:], 16) for row in rows if row[1].endswith(f":{self.ports['TCP_PORT']:04X}"))
