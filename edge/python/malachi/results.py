"""Admin results: dictionaries with these keys, and the others of the CLI's `--json` output."""

from typing import Literal, TypedDict


class Range(TypedDict):
    """The keys that hash to `key_start` up to, but excluding, `key_end`. `primary` is a node id."""

    range: int
    state: Literal["active", "sealed", "replaced"]
    key_start: int
    key_end: int
    parents: list[int]
    records: int
    bytes: int
    primary: str | None


class Attribution(TypedDict):
    """Who pinned a topic or made it fixed, and when."""

    user: str
    at_ms: int


class Topic(TypedDict):
    """A topic. `range_list` includes the ranges that were split or merged.

    `partitions` is the number that Kafka clients see.
    """

    topic: str
    state: Literal["active", "sealed", "deleting"]
    kind: Literal["elastic", "fixed"]
    pin: Attribution | None
    fixed_by: Attribution | None
    partitions: int
    settings: dict[str, str]
    active_ranges: int
    groups: int
    range_list: list[Range]


class Member(TypedDict):
    """A member of a group, with the number of its ranges and, if known, their ids."""

    member: str
    ranges: int
    assignment: list[int] | None
    idle_ms: int
    user: str | None
    address: str | None
    held_ms: int | None
    blocked: bool


class RangeLag(TypedDict):
    """A group's uncommitted records in one range."""

    range: int
    lag: int


class Group(TypedDict):
    """A consumer group. `lag` counts uncommitted records, and is an estimate unless `lag_exact`."""

    topic: str
    group: str
    lag: int
    lag_exact: bool
    oldest_age_ms: int | None
    members: list[Member]
    ranges: list[RangeLag]


class RecordPreview(TypedDict):
    """The first 256 bytes of a record's key and value as text, and their whole sizes."""

    key: str | None
    value: str
    key_bytes: int
    value_bytes: int


class NextRecord(TypedDict):
    """A range's first uncommitted record. `preview` needs permission to consume the topic."""

    id: str
    range: int
    lag: int
    member: str | None
    append_time: int
    preview: RecordPreview | None


class NextRecords(TypedDict):
    """The records that a group reads next. Those of `unknown_ranges` could not be read."""

    records: list[NextRecord]
    unknown_ranges: list[int]


class Node(TypedDict):
    """A broker. `client` is its advertised `host:port`."""

    id: str
    name: str
    state: str
    health: str
    connected: bool
    client: str | None


class Cluster(TypedDict):
    """The cluster as one broker sees it. `degraded` describes the Raft groups that lack members."""

    cluster_id: str | None
    leader: str | None
    degraded: list[str]
    warnings: list[str]
    nodes: list[Node]


class User(TypedDict):
    """A user. `role` applies to the HTTP API."""

    username: str
    permissions: list[str]
    role: str | None


class AclEntry(TypedDict):
    """An operation that is allowed on a name, or on a prefix followed by `*`."""

    operation: str
    resource: str
