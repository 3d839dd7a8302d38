"""Random administrative requests. They depend on the seed alone, never on a broker's answers.

Each subject draws from a few names, so that its requests meet each other's effects. The subjects leave out
the inputs of `deliberate.py`, and a few that meet a bug in Kafka, which comments name.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field

BROKERS = [1, 2, 3]
STEPS = 12
TIMEOUT_MS = 60_000
TOPIC = 2
BROKER = 4
GROUP = 32
INT_MAX = 2**31 - 1


@dataclass(frozen=True)
class Request:
    api: str
    version: int
    body: dict
    to: int | str
    """A broker's id, or a group whose coordinator gets the request."""


@dataclass(frozen=True)
class Round:
    steps: list[Request]
    reads: list[Request]
    """They read the state back after each step."""
    cleanup: list[Request]
    setup: list[Request] = field(default_factory=list)


class Dice(random.Random):
    def usually(self, valid: list, odd: list):
        return self.choice(odd if self.chance(0.12) else valid)

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def some(self, make: Callable) -> list:
        return [make() for _ in range(self.usually([1, 1, 1, 2], [0, 3, 4]))]

    def repeated(self, items: list) -> list:
        return self.usually([items], [items * 2])

    def steps(self, *kinds: Callable[[], Request]) -> list[Request]:
        return [self.choice(kinds)() for _ in range(STEPS)]

    def name(self) -> str:
        return f"n{self.getrandbits(40):010x}"

    def request(self, api: str, lowest: int, highest: int, to: int | str | None = None, **body) -> Request:
        return Request(
            api,
            self.randint(lowest, highest),
            body,
            self.choice(BROKERS) if to is None else to,
        )


def create(dice: Dice, topics: list[dict], dry_run: bool = False) -> Request:
    return dice.request("CreateTopics", 2, 7, Topics=topics, timeoutMs=TIMEOUT_MS, validateOnly=dry_run)


def new_topic(name: str, partitions: int = 1, factor: int = 1, **more) -> dict:
    return dict(Name=name, NumPartitions=partitions, ReplicationFactor=factor, **more)


def grow(dice: Dice, topics: list[dict]) -> Request:
    dry_run = dice.chance(0.15)
    return dice.request(
        "CreatePartitions",
        0,
        3,
        Topics=topics,
        TimeoutMs=TIMEOUT_MS,
        ValidateOnly=dry_run,
    )


def delete(dice: Dice, names: list[str]) -> Request:
    topics = [{"Name": name} for name in names]
    return dice.request("DeleteTopics", 1, 6, Topics=topics, TopicNames=names, TimeoutMs=TIMEOUT_MS)


def metadata(dice: Dice, names: list[str]) -> Request:
    topics = [{"Name": name} for name in dice.repeated(names)]
    options = {
        "AllowAutoTopicCreation": False,
        "IncludeTopicAuthorizedOperations": True,
    }
    return dice.request("Metadata", 4, 13, Topics=topics, **options)


def topics(dice: Dice) -> Round:
    names = [
        dice.name(),
        dice.name().ljust(249, "X"),
        dice.choice(["__", "-", "..", "0"]) + dice.name(),
    ]
    invalid = ["", ".", "..", "a b", "é", "x" * 250, "@kafka-1"]

    def name() -> str:
        return dice.usually(names, invalid)

    def topic() -> dict:
        partitions = dice.usually([1, 2, -1], [0, -2, 10_001, INT_MAX])
        return new_topic(name(), partitions, dice.usually([1, 2, 3, -1], [0, -2, 4, 32767]))

    def growth() -> dict:
        count = dice.usually([2, 3, 4, 5], [-1, 0, 1, 10_010, INT_MAX])
        return {
            "Name": name(),
            "Count": count,
            "Assignments": dice.usually([None], [[]]),
        }

    steps = dice.steps(
        lambda: create(dice, dice.some(topic)),
        lambda: create(dice, dice.some(topic), dice.chance(0.4)),
        lambda: grow(dice, dice.some(growth)),
        lambda: delete(dice, dice.some(name)),
    )
    return Round(steps, [metadata(dice, [*names, name()])], [delete(dice, names)])


