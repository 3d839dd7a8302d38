//! The table of client operations. It declares [`ApiKey`] and [`Request`], and selects their codecs.
//!
//! ```text
//! number "name" Variant fields -> variant of Payload, Reads or Writes, PROPERTY, ..;
//! ```
//!
//! Numbers are never changed or reused, and fields are in wire order. In a listing, `max` is the page
//! size (see [`list_max_effective`](crate::request::list_max_effective)), and `after` is the last item of the
//! previous page, or null. A `dry_run` reports the outcome without changing anything.

use bytes::Bytes;
use types::acl::{Filter, Rule};
use types::codec::Variants;
use types::{NodeId, TopicId};

use crate::request::{
    Acl, Commit, ConfigScope, Depth, Fetch, NodeChange, PERMISSIONS_MAX, PreviewRetention, Produce,
    ProduceBatch, ProduceIdempotent, ResetGroup, SettingChanges, StreamAck, Subject, Subscribe,
};
use crate::response::PayloadKind;
use crate::scan::FetchSpan;
use crate::{Str, backup, import};

const AUTHENTICATION: u8 = 1;
const ADMIN: u8 = 1 << 1;
const PIPELINED: u8 = 1 << 2;
const IGNORES_PAYLOAD: u8 = 1 << 3;

/// What an operation can do, whatever its fields are. Every row has to say.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// It asks for no change, so a client may repeat it on any broker.
    Reads,
    /// It can change something, if only its connection or, as a fetch does, the members of a group.
    Writes,
}

