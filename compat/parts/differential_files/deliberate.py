"""Inputs that the brokers answer differently, each with the reason and with both error codes."""

from dataclasses import dataclass

from parts.differential_files.subjects import (
    BROKER,
    BROKERS,
    TIMEOUT_MS,
    TOPIC,
    Request,
    Round,
    new_topic,
)

SERVER_ERROR = -1
OK = 0
INVALID_TOPIC = 17
INVALID_CONFIG = 40
INVALID_REQUEST = 42
UNACCEPTABLE_CREDENTIAL = 93
EXISTING = "deliberate.topic"
RATIO = "min.cleanable.dirty.ratio"


@dataclass(frozen=True)
class Difference:
    request: Request
    kafka: int
    malachi: int


def request(api: str, version: int, **body) -> Request:
    return Request(api, version, body, BROKERS[0])


def create(name: str, dry_run: bool = True) -> Request:
    return request(
        "CreateTopics",
        4,
        Topics=[new_topic(name)],
        timeoutMs=TIMEOUT_MS,
        validateOnly=dry_run,
    )


def config(kind: int, key: str, value: str, api: str = "IncrementalAlterConfigs") -> Request:
    name = EXISTING if kind == TOPIC else ""
    resource = {
        "ResourceType": kind,
        "ResourceName": name,
        "Configs": [{"Name": key, "Value": value}],
    }
    return request(api, 1, Resources=[resource], ValidateOnly=True)


def quota(kind: str, name: str, rate: float = 5) -> Request:
    key = "connection_creation_rate" if kind == "ip" else "producer_byte_rate"
    entry = {
        "Entity": [{"EntityType": kind, "EntityName": name}],
        "Ops": [{"Key": key, "Value": rate}],
    }
    return request("AlterClientQuotas", 1, Entries=[entry], ValidateOnly=True)


def credential(user: str = "deliberate", salt: str = "aa", password: str = "aa") -> Request:
    new = {
        "Name": user,
        "Mechanism": 1,
        "Iterations": 4096,
        "Salt": salt,
        "SaltedPassword": password,
    }
    return request("AlterUserScramCredentials", 0, Upsertions=[new])


def acl_for_any_operation() -> Request:
    resource = {
        "ResourceType": TOPIC,
        "ResourceName": EXISTING,
        "ResourcePatternType": 3,
    }
    rule = {"Principal": "User:a", "Host": "*", "Operation": 1, "PermissionType": 3}
    return request("CreateAcls", 3, Creations=[resource | rule])


DIFFERENCES = [
    # Kafka fails with an exception, and does not say what is wrong.
    Difference(credential(password=""), SERVER_ERROR, UNACCEPTABLE_CREDENTIAL),
    Difference(acl_for_any_operation(), SERVER_ERROR, INVALID_REQUEST),
    # Without a salt, one table of hashes cracks every password.
    Difference(credential(salt=""), OK, UNACCEPTABLE_CREDENTIAL),
    # Anybody who starts a login gets the salt, so its size has a bound.
    Difference(credential(salt="aa" * 129), OK, UNACCEPTABLE_CREDENTIAL),
    # The first user's ACLs would apply to everybody, and the second could forge lines in a log.
    Difference(credential("*"), OK, UNACCEPTABLE_CREDENTIAL),
    Difference(credential("a\nb"), OK, UNACCEPTABLE_CREDENTIAL),
    # Programs and machines disagree about the address that each of these means.
    Difference(quota("ip", "localhost"), OK, INVALID_REQUEST),
    Difference(quota("ip", "010.0.0.1"), OK, INVALID_REQUEST),
    Difference(quota("ip", "10.1"), OK, INVALID_REQUEST),
    # These slip through Kafka's checks for a positive integer, and for a number from 0 to 1.
    Difference(quota("user", "a", 1e-9), OK, INVALID_REQUEST),
    Difference(config(TOPIC, RATIO, "NaN"), OK, INVALID_CONFIG),
    Difference(config(TOPIC, RATIO, "0.5f"), OK, INVALID_CONFIG),
    # Kafka refuses this value on a topic.
    Difference(config(BROKER, "log.retention.ms", "-2"), OK, INVALID_REQUEST),
    # Stored, these would do nothing.
    Difference(config(BROKER, "no.such.config", "1"), OK, INVALID_REQUEST),
    Difference(config(BROKER, "max.connections", "1000"), OK, INVALID_REQUEST),
    Difference(config(BROKER, "log.cleanup.policy", "compact"), OK, INVALID_REQUEST),
    # Kafka's metrics would confuse this name with that of the existing topic. Ours do not.
    Difference(create(EXISTING.replace(".", "_")), INVALID_TOPIC, OK),
    # Kafka needs a restart for the first, and can at most double a pool of threads, which we do not have.
    Difference(config(BROKER, "num.partitions", "7"), INVALID_REQUEST, OK),
    Difference(config(BROKER, "num.io.threads", "100"), INVALID_REQUEST, OK),
    # Replacing the cluster's configs would remove the `min.insync.replicas` that Kafka has set by itself.
    Difference(config(BROKER, "log.roll.ms", "3600000", "AlterConfigs"), INVALID_CONFIG, OK),
]
ROUND = Round(
    setup=[create(EXISTING, dry_run=False)],
    steps=[difference.request for difference in DIFFERENCES],
    reads=[],
    cleanup=[request("DeleteTopics", 4, TopicNames=[EXISTING], TimeoutMs=TIMEOUT_MS)],
)