def assignments(dice: Dice) -> Round:
    names = [dice.name(), dice.name()]
    factor = dice.randint(1, 3)

    def replicas(count: int) -> list[int]:
        return dice.usually([dice.sample(BROKERS, count)], [[], [1, 1], [9], [-1], [2, 0], [3, 1]])

    def topic() -> dict:
        indexes = dice.usually([[0], [0, 1], [1, 0]], [[1], [0, 0], [0, 2], [-1]])
        rows = [{"PartitionIndex": index, "BrokerIds": replicas(factor)} for index in indexes]
        return new_topic(
            names[1],
            dice.usually([-1], [1]),
            dice.usually([-1], [factor]),
            Assignments=rows,
        )

    def growth() -> dict:
        rows = dice.some(lambda: {"BrokerIds": replicas(factor)})
        return {
            "Name": dice.choice(names),
            "Count": dice.randint(2, 4),
            "Assignments": rows,
        }

    def partitions() -> list[int]:
        return dice.usually([[0], [1], [1, 0]], [[], [-1], [0, 7]])

    def reassign() -> Request:
        rows = [
            {
                "PartitionIndex": index,
                "Replicas": dice.usually([replicas(dice.randint(1, 3))], [None]),
            }
            for index in partitions()
        ]
        name = dice.usually(names[:1], [names[1], "a b"])
        moves = dice.repeated([{"Name": name, "Partitions": dice.repeated(rows)}])
        options = {"AllowReplicationFactorChange": dice.chance(0.7)}
        return dice.request("AlterPartitionReassignments", 0, 1, Topics=moves, **options)

    def elect() -> Request:
        name = dice.usually(names[:1], [names[1], ""])
        chosen = dice.usually([dice.some(lambda: {"Topic": name, "Partitions": partitions()})], [None])
        return dice.request(
            "ElectLeaders",
            0,
            2,
            ElectionType=dice.usually([0], [1]),
            TopicPartitions=chosen,
        )

    steps = dice.steps(
        lambda: create(dice, [topic()], dice.chance(0.15)),
        lambda: grow(dice, [growth()]),
        reassign,
        reassign,
        elect,
    )
    rows = [{"PartitionIndex": index, "BrokerIds": dice.sample(BROKERS, factor)} for index in range(2)]
    setup = [create(dice, [new_topic(names[0], -1, -1, Assignments=rows)])]
    reads = [metadata(dice, names), dice.request("ListPartitionReassignments", 0, 0)]
    return Round(steps, reads, [delete(dice, names)], setup)


