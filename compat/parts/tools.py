"""Kafka's command-line tools must print what they print with Kafka.

Each file `tools_files/*.txt` is one shell session, in which `# NAME` starts a test. `$ COMMAND` is followed
by its output, and by `[exit N]` if it fails. In the output, `*` matches any text and a line `...` any lines.
Spacing and stack traces are ignored. A command can end with `<<< INPUT`, or with `&` to run in the
background until its test ends.
"""

import contextlib
import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from brokers import java
from part import Part, Run, attempt, spawn

FILES = Path(__file__).parent / "tools_files"
# The classes that the scripts of these names run.
TOOLS = {
    "kafka-acls": "AclCommand",
    "kafka-broker-api-versions": "BrokerApiVersionsCommand",
    "kafka-cluster": "ClusterTool",
    "kafka-configs": "ConfigCommand",
    "kafka-console-consumer": "consumer.ConsoleConsumer",
    "kafka-console-producer": "ConsoleProducer",
    "kafka-console-share-consumer": "consumer.ConsoleShareConsumer",
    "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-delete-records": "DeleteRecordsCommand",
    "kafka-get-offsets": "GetOffsetShell",
    "kafka-groups": "GroupsCommand",
    "kafka-leader-election": "LeaderElectionCommand",
    "kafka-log-dirs": "LogDirsCommand",
    "kafka-metadata-quorum": "MetadataQuorumCommand",
    "kafka-producer-perf-test": "ProducerPerformance",
    "kafka-reassign-partitions": "reassign.ReassignPartitionsCommand",
    "kafka-share-consumer-perf-test": "ShareConsumerPerformance",
    "kafka-share-groups": "consumer.group.ShareGroupCommand",
    "kafka-topics": "TopicCommand",
    "kafka-transactions": "TransactionsCommand",
    "kafka-verifiable-producer": "VerifiableProducer",
}
SERVER_FIRST = {"kafka-metadata-quorum", "kafka-transactions"}
# Stack traces, and an advertisement.
NOISE = ("\tat ", "\t... ", "Caused by: ", "The consumer rebalance protocol (KIP-848) is")
QUERIES = {"--list", "--describe", "--verify", "list", "describe", "describe-producers"}
# How long a query is repeated: Kafka shows a change only after a moment, and a consumer takes time to join.
SETTLE_SECONDS = 60


def run(run: Run) -> Iterator[tuple[str, bool]]:
    for file in sorted(FILES.glob("*.txt")):
        tests = [(f"{file.stem}: {name}", body) for name, body in sections("#", file.read_text())]
        if not any(run.wants(name) for name, _ in tests):
            continue
        # A cluster of its own keeps the other sessions' topics and groups out of the lists.
        with (
            run.start(run.logs / f"{file.stem}.broker.log", nodes=3) as env,
            Session(env, run.logs, file.stem) as session,
        ):
            # A test that is not selected may still prepare a later one.
            for name, body in tests:
                yield name, session.test(name, body, SETTLE_SECONDS if run.wants(name) else 0)


def sections(marker: str, text: str) -> list[tuple[str, str]]:
    """Divides a text at the lines that start with `marker`. Returns each of those with what follows it."""
    parts = re.split(rf"^{re.escape(marker)} (.*)\n", text, flags=re.MULTILINE)
    return list(zip(parts[1::2], parts[2::2], strict=True))


def normalize(output: str) -> list[str]:
    lines = (line for line in output.splitlines() if not line.startswith(NOISE))
    return [" ".join(line.split()) + "\n" for line in lines if line.strip()]


def is_expected(output: str, expected: str) -> bool:
    # `...` must not hide a failure.
    any_lines = r"(?:(?!\[exit ).*\n)*"
    lines = (any_lines if it == "...\n" else re.escape(it).replace(r"\*", ".*") for it in normalize(expected))
    return re.fullmatch("".join(lines), output) is not None


class Session(contextlib.ExitStack):
    """Runs commands in `Shell.java`, and writes them to `NAME.txt` with their actual output."""

    def __init__(self, env: dict[str, str], logs: Path, name: str):
        super().__init__()
        self.env, self.logs = env, logs
        self.transcript = self.enter_context((logs / f"{name}.txt").open("w", buffering=1))
        command = [*java(), f"-Dorg.slf4j.simpleLogger.logFile={logs / name}.log", "Shell.java"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.shell = self.enter_context(subprocess.Popen(command, cwd=FILES, text=True, **pipes))
        self.callback(self.shell.kill)

    def test(self, name: str, body: str, settle_seconds: int) -> bool:
        self.transcript.write(f"\n# {name}\n")
        passed = True
        with contextlib.ExitStack() as background:
            for line, expected in sections("$", body):
                self.transcript.write(f"$ {line}\n")
                command, _, stdin = line.removesuffix(" &").partition(" <<< ")
                tool, *options = shlex.split(command)
                address = self.env["SASL_BOOTSTRAP" if "--command-config" in options else "BOOTSTRAP"]
                server = ["--bootstrap-server", address]
                options = server + options if tool in SERVER_FIRST else options + server
                words = [f"org.apache.kafka.tools.{TOOLS[tool]}", *options]
                if line.endswith(" &"):
                    background.enter_context(spawn([*java(), *words], self.logs / "background.log"))
                    continue
                is_query = not QUERIES.isdisjoint(options)
                deadline = time.monotonic() + (settle_seconds if is_query and passed else 0)
                while (
                    not is_expected(output := self.call(words, stdin), expected)
                    and time.monotonic() < deadline
                ):
                    time.sleep(0.5)
                self.transcript.write(output)
                if not is_expected(output, expected):
                    self.transcript.write(
                        "".join(f"EXPECTED {it}" for it in normalize(expected) or ["nothing\n"])
                    )
                    passed = False
        return passed

    def call(self, words: list[str], stdin: str) -> str:
        if words[0].endswith("VerifiableProducer"):
            # It flushes only when its JVM exits.
            return "".join(normalize(attempt([*java(), *words], self.logs / "producer.log", 120)[1]))
        print(stdin, *words, sep="\t", file=self.shell.stdin, flush=True)
        output = ""
        for line in self.shell.stdout:
            output += line
            if line.startswith("[exit "):
                return "".join(normalize(output)).removesuffix("[exit 0]\n")
        raise RuntimeError(f"{words} did not finish:\n{output}")


PART = Part(
    title="Kafka's tools 4.4.0",
    about="Our own sessions on three nodes, with the tools for topics, configs, quotas, groups, ACLs, "
    "share groups, reassignments, elections, the quorum, transactions and records. Both brokers must match "
    "the same expected output. Apart from configs, placement and share groups, Kafka's results date from the "
    "sessions on one node.",
    install=lambda _: java(),
    run=run,
    starts_brokers=True,
    exceptions={
        "configs: change the retention of one *": "All replicas of a segment expire together, so retention "
        "is set for the cluster or for a topic.",
        "configs: list client metrics *": "Needs client telemetry (KIP-714), which Malachi does not offer.",
        "transactions: abort": "Needs a request between Kafka's nodes. Use `forceTerminateTransaction`.",
    },
)