/// The rows after `aliases:` have a key of their own, but share the `Request` variant of another row.
macro_rules! operations {
    (
        $($(#[$doc:meta])* $number:literal $name:literal $key:ident $({ $($fields:tt)* })? $(($body:ty))?
            -> $response:ident, $effect:ident $(, $property:ident)*;)*
        aliases: $($aliases:tt)*
    ) => {
        /// A decoded request. Byte strings are unvalidated, and nullable ones are [`Str`].
        #[derive(Clone, Debug, PartialEq, Eq, Variants)]
        #[codec(kind = RequestKind)]
        #[repr(u16)]
        pub enum Request {
            $($(#[$doc])* $key $({ $($fields)* })? $(($body))? = $number,)*
        }

        api_keys!($($(#[$doc])* $number $name $key -> $response, $effect $(, $property)*;)* $($aliases)*);
    };
}

macro_rules! api_keys {
    ($(
        $(#[$doc:meta])* $number:literal $name:literal $key:ident -> $response:ident, $effect:ident $(, $flag:ident)*;
    )*) => {
        /// A client operation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum ApiKey {
            $($(#[$doc])* $key = $number,)*
        }

        impl ApiKey {
            const COUNT: usize = [$($number),*].len();

            /// The operation with that number, if this build knows one.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$key),)* _ => None }
            }

            /// The operation's name in documents, logs and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$key => $name,)* }
            }

            /// The payload of a successful response.
            #[must_use]
            pub fn response(self) -> PayloadKind {
                match self { $(Self::$key => PayloadKind::$response,)* }
            }

            fn effect(self) -> Effect {
                match self { $(Self::$key => Effect::$effect,)* }
            }

            fn properties(self) -> u8 {
                match self { $(Self::$key => 0 $(| $flag)*,)* }
            }
        }
    };
}

operations! {
    /// Password authentication. A null username or password counts as invalid credentials.
    0 "auth" Auth { username: Str, password: Str } -> Token, Writes, AUTHENTICATION;
    /// Creates a topic.
    1 "create_topic" CreateTopic {
        topic: Str,
        /// Keyspace width in bits; 0 selects the default.
        keyspace_bits: u8,
    } -> Empty, Writes;
    /// Appends records.
    2 "produce" Produce(Produce) -> Stored, Writes, PIPELINED;
    /// Reads records.
    3 "fetch" Fetch(Fetch) -> Page, Writes;
    /// Commits a consumer group's positions.
    4 "commit" Commit(Commit) -> Empty, Writes;
    /// Opens a push stream.
    5 "subscribe" Subscribe(Subscribe) -> Page, Writes;
    /// Commits and returns credit on a push stream.
    6 "stream_ack" StreamAck(StreamAck) -> Empty, Writes, PIPELINED;
    /// Removes a member from its consumer group.
    7 "leave_group" LeaveGroup { topic: Str, group: Str, member: Str } -> Empty, Writes;
    /// Creates a user.
    8 "create_user" CreateUser {
        username: Str,
        password: Str,
        #[codec(len = ..=PERMISSIONS_MAX)]
        permissions: Vec<Str>,
    } -> Empty, Writes, ADMIN;
    /// Removes a user.
    9 "delete_user" DeleteUser { username: Str } -> Empty, Writes, ADMIN;
    /// Sets a user's password.
    10 "change_password" ChangePassword { username: Str, new_password: Str } -> Empty, Writes, ADMIN;
    /// Lists users.
    11 "list_users" ListUsers -> Users, Reads, ADMIN, IGNORES_PAYLOAD;
    /// Authentication by the connection's client certificate.
    12 "mtls_auth" MtlsAuth -> Token, Writes, AUTHENTICATION, IGNORES_PAYLOAD;
    /// Authentication by token.
    13 "token_auth" TokenAuth { jwt: Str } -> Token, Writes, AUTHENTICATION;
    /// Grants an ACL entry.
    14 "grant_acl" GrantAcl(Acl) -> Empty, Writes, ADMIN;
    /// Revokes an ACL entry.
    15 "revoke_acl" RevokeAcl(Acl) -> Empty, Writes, ADMIN;
    /// Lists a user's ACL entries.
    16 "list_acls" ListAcls { username: Str } -> Grants, Reads, ADMIN;
    /// Exchanges versions, feature bits and broker limits.
    31 "hello" Hello {
        /// The client id, for quotas and the list of clients.
        client: Str,
        /// The client's [`crate::features`] bits. Unknown bits are ignored.
        features: u64,
        /// The library and its version. Empty if `client` says the same.
        #[codec(trailing)]
        software: String,
    } -> Hello, Writes;
    /// Sets a user's operator role.
    32 "set_role" SetRole {
        username: Str,
        /// Null clears the role.
        role: Str,
    } -> Empty, Writes, ADMIN;
    /// Lists users with their roles.
    33 "list_users_v2" ListUsersV2 -> UsersV2, Reads, ADMIN, IGNORES_PAYLOAD;
    /// Creates or replaces a storage policy.
    34 "define_policy" DefinePolicy {
        name: Str,
        /// The policy as JSON text, not validated here.
        json: Bytes,
    } -> Empty, Writes, ADMIN;
    /// Removes a storage policy.
    35 "delete_policy" DeletePolicy {
        name: Str,
        /// Delete the policy even if topics are bound to it.
        force: bool,
    } -> Empty, Writes, ADMIN;
    /// Binds a topic to a storage policy.
    36 "bind_topic_policy" BindTopicPolicy {
        topic: Str,
        /// The policy name; null unbinds the topic.
        name: Str,
    } -> Empty, Writes, ADMIN;
    /// Returns a topic's effective settings and the source of each.
    37 "get_policy" GetPolicy { topic: Str } -> Policies, Reads, ADMIN;
    /// Lists storage policies.
    38 "list_policies" ListPolicies -> Policies, Reads, ADMIN, IGNORES_PAYLOAD;
    /// Lists topics, sorted by name.
    40 "list_topics" ListTopics {
        /// Name prefix filter; null matches all.
        prefix: Str,
        after: Str,
        max: u32,
    } -> Topics, Reads;
    /// Lists topics with their kinds and full sizes, sorted by name. The broker chooses the size of a page.
    220 "measure_topics" MeasureTopics {
        /// Name prefix filter; null matches all.
        prefix: Str,
        after: Str,
    } -> TopicMeasures, Reads;
    /// Describes a topic and its ranges, sorted by range number.
    41 "describe_topic" DescribeTopic {
        topic: Str,
        /// First range number, inclusive: 0 for the first page, then the last one returned plus 1.
        from_range: u64,
        max: u32,
    } -> Topic, Reads;
    /// Makes a topic permanently read-only.
    42 "seal_topic" SealTopic { topic: Str } -> Empty, Writes;
    /// Moves a topic to the trash, or removes it with all its records if the trash is off.
    43 "delete_topic" DeleteTopic { topic: Str } -> Empty, Writes;
    /// Splits a range into two halves.
    44 "split_range" SplitRange { topic: Str, range: u64 } -> Split, Writes;
    /// Merges the buddy ranges numbered `a` and `b` into one.
    45 "merge_ranges" MergeRanges { topic: Str, a: u64, b: u64 } -> Merged, Writes;
    /// Appends records that carry their own checksum.
    46 "produce_batch" ProduceBatch(ProduceBatch) -> Stored, Writes, PIPELINED;
    /// Reads records as checksummed, uncompressed batches.
    47 "fetch_batches" FetchBatches(Fetch) -> Batches, Writes;
    /// Returns the cursor for a timestamp.
    48 "seek_time" SeekTime {
        topic: Str,
        /// Append time in Unix milliseconds. 0 seeks to the earliest position and `u64::MAX` to the latest.
        /// For the end of a period, see [`TimeBound`](crate::scan::TimeBound).
        at_ms: u64,
    } -> Cursor, Reads;
    /// Lists a topic's consumer groups, sorted by name.
    49 "list_groups" ListGroups { topic: Str, after: Str, max: u32 } -> Groups, Reads;
    /// Returns a consumer group's members and total lag.
    50 "describe_group" DescribeGroup { topic: Str, group: Str } -> Group, Reads;
    /// Clears a user's login lockouts.
    51 "unlock_user" UnlockUser {
        /// The user need not exist.
        username: Str,
        /// Clear only the lockout for this client address; null clears all.
        address: Str,
    } -> Unlocked, Writes, ADMIN;
    /// Lists one page of users with their roles, sorted by name.
    52 "list_users_page" ListUsersPage { after: Str, max: u32 } -> UserPage, Reads, ADMIN;
    /// Returns the cluster's status and one page of nodes, sorted by id.
    53 "cluster_status" ClusterStatus { after: Option<NodeId>, max: u32 } -> ClusterStatus, Reads, ADMIN;
    /// Returns what each node carries, as far as the responder knows.
    219 "node_loads" NodeLoads -> NodeLoads, Reads, ADMIN;
    /// Drains, undrains or removes a node.
    54 "change_node" ChangeNode { node: NodeId, change: NodeChange, dry_run: bool } -> NodeChanged, Writes, ADMIN;
    /// Lists the ring's vnodes, sorted by token.
    55 "describe_ring" DescribeRing {
        /// First token, inclusive: 0 for the first page, then the last one returned plus 1.
        from_token: u32,
        max: u32,
    } -> Ring, Reads, ADMIN;
    /// Changes the number of vnodes.
    56 "reshard" Reshard {
        /// Target vnode count, or 0 to let it follow the number of nodes.
        to: u32,
        dry_run: bool,
    } -> Resharding, Writes, ADMIN;
    /// Lists a topic's segments and their replicas, sorted by range and segment number.
    57 "list_segments" ListSegments {
        topic: Str,
        /// First range number, inclusive.
        from_range: u64,
        /// First segment number within `from_range`, inclusive.
        from_segment: u64,
        max: u32,
        depth: Depth,
    } -> Segments, Reads, ADMIN;
    /// Diagnoses a range, a node, a consumer group or the cluster's balance.
    58 "explain" Explain(Subject) -> Explanation, Reads, ADMIN;
    /// Returns a new producer id, the broker's time and the partition count, for idempotent produce requests.
    59 "new_producer" NewProducer { topic: Str } -> Producer, Writes;
    /// Appends records unless a request with the same producer sequence already did.
    60 "produce_idempotent" ProduceIdempotent(ProduceIdempotent) -> Stored, Writes, PIPELINED;
    /// Appends records to one partition of a fixed topic.
    170 "produce_partition" ProducePartition { partition: u32, batch: ProduceBatch } -> Stored, Writes, PIPELINED;
    /// Resets a consumer group's committed positions.
    61 "reset_group" ResetGroup(ResetGroup) -> GroupReset, Writes;
    /// Deletes a consumer group and its committed positions.
    62 "delete_group" DeleteGroup {
        topic: Str,
        group: Str,
        /// Delete the group even if it has active members.
        force: bool,
    } -> Empty, Writes;
    /// Authentication by the token that an earlier `auth` on the same broker returned.
    63 "resume_session" ResumeSession { token: Str } -> Token, Writes, AUTHENTICATION;
    /// Moves the Raft replicas of vnodes to their preferred nodes.
    64 "rebalance" Rebalance { dry_run: bool } -> Rebalancing, Writes, ADMIN;
    /// Lists the cluster's feature flags.
    65 "list_flags" ListFlags -> Flags, Reads, ADMIN;
    /// Enables a feature flag permanently.
    66 "enable_flag" EnableFlag { flag: Str, dry_run: bool } -> FlagEnabled, Writes, ADMIN;
    /// Returns a topic's primary brokers, so that the client can produce to them directly.
    67 "routes" Routes { topic: Str } -> Routes, Reads, PIPELINED;
    /// Returns a consumer group's lag per range, sorted by range number.
    68 "group_lag" GroupLag {
        topic: Str,
        group: Str,
        /// First range number, inclusive.
        from_range: u64,
        max: u32,
    } -> GroupLag, Reads;
    /// Reads batches as stored, for clients that can decompress them.
    69 "fetch_compressed" FetchCompressed(Fetch) -> CompressedBatches, Writes;
    /// Opens a multiplexed push stream. The request's correlation id becomes the stream id.
    70 "open_stream" OpenStream(Subscribe) -> CompressedBatches, Writes;
    /// Commits and returns credit on a multiplexed stream.
    71 "ack_stream" AckStream {
        /// Correlation id of the request that opened the stream.
        stream: u32,
        /// Positions to commit; null commits nothing.
        cursor: Str,
        /// Credit returned, in records.
        count: u32,
        /// How long a member that named its process has held records without finishing one.
        #[codec(trailing)]
        held_ms: u32,
    } -> Empty, Writes, PIPELINED;
    /// Closes a multiplexed stream.
    72 "close_stream" CloseStream {
        /// Correlation id of the request that opened the stream.
        stream: u32,
    } -> Empty, Writes;
    /// Replaces a user's global permissions.
    74 "set_permissions" SetPermissions {
        username: Str,
        #[codec(len = ..=PERMISSIONS_MAX)]
        permissions: Vec<Str>,
    } -> Empty, Writes, ADMIN;
    /// Sets the password of the session's user, who proves the current one.
    75 "change_own_password" ChangeOwnPassword { current_password: Str, new_password: Str } -> Empty, Writes;
    /// Lists one page of the ACL rules that the filter selects. `after` is the previous page's `next`.
    192 "list_rules" ListRules { filter: Box<Filter>, after: Option<Box<Rule>> } -> Rules, Reads, ADMIN;
    /// Adds all of these ACL rules, or none.
    193 "add_rules" AddRules { rules: Vec<Rule> } -> Empty, Writes, ADMIN;
    /// Removes exactly these ACL rules.
    194 "remove_rules" RemoveRules { rules: Vec<Rule> } -> Empty, Writes, ADMIN;
    /// Says whether a user may perform an operation, and what decides that.
    195 "check_access" CheckAccess(Box<crate::access::Question>) -> Decision, Reads, ADMIN;
    /// Creates a user from an Argon2 hash in PHC format.
    76 "import_user" ImportUser {
        username: Str,
        password_hash: Str,
        role: Str,
        #[codec(len = ..=PERMISSIONS_MAX)]
        permissions: Vec<Str>,
    } -> Empty, Writes, ADMIN;
    /// Lists one page of users with their creation and modification times.
    77 "describe_users" DescribeUsers {
        /// The first name, inclusive; null for the first page.
        from: Str,
        /// Page size; 0 selects the default.
        max: u32,
    } -> UserDetails, Reads, ADMIN;
    /// Like `create_user`. The user never exists without the role.
    80 "create_user_with_role" CreateUserWithRole {
        username: Str,
        password: Str,
        role: Str,
        #[codec(len = ..=PERMISSIONS_MAX)]
        permissions: Vec<Str>,
    } -> Empty, Writes, ADMIN;
    /// Reports releases, versions and formats. With `stop`, also counts the segments that need that node.
    78 "upgrade_status" UpgradeStatus { stop: Option<NodeId> } -> UpgradeStatus, Reads, ADMIN;
    /// Permanently raises the machine version to the highest one of any node's build.
    79 "finalize_upgrade" FinalizeUpgrade -> Empty, Writes, ADMIN;
    /// Like `delete_topic`, but frees the name even if a node that may still write to the topic does not answer.
    84 "force_delete_topic" ForceDeleteTopic { topic: Str } -> Empty, Writes;
    /// One step of a backup or a restore.
    85 "backup" Backup(backup::Request) -> Backup, Writes, ADMIN;
    /// Like a reset, for a group that does not exist. `force` is ignored.
    90 "create_group" CreateGroup(ResetGroup) -> GroupReset, Writes;
    /// Returns the lineage and the offsets of a topic's ranges.
    95 "describe_layout" DescribeLayout { topic: Str } -> Layout, Reads;
    /// Reads only the ranges that cover one span of keys.
    96 "fetch_span" FetchSpan(FetchSpan) -> CompressedBatches, Reads;
    /// Returns the time with which this broker dates records.
    97 "cluster_time" ClusterTime -> Time, Reads;
    /// Names the nodes, which explanations and lists of segments give by id. Needs no permission.
    98 "node_names" NodeNames -> NodeNames, Reads;
    /// Creates a topic with its ranges and its own settings, or else nothing.
    110 "create_topic_with" CreateTopicWith {
        topic: Str,
        keyspace_bits: u8,
        /// Number of active ranges, at least 1.
        ranges: u32,
        settings: SettingChanges,
    } -> Empty, Writes;
    /// Changes the named settings of a topic, as `configure` does.
    111 "alter_topic" AlterTopic { topic: Str, settings: SettingChanges } -> Empty, Writes, ADMIN;
    /// Predicts what a change would make retention delete of one topic.
    112 "preview_retention" PreviewRetention(PreviewRetention) -> Policies, Reads, ADMIN;
    /// Lists the topics with records whose limits a `define_policy` would lower.
    113 "preview_policy" PreviewPolicy { name: Str, json: Bytes } -> Policies, Reads, ADMIN;
    /// Changes the named settings of the cluster, a policy or a topic, and keeps the others.
    180 "configure" Configure { scope: ConfigScope, settings: SettingChanges, dry_run: bool } -> Empty, Writes, ADMIN;
    /// Lists the values in effect for the cluster, a policy or a topic, with their sources.
    181 "describe_config" DescribeConfig { scope: ConfigScope } -> Policies, Reads, ADMIN;
    /// Lists the topics with records whose limits a `configure` of the cluster or a policy would lower.
    182 "preview_configure" PreviewConfigure { scope: ConfigScope, settings: SettingChanges } -> Policies, Reads, ADMIN;
    /// Gives up unreadable records of a topic.
    183 "accept_loss" AcceptLoss { topic: Str, loss: types::AcceptedLoss } -> Empty, Writes, ADMIN;
    /// Lists the first of a topic's gaps that no operator has accepted.
    178 "list_gaps" ListGaps { topic: Str } -> Gaps, Reads;
    /// Lets all readers pass gaps that `list_gaps` has returned.
    179 "accept_gaps" AcceptGaps { topic: Str, gaps: Vec<types::LostOffsets> } -> Empty, Writes, ADMIN;
    /// Changes the named quotas of a user, a client id or an address, and keeps the others.
    184 "set_quota" SetQuota {
        entity: Box<types::quota::Entity>,
        rates: SettingChanges,
        dry_run: bool,
    } -> Empty, Writes, ADMIN;
    /// Lists all quotas.
    185 "list_quotas" ListQuotas -> Quotas, Reads, ADMIN;
    /// Lists the largest clients of all nodes. A user who may not describe the cluster gets only their own.
    196 "list_clients" ListClients(Box<crate::clients::Query>) -> Clients, Reads;
    /// Creates a topic whose ranges are Kafka's partitions, and neither split nor merge.
    114 "create_fixed_topic" CreateFixedTopic {
        topic: Str,
        partitions: u32,
        settings: SettingChanges,
        dry_run: bool,
        /// The nodes of each partition, its preferred leader first. If empty, the cluster chooses them.
        #[codec(trailing)]
        assignments: Vec<Vec<types::NodeId>>,
    } -> Empty, Writes;
    /// Adds empty partitions until a topic has `total`. An elastic one that has never split becomes fixed.
    115 "add_partitions" AddPartitions {
        topic: Str,
        total: u32,
        dry_run: bool,
        /// The nodes of each added partition, or empty.
        #[codec(trailing)]
        assignments: Vec<Vec<types::NodeId>>,
    } -> Empty, Writes;
    /// Stops a topic's splits and merges, or allows them again.
    116 "pin_topic" PinTopic { topic: Str, pinned: bool } -> Empty, Writes;
    /// Like `split_range`, also in a pinned topic.
    117 "force_split_range" ForceSplitRange { topic: Str, range: u64 } -> Split, Writes;
    /// Returns a topic's kind, partition count, pin and own settings.
    118 "describe_setup" DescribeSetup { topic: Str } -> Setup, Reads;
    /// Makes a topic elastic again that has become fixed, unless it has grown or holds a transaction.
    119 "make_elastic" MakeElastic { topic: Str } -> Empty, Writes;
    /// Lets the cluster choose the nodes of a topic's manually assigned partitions again.
    214 "auto_assign" AutoAssign { topic: Str } -> Empty, Writes;
    /// Returns what a consumer group's Kafka coordinator knows of it.
    120 "describe_kafka_group" DescribeKafkaGroup { topic: Str, group: Str } -> KafkaGroup, Reads;
    /// Reads exactly the record with this id.
    121 "fetch_record" FetchRecord { topic: Str, id: Bytes } -> CompressedBatches, Reads;
    /// Returns the cursor before the record with this id. Other ranges start at that record's append time.
    122 "seek_record" SeekRecord {
        topic: Str,
        id: Bytes,
        /// Whether that time is the [end](crate::scan::TimeBound::End) of a period. It is sent only if set.
        #[codec(trailing, valid = bool::clone)]
        is_end: bool,
    } -> Cursor, Reads;
    /// Lists a topic's partitions from the number `from` on, with their offsets, leaders and replicas.
    200 "list_partitions" ListPartitions { topic: Str, from: u32, max: u32 } -> Partitions, Reads;
    /// Reads exactly the record that a Kafka consumer gets at this partition and offset.
    201 "fetch_offset" FetchOffset { topic: Str, partition: u32, offset: u64 } -> CompressedBatches, Reads;
    /// Like `reset_group`, for one partition of a fixed topic. The others keep their positions.
    202 "reset_partition" ResetPartition {
        reset: Box<ResetGroup>,
        partition: u32,
        /// The next offset to read, instead of the reset's cursor or source group.
        offset: Option<u64>,
    } -> GroupReset, Writes;
    /// Makes a member's stream continue after `cursor`, because the client has dropped the later records.
    125 "rewind_stream" RewindStream {
        stream: u32,
        /// The position after the last record that the application received on this stream; null for none.
        cursor: Str,
    } -> Empty, Writes;
    /// Removes a member from its consumer group, and tells it.
    126 "evict_member" EvictMember { topic: Str, group: Str, member: Str } -> Empty, Writes;
    /// Returns the next uncommitted records of a consumer group, for one page of the topic's current ranges.
    130 "next_records" NextRecords {
        topic: Str,
        group: Str,
        /// Selects the current ranges that share keys with any of these. Empty selects all.
        #[codec(len = ..=crate::response::NextRecords::RANGES_MAX)]
        ranges: Vec<u64>,
        /// First range number, inclusive.
        from_range: u64,
    } -> NextRecords, Reads;
    /// Moves a consumer group past one of its next uncommitted records.
    131 "skip_record" SkipRecord { topic: Str, group: Str, id: Str } -> Skipped, Writes;
    /// Returns a consumer group's measured state and rates.
    135 "group_progress" GroupProgress { topic: Str, group: Str } -> GroupProgress, Reads;
    /// Returns a share group's locks, redeliveries and dead records on a topic.
    136 "describe_share_group" DescribeShareGroup { topic: Str, group: Str } -> ShareGroup, Reads;
    /// Makes the records that dead letters name available again to their share group.
    137 "redeliver" Redeliver(Box<crate::redelivery::Redeliver>) -> Redelivered, Writes;
    /// Lists consumer groups with their last measured states: all, or those with this topic or name.
    213 "list_group_states" ListGroupStates {
        topic: Str,
        group: Str,
        /// The previous page's `next`.
        from: Option<Box<(Bytes, Bytes)>>,
    } -> GroupRows, Reads;
    /// Lists the oldest unfinished Kafka transactions: all, or those with this topic or transactional id.
    210 "list_transactions" ListTransactions { topic: Str, id: Str } -> Transactions, Reads;
    /// Aborts the transaction with this `number`, as its timeout would.
    211 "abort_transaction" AbortTransaction { id: Str, number: u64 } -> Empty, Writes;
    /// Says from which offsets on open transactions keep a topic's records from its readers.
    212 "describe_withheld" DescribeWithheld { topic: Str } -> Withheld, Reads;
    /// One step of a topic's import from Kafka.
    140 "import" Import { target: import::Target, step: import::Step } -> Import, Writes, ADMIN;
    /// Appends Kafka batches at their original offsets.
    141 "import_append" ImportAppend(import::Append) -> Stored, Writes, ADMIN, PIPELINED;
    /// One step of the management of tiered storage.
    150 "tier" Tier(crate::tier::Request) -> Tier, Writes, ADMIN;
    /// Lists deleted topics, sorted by name and id.
    151 "list_trash" ListTrash {
        /// Selects the topics that had this name; null selects all.
        topic: Str,
        after: Option<(Bytes, TopicId)>,
        max: u32,
    } -> Trash, Reads;
    /// Takes a topic out of the trash. Without an id, it takes the last one that was deleted under that name.
    /// `force` overrides `consumers_may_skip`.
    152 "undelete_topic" UndeleteTopic { topic: Str, id: Option<TopicId>, force: bool } -> Empty, Writes;
    /// Permanently removes the trashed topic with this id, or without an id the topic that has the name.
    153 "purge_topic" PurgeTopic { topic: Str, id: Option<TopicId>, force: bool } -> Empty, Writes;
    /// Returns the state of tiered storage and of its backups. It sends no request to the location.
    156 "tier_status" TierStatus -> TierStatus, Reads;

    aliases:
    /// A `ProduceIdempotent` that is appended only if a given earlier request is stored.
    73 "produce_after" ProduceAfter -> Stored, Writes, PIPELINED;
    /// A `ProduceIdempotent` that says how it is divided among the partitions of a fixed topic.
    171 "produce_routed" ProduceRouted -> Stored, Writes, PIPELINED;
}

impl ApiKey {
    /// All operations, sorted by number.
    pub const ALL: [Self; Self::COUNT] = {
        let mut all = [Self::Auth; Self::COUNT];
        let mut found = 0;
        let mut number = 0;
        while found < all.len() {
            if let Some(key) = Self::from_number(number) {
                all[found] = key;
                found += 1;
            }
            number += 1;
        }
        all
    };

    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// A connection's first frame must be an authentication operation, and later frames must not.
    #[must_use]
    pub fn is_authentication(self) -> bool {
        self.properties() & AUTHENTICATION != 0
    }

    /// Whether the operation asks for no change, so that it is safe to repeat when its outcome is unknown.
    #[must_use]
    pub fn only_reads(self) -> bool {
        self.effect() == Effect::Reads
    }

    /// Whether the operation requires an administrator regardless of its payload.
    #[must_use]
    pub fn requires_admin(self) -> bool {
        self.properties() & ADMIN != 0
    }

    /// Whether a request may be in flight together with other such requests on the same connection.
    #[must_use]
    pub fn is_pipelined(self) -> bool {
        self.properties() & PIPELINED != 0
    }

    pub(crate) fn ignores_payload(self) -> bool {
        self.properties() & IGNORES_PAYLOAD != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_key_numbers_round_trip_and_are_stable() {
        assert!(ApiKey::ALL.is_sorted_by(|a, b| a.number() < b.number()));
        for number in 0..=u16::MAX {
            let key = ApiKey::ALL.into_iter().find(|key| key.number() == number);
            assert_eq!(ApiKey::from_number(number), key);
        }
        let actual: Vec<u16> = ApiKey::ALL.iter().map(|key| key.number()).collect();
        let expected = (0..=16).chain(31..=38).chain(40..=80).chain([84, 85, 90]).chain(95..=98);
        assert_eq!(
            actual,
            expected
                .chain(110..=122)
                .chain([125, 126, 130, 131, 135, 136, 137, 140, 141, 150])
                .chain(151..=153)
                .chain([156, 170, 171])
                .chain(178..=185)
                .chain(192..=196)
                .chain(200..=202)
                .chain(210..=214)
                .chain([219, 220])
                .collect::<Vec<_>>()
        );
    }
}