LONG_MAX = str(2**63 - 1)
TOPIC_CONFIGS = {
    "cleanup.policy": [
        "compact",
        "delete",
        "delete,compact",
        "compact, delete",
        "delete,delete",
    ],
    "compression.type": [
        "producer",
        "uncompressed",
        "zstd",
        "gzip",
        "lz4",
        "snappy",
        "ZSTD",
        "none",
    ],
    "compression.gzip.level": ["1", "9", "10"],
    "compression.lz4.level": ["1", "17", "18"],
    "compression.zstd.level": ["-5", "22", "23"],
    "delete.retention.ms": ["0", "1000", LONG_MAX],
    "file.delete.delay.ms": ["60000"],
    "flush.messages": ["1", LONG_MAX],
    "flush.ms": ["1000", LONG_MAX],
    "follower.replication.throttled.replicas": [
        "0:1,",
        "0:1,,1:2",
        "0:1,0:1",
        "+0:1",
        "0:99999",
    ],
    "index.interval.bytes": ["4096"],
    "leader.replication.throttled.replicas": ["*", "0:1", "0:1,1:2", "0:1, 1:2"],
    "local.retention.bytes": ["-2", "1000"],
    "local.retention.ms": ["-2", "1000", LONG_MAX],
    "max.compaction.lag.ms": ["1000", LONG_MAX],
    "max.message.bytes": ["100", "50000000", "2147483647", "2147483648"],
    "message.downconversion.enable": ["true"],
    "message.format.version": ["3.0-IV1"],
    "message.timestamp.after.max.ms": ["3600000", LONG_MAX],
    "message.timestamp.before.max.ms": ["5", LONG_MAX],
    "message.timestamp.type": ["CreateTime", "LogAppendTime", "createtime"],
    "min.cleanable.dirty.ratio": ["0.10", "1", ".5", "1e-4", "1.1"],
    "min.compaction.lag.ms": ["10", "5000"],
    "min.insync.replicas": ["1", "2", "5", "100"],
    "preallocate": ["true", "FALSE"],
    "remote.log.copy.disable": ["true", "false"],
    "remote.log.delete.on.disable": ["true", "false"],
    "remote.storage.enable": ["false"],
    "retention.bytes": ["1", "-1", "-5", LONG_MAX],
    "retention.ms": ["60000", " 60000 ", "+7", "007", "-1", LONG_MAX],
    "segment.bytes": ["1048576", "2147483647", "1000"],
    "segment.index.bytes": ["1024", "3"],
    "segment.jitter.ms": ["0", "10"],
    "segment.ms": ["1", "60000", LONG_MAX],
    "unclean.leader.election.enable": ["true", "False"],
    "no.such.config": ["1"],
}
BROKER_CONFIGS = {
    "compression.type": ["zstd", "producer"],
    "follower.replication.throttled.rate": ["1000000", "-1"],
    "log.cleaner.delete.retention.ms": ["0", "86400000"],
    "log.cleaner.max.compaction.lag.ms": ["0", LONG_MAX],
    "log.cleaner.min.cleanable.ratio": ["0.25", "2"],
    "log.message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "log.retention.bytes": ["1000000000", "-1"],
    "log.retention.ms": ["86400000", "-1", "0"],
    "log.retention.hours": ["24"],
    "log.roll.ms": ["3600000", "0"],
    "log.segment.bytes": ["1073741824", "1000"],
    "message.max.bytes": ["2000000", "50000000"],
    "node.id": ["7"],
    "num.io.threads": ["8", "12", "0"],
    "producer.id.expiration.ms": ["3600000", "0"],
    "unclean.leader.election.enable": ["true", "FALSE"],
}
GROUP_CONFIGS = {
    "consumer.assignment.interval.ms": ["0", "15000", "15001"],
    "consumer.heartbeat.interval.ms": ["5000", "15000", "15001"],
    "consumer.session.timeout.ms": ["45000", "50000", "60000", "60001"],
    "no.such.config": ["1"],
}


def configs(dice: Dice, kind: int, names: list[str], known: dict, odd_values: list) -> Round:
    keys = dice.sample(sorted(known), min(5, len(known)))

    def entry() -> dict:
        key = dice.choice(keys)
        return {"Name": key, "Value": dice.usually(known[key], odd_values)}

    def operation() -> dict:
        change = entry()
        is_list = change["Name"].endswith((".policy", ".replicas"))
        # Set, delete, append and subtract.
        return change | {"ConfigOperation": dice.usually([0, 1, 2, 3] if is_list else [0, 0, 0, 1], [2, 3])}

    def resource(name: str, **more) -> dict:
        return dict(ResourceType=kind, ResourceName=name, **more)

    def alter(api: str, highest: int, make: Callable) -> Request:
        # Kafka never answers an AlterConfigs that names a resource twice.
        repeats = 1 if api == "AlterConfigs" else 2
        chosen = dice.usually([names[:1]], [names, names[-1:], names[:1] * repeats])
        resources = [resource(name, Configs=dice.some(make)) for name in chosen]
        return dice.request(api, 0, highest, Resources=resources, ValidateOnly=dice.chance(0.15))

    kinds = [lambda: alter("IncrementalAlterConfigs", 1, operation)] * 4
    # Kafka refuses to replace the cluster's configs, which always include `min.insync.replicas`.
    if kind != BROKER:
        kinds.append(lambda: alter("AlterConfigs", 2, entry))
    if kind == TOPIC:
        kinds.append(lambda: create(dice, [new_topic(names[1], Configs=dice.some(entry))], dice.chance(0.7)))
    selections = dice.choice([[keys], [keys[:2], keys[1:]]])
    described = [resource(name, ConfigurationKeys=some) for name in names for some in selections]
    reads = [
        dice.request(
            "DescribeConfigs",
            1,
            4,
            Resources=described,
            IncludeSynonyms=dice.chance(0.5),
        )
    ]
    if kind == TOPIC:
        return Round(
            dice.steps(*kinds),
            reads,
            [delete(dice, names)],
            [create(dice, [new_topic(names[0])])],
        )
    removals = [resource(names[0], Configs=[{"Name": key, "ConfigOperation": 1}]) for key in keys]
    cleanup = [dice.request("IncrementalAlterConfigs", 1, 1, Resources=[removal]) for removal in removals]
    return Round(dice.steps(*kinds), reads, cleanup)


