"""What must agree between an answer of Kafka's and one of Malachi's."""

from parts.differential_files.subjects import Request

# Two clusters of Kafka would differ in these too, or two of its releases.
INCIDENTAL = {
    "Brokers",
    "ClusterId",
    "ControllerId",
    "ErrorMessage",
    "ThrottleTimeMs",
    "TopicId",
}
# The guide describes how leader epochs differ.
EPOCHS = {"LeaderEpoch", "CommittedLeaderEpoch"}
# The sources of the configs that a request has set: on a topic, a broker, the cluster and a group.
DYNAMIC_SOURCES = {1, 2, 3, 8}
# Kafka's controller sets this one on the cluster by itself.
PRESET = ("min.insync.replicas", 3)
NO_OFFSET = {"CommittedOffset": -1, "Metadata": "", "ErrorCode": 0}
# Where these requests name something twice, Kafka may answer twice. We answer once, with all that was asked,
# because a small request could otherwise fill the broker's memory.
MERGING = {
    "AlterPartitionReassignments",
    "CreatePartitions",
    "CreateTopics",
    "DescribeConfigs",
    "DescribeGroups",
    "ElectLeaders",
    "OffsetCommit",
    "OffsetDelete",
    "OffsetFetch",
}


def essence(subject: str, request: Request, answer: dict) -> dict:
    """Reduces an answer to what must agree."""

    def reduce(name: str, value):
        if isinstance(value, dict):
            fields = without_choices(subject, value)
            return {key: reduce(key, fields[key]) for key in fields if key not in INCIDENTAL | EPOCHS}
        if isinstance(value, list):
            items = [reduce(name, item) for item in (merged(value) if request.api in MERGING else value)]
            items = [item for item in items if not says_nothing(request, item)]
            return items if is_ordered(request, name) else sorted(items, key=repr)
        return value

    return reduce("", answer)


def merged(entries: list[dict]) -> list[dict]:
    """Joins the entries that differ only in their lists."""
    joined = {}
    for entry in entries:
        lists = [key for key in entry if isinstance(entry[key], list)]
        emptied = entry | {key: [] for key in lists}
        first = joined.setdefault(repr(emptied), emptied)
        for key in lists:
            first[key] += entry[key]
    return list(joined.values())


def says_nothing(request: Request, item) -> bool:
    """Whether it is a topic without partitions, or "no offset" for a partition that nobody asked about."""
    if request.api == "ElectLeaders":
        return item.get("PartitionResult") == []
    if not request.api.startswith("Offset") or not isinstance(item, dict):
        return False
    is_unasked = request.body.get("Topics", []) is None
    return item.get("Partitions") == [] or (is_unasked and NO_OFFSET.items() <= item.items())


def is_ordered(request: Request, name: str) -> bool:
    return name in ("ReplicaNodes", "FilterResults") or request.api == "CreateAcls"


def is_default(name: str, source: int) -> bool:
    return source not in DYNAMIC_SOURCES or (name, source) == PRESET


def without_choices(subject: str, fields: dict) -> dict:
    """Drops what each cluster may choose: its defaults, and the replicas that nobody has assigned."""
    if "ConfigSource" in fields and is_default(fields["Name"], fields["ConfigSource"]):
        return {"Name": fields["Name"]}
    if "Synonyms" in fields:
        declared = [other for other in fields["Synonyms"] if not is_default(other["Name"], other["Source"])]
        return fields | {"Synonyms": declared}
    if "ReplicaNodes" in fields and subject == "topics":
        return fields | {
            "LeaderId": fields["LeaderId"] in fields["ReplicaNodes"],
            "ReplicaNodes": len(set(fields["ReplicaNodes"])),
            "IsrNodes": len(set(fields["IsrNodes"])),
        }
    return fields