def topic_configs(dice: Dice) -> Round:
    odd = ["", "0", "-1", "-2", "1.5", "1h", "x", None]
    return configs(dice, TOPIC, [dice.name(), dice.name()], TOPIC_CONFIGS, odd)


def broker_configs(dice: Dice) -> Round:
    return configs(dice, BROKER, [""], BROKER_CONFIGS, ["", "1h", "x", None])


def group_configs(dice: Dice) -> Round:
    return configs(dice, GROUP, [group_name(dice), ""], GROUP_CONFIGS, ["", "0", "-1", "x", None])


ODD_HOSTS = [
    "::1",
    "0:0:0:0:0:0:0:1",
    "[::1]",
    "example.com",
    "",
    "10.0.0.0/8",
    "10.0.0.0/33",
]


def acls(dice: Dice) -> Round:
    names = [
        "*",
        "a",
        "ab",
        dice.choice(["a*", "a b", "é\n", "x" * 300, "kafka-cluster"]),
    ]
    principals = [
        "User:*",
        "User:bob",
        dice.choice(["User:CN=a b,O=c", "Group:g", "User:", "User:a:b"]),
    ]
    hosts = ["*", "*", "10.0.0.1", *dice.sample(ODD_HOSTS, 2)]
    # The codes are those of Kafka's enums, in which 1 is "any".
    kinds = dice.sample([2, 3, 4, 5, 6, 7], 2)
    operations = dice.sample(range(2, 16), 3)

    def rule() -> dict:
        kind = dice.choice(kinds)
        return {
            "ResourceType": kind,
            "ResourceName": dice.usually(["kafka-cluster"] if kind == 4 else names, ["", "*"]),
            "ResourcePatternType": dice.choice([3, 4]),
            "Principal": dice.usually(principals, ["bob", "", "user:bob"]),
            "Host": dice.choice(hosts),
            "Operation": dice.choice(operations),
            "PermissionType": dice.choice([2, 3]),
        }

    def selection(narrowness: float = 0.3) -> dict:
        def either(anything, values: list):
            return dice.choice(values) if dice.chance(narrowness) else anything

        return {
            "ResourceTypeFilter": either(1, kinds),
            "ResourceNameFilter": either(None, [*names, "abc", ""]),
            "PatternTypeFilter": either(dice.choice([1, 2]), [3, 4]),
            "PrincipalFilter": either(None, principals),
            "HostFilter": either(None, hosts),
            "Operation": either(1, operations),
            "PermissionType": either(1, [2, 3]),
        }

    steps = dice.steps(
        lambda: dice.request("CreateAcls", 1, 3, Creations=dice.some(rule) * dice.randint(1, 2)),
        lambda: dice.request("CreateAcls", 1, 3, Creations=[rule() for _ in range(5)]),
        lambda: dice.request("DeleteAcls", 1, 3, Filters=dice.some(selection)),
        lambda: dice.request("DescribeAcls", 1, 3, **selection()),
    )
    reads = [dice.request("DescribeAcls", 1, 3, **selection(0))]
    return Round(steps, reads, [dice.request("DeleteAcls", 1, 3, Filters=[selection(0)])])


def quotas(dice: Dice) -> Round:
    names = [
        None,
        "a",
        dice.choice(["CN=a b,O=c", "<default>", "*", "é/%2F", "x" * 300]),
    ]
    addresses = [
        None,
        "10.0.0.1",
        dice.choice(["::2", "[::2]", "fe80::2%1", "[::ffff:10.0.0.2]"]),
    ]
    rates = [
        "producer_byte_rate",
        "consumer_byte_rate",
        "request_percentage",
        "controller_mutation_rate",
    ]
    cleanup = []

    def kinds() -> list[str]:
        valid = [
            ["user"],
            ["client-id"],
            ["user", "client-id"],
            ["client-id", "user"],
            ["ip"],
        ]
        return dice.usually(valid, [[], ["group"], ["user", "ip"], ["user", "user"]])

    def name(kind: str) -> str | None:
        if kind == "ip":
            return dice.usually(addresses, ["not an address", "[10.0.0.1]", "[::2", "10.0.0.0/8", ""])
        return dice.usually(names, [""])

    def entry() -> dict:
        chosen = kinds()
        entity = [{"EntityType": kind, "EntityName": name(kind)} for kind in chosen]
        keys = ["connection_creation_rate"] if chosen == ["ip"] else rates
        removal = {
            "Entity": entity,
            "Ops": [{"Key": key, "Remove": True} for key in keys],
        }
        cleanup.append(dice.request("AlterClientQuotas", 1, 1, Entries=[removal]))
        return {"Entity": entity, "Ops": dice.some(lambda: change(keys))}

    def change(keys: list[str]) -> dict:
        key = dice.usually(keys, ["bad", "connection_creation_rate", rates[0]])
        # High enough not to slow this test.
        value = dice.usually(
            [1e6, 12345678.0, 2e9],
            [0.0, -1.0, 1e6 + 0.5, 1e12, 1e30, math.inf, math.nan],
        )
        return {"Key": key, "Value": value, "Remove": dice.chance(0.25)}

    def component(kind: str) -> dict:
        match = name(kind)
        # By name, the default entity, or any.
        how = dice.usually([1, 2] if match is None else [0], [0, 1, 2, 3])
        return {"EntityType": kind, "MatchType": how, "Match": match}

    def alter() -> Request:
        dry_run = dice.chance(0.15)
        entries = dice.some(entry)
        entities = [{part["EntityType"]: part["EntityName"] for part in it["Entity"]} for it in entries]
        # Kafka refuses an entity that is named twice, and still applies its first entry.
        if any(entities.count(entity) > 1 for entity in entities):
            dry_run = True
        return dice.request("AlterClientQuotas", 0, 1, Entries=entries, ValidateOnly=dry_run)

    def describe() -> Request:
        components = [component(kind) for kind in kinds()]
        return dice.request("DescribeClientQuotas", 0, 1, Components=components, Strict=dice.chance(0.5))

    return Round(
        dice.steps(alter, alter, describe),
        [dice.request("DescribeClientQuotas", 0, 1)],
        cleanup,
    )


def credentials(dice: Dice) -> Round:
    names = [
        dice.name(),
        dice.name() + dice.choice([" b", "=,", "é", "@a.b", "x" * 200]),
    ]

    def deletion() -> dict:
        return {
            "Name": dice.usually(names, [""]),
            "Mechanism": dice.usually([1, 2], [0, 3]),
        }

    def upsertion() -> dict:
        chosen = deletion()
        return chosen | {
            "Iterations": dice.usually([4096, 8192, 16384], [-1, 0, 4095, 16385]),
            "Salt": dice.randbytes(dice.choice([1, 16, 64, 128])).hex(),
            "SaltedPassword": dice.randbytes(32 if chosen["Mechanism"] == 1 else 64).hex(),
        }

    def alter(deletions: list, upsertions: list) -> Request:
        return dice.request(
            "AlterUserScramCredentials",
            0,
            0,
            Deletions=deletions,
            Upsertions=upsertions,
        )

    def describe(users: list[str]) -> Request:
        return dice.request(
            "DescribeUserScramCredentials",
            0,
            0,
            Users=[{"Name": user} for user in users],
        )

    steps = dice.steps(
        lambda: alter([], dice.some(upsertion)),
        lambda: alter([], [upsertion()]),
        lambda: alter(dice.some(deletion), []),
        lambda: alter([deletion()], [upsertion()]),
        lambda: describe(dice.choices([*names, ""], k=2)),
    )
    cleanup = [alter([{"Name": name, "Mechanism": kind} for name in names], []) for kind in (1, 2)]
    return Round(steps, [describe(names)], cleanup)


def group_name(dice: Dice) -> str:
    return dice.name() + dice.choice(["", " a/b", "\n\0", "é*", "x" * 300, "x" * 5000])


def offsets(dice: Dice) -> Round:
    group = group_name(dice)
    names = [dice.name(), dice.name()]

    def partition() -> dict:
        return {"PartitionIndex": dice.usually([0, 1], [2, -1])}

    def offset() -> dict:
        return partition() | {
            "CommittedOffset": dice.usually([0, 1, 1000], [-1, -7, 2**63 - 1]),
            "CommittedMetadata": dice.usually(["", None, "é\n"], ["x" * 4096, "x" * 4097, "é" * 4096]),
        }

    def of_topics(make: Callable) -> list[dict]:
        chosen = dice.usually(
            [names[:1], names[1:], names],
            [[], ["missing"], ["a b", names[0]], names * 2],
        )
        return [{"Name": name, "Partitions": dice.some(make)} for name in chosen]

    def commit() -> Request:
        member = dice.usually([{}], [{"GenerationIdOrMemberEpoch": 1, "MemberId": "m"}, {"MemberId": "m"}])
        chosen = of_topics(offset)
        for topic in chosen:
            # If Kafka refuses all offsets for their size, it creates a group that only some requests see.
            if any(len(row["CommittedMetadata"] or "") > 4096 for row in topic["Partitions"]):
                topic["Partitions"].append({"PartitionIndex": 1, "CommittedOffset": 5})
        return dice.request("OffsetCommit", 2, 9, group, GroupId=group, Topics=chosen, **member)

    def fetch(chosen: list[dict] | None) -> Request:
        body = {"GroupId": group, "Topics": chosen}
        return dice.request("OffsetFetch", 2, 9, group, Groups=[body], **body)

    def selection() -> dict:
        indexes = dice.choices([0, 1, 5], k=3)
        return {
            "Name": dice.usually(names, ["missing", "a b"]),
            "PartitionIndexes": indexes,
        }

    def fetch_twice() -> Request:
        groups = [{"GroupId": group, "Topics": [selection()]} for _ in range(2)]
        return dice.request("OffsetFetch", 8, 9, group, Groups=groups)

    def delete_group() -> Request:
        return dice.request("DeleteGroups", 0, 2, group, GroupsNames=dice.repeated([group]))

    steps = dice.steps(
        commit,
        commit,
        commit,
        delete_group,
        lambda: dice.request("OffsetDelete", 0, 0, group, GroupId=group, Topics=of_topics(partition)),
        lambda: fetch(dice.some(selection)),
        fetch_twice,
    )
    described = {
        "Groups": dice.repeated([group]),
        "IncludeAuthorizedOperations": dice.chance(0.5),
    }
    reads = [fetch(None), dice.request("DescribeGroups", 0, 6, group, **described)]
    setup = [create(dice, [new_topic(name, 2) for name in names])]
    return Round(steps, reads, [delete_group(), delete(dice, names)], setup)


SUBJECTS = {
    "topics": topics,
    "assignments and elections": assignments,
    "topic configs": topic_configs,
    "broker configs": broker_configs,
    "group configs": group_configs,
    "ACLs": acls,
    "quotas": quotas,
    "SCRAM credentials": credentials,
    "groups and offsets": offsets,
}
