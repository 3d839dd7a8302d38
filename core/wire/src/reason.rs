//! Error reasons, with the retry advice and possible side effects of each.
//!
//! Clients compare reason tokens byte for byte, so a token is never renamed or reused. If several operations
//! can return a token, its classification is the one that is safe for all of them.
//!
//! An error that a produce can get after routing has an unknown effect: if the request spans ranges, other
//! ranges may have stored their sub-batches. All records are routed before any is appended.

/// Each entry is `Name = token, retry, effect, closes => next step`. Users see its doc comment.
macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $name:ident = $token:literal, $retry:expr, $effect:expr,
        closes: $closes:literal => $next_step:literal,)*) => {
        /// Why a request failed. A test keeps the table in `docs/reference/protocol.md` in sync with this
        /// list.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[doc = $doc])+ $name,)*
        }

        impl Reason {
            /// All reasons, sorted by token.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The token on the wire.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $token,)*
                }
            }

            /// The cause, in full sentences. Unlike the token, the wording may change between releases.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+).trim_start(),)*
                }
            }

            /// When a retry of the same request may succeed.
            #[must_use]
            pub fn retry(self) -> Retry {
                match self {
                    $(Self::$name => $retry,)*
                }
            }

            /// The possible side effects of a request that failed with this reason.
            #[must_use]
            pub fn effect(self) -> Effect {
                match self {
                    $(Self::$name => $effect,)*
                }
            }

            /// Whether the broker always closes the connection after this error. It also closes it after any
            /// error that fails authentication or terminates a subscription.
            #[must_use]
            pub fn closes_connection(self) -> bool {
                match self {
                    $(Self::$name => $closes,)*
                }
            }

            /// What a user or operator should do about the error.
            #[must_use]
            pub fn next_step(self) -> &'static str {
                match self {
                    $(Self::$name => $next_step,)*
                }
            }
        }
    };
}

reasons! {
    /// The user is locked out after too many failed logins.
    AccountLocked = "account_locked", Retry::AfterChange, Effect::None, closes: true =>
        "Wait for the lockout to expire, or ask an administrator to run `malachi user unlock USER`.",
    /// The topic already exists.
    AlreadyExists = "already_exists", Retry::Never, Effect::None, closes: false =>
        "Use the existing topic or another name. `malachi topic create --if-not-exists` accepts an existing \
         topic.",
    /// The client sent a request before logging in.
    AuthRequired = "auth_required", Retry::Never, Effect::None, closes: true =>
        "Authenticate in the first frame of the connection.",
    /// The range covers a single hash value, so it cannot be split.
    CannotSplit = "cannot_split", Retry::Never, Effect::None, closes: false =>
        "Spread the load over more keys, or create a topic with more `--keyspace-bits`.",
    /// The broker has too many connections from this IP address or user.
    ConnectionLimitExceeded = "connection_limit_exceeded", Retry::AfterChange, Effect::None, closes: true =>
        "Close idle clients, or raise the broker's `MALACHI_MAX_CONN_PER_IP` or `MALACHI_MAX_TOTAL_CONN`.",
    /// The topic was not undeleted, restored or imported, because running Kafka consumers could skip records: they
    /// were told that they have no offsets, or may hold those of another topic that had the name.
    ConsumersMaySkip = "consumers_may_skip", Retry::Never, Effect::None, closes: false =>
        "Stop the topic's Kafka consumers, repeat the command with `--force`, and start them again. They resume at \
         their committed offsets.",
    /// Records are lost, and no operator has accepted that.
    DataLoss = "data_loss", Retry::Never, Effect::None, closes: false =>
        "See `malachi explain topic TOPIC`. Restore a replica, or give the records up with `malachi topic \
         accept-loss TOPIC`.",
    /// Topic deletion is disabled.
    DeletionDisabled = "deletion_disabled", Retry::Never, Effect::None, closes: false =>
        "Allow it with `malachi config set delete.topic.enable=true`.",
    /// A node is down or its build does not support the feature flag.
    FlagUnsupported = "flag_unsupported", Retry::AfterChange, Effect::None, closes: false =>
        "Upgrade or restart those nodes, or remove them with `malachi cluster remove NODE`, then retry.",
    /// The request exceeds the broker's maximum request size.
    FrameTooLarge = "frame_too_large", Retry::Never, Effect::None, closes: true =>
        "Send smaller batches or records, or raise the broker's `MALACHI_MAX_FRAME_SIZE`. An import or a restore \
         needs a `MALACHI_MEMORY_LIMIT` of 16 times its largest batch.",
    /// The broker has reached its connection limit.
    GlobalLimitExceeded = "global_limit_exceeded", Retry::AfterChange, Effect::None, closes: true =>
        "Connect to another broker, or raise `MALACHI_MAX_TOTAL_CONN`.",
    /// The consumer group has running consumers.
    GroupActive = "group_active", Retry::AfterChange, Effect::None, closes: false =>
        "Stop its consumers; see `malachi group describe TOPIC GROUP`. If all are native members, a reset can \
         use `--force`.",
    /// The consumer group was reset or deleted after this consumer started to read.
    GroupReset = "group_reset", Retry::Never, Effect::None, closes: false =>
        "Discard the saved position, and read again from the group's committed position.",
    /// The available nodes cannot meet the topic's placement constraints or minimum of failure domains.
    InsufficientDomains = "insufficient_domains", Retry::AfterChange, Effect::Unknown, closes: false =>
        "Restore missing nodes (`malachi cluster status`), or relax the rules (`malachi policy get`).",
    /// The broker failed unexpectedly.
    InternalError = "internal_error", Retry::BackOff, Effect::Unknown, closes: false =>
        "Retry. If it fails again, report a bug and include the broker's log.",
    /// The ACL pattern is invalid, the request has over 2 MiB of ACLs, or their table is full.
    InvalidAcl = "invalid_acl", Retry::Never, Effect::None, closes: false =>
        "Use a topic or group name, or a prefix followed by `*`. Quote the pattern in the shell.",
    /// A replica assignment names a node that is not active, or breaks a hard placement rule or the policy's factor.
    InvalidAssignment = "invalid_assignment", Retry::AfterChange, Effect::None, closes: false =>
        "Choose other nodes. See `malachi cluster status` and `malachi policy get`.",
    /// An imported batch is corrupt, out of order or older than Kafka 0.11, or has a record above 56 MiB.
    InvalidBatch = "invalid_batch", Retry::Never, Effect::None, closes: false =>
        "Delete the source's records up to that batch, or leave the topic out of the import.",
    /// The user name or password is wrong, or the token or certificate was not accepted.
    InvalidCredentials = "invalid_credentials", Retry::Never, Effect::None, closes: true =>
        "Set `MALACHI_USER` and `MALACHI_PASS`, or use `--user` and `--password-stdin`. For a token or \
         certificate, the broker's audit log has the cause.",
    /// The cursor (read position) is corrupt, predates a restore, was not issued for this topic, or lies beyond
    /// its end.
    InvalidCursor = "invalid_cursor", Retry::Never, Effect::None, closes: false =>
        "Restart the consumer without its saved cursor, or set a group's position with `malachi group \
         reset`.",
    /// The feature flag name is invalid.
    InvalidFlag = "invalid_flag", Retry::Never, Effect::None, closes: false =>
        "Use a name from `malachi cluster flag list`.",
    /// The consumer group or member name is missing or invalid.
    InvalidGroup = "invalid_group", Retry::Never, Effect::None, closes: false =>
        "Use at most 255 characters from `A-Z a-z 0-9 . _ @ : / + -`, other than `.` and `..`.",
    /// The ACL entry has an invalid operation.
    InvalidOperation = "invalid_operation", Retry::Never, Effect::None, closes: false =>
        "Use one that `malachi acl grant --help` lists.",
    /// The partition count is not above the current one, or exceeds the limit.
    InvalidPartitions = "invalid_partitions", Retry::Never, Effect::None, closes: false =>
        "Ask for at most 16,384 partitions as an operator, or 1,024 as another user.",
    /// The new password is empty, too short or too common.
    InvalidPassword = "invalid_password", Retry::Never, Effect::None, closes: false =>
        "Use at least 8 characters, or the broker's `MALACHI_MIN_PASSWORD_LEN`. Avoid the user name, common \
         words, repetitions and sequences.",
    /// The request has invalid permissions (allowed: admin, produce, consume).
    InvalidPermissions = "invalid_permissions", Retry::Never, Effect::None, closes: false =>
        "Pass a comma-separated list of allowed permissions to `--perms`.",
    /// The storage policy has an invalid name or setting.
    InvalidPolicy = "invalid_policy", Retry::Never, Effect::None, closes: false =>
        "Use a name of 1 to 128 characters from `A-Z a-z 0-9 . _ @ : / + -`, and `--read-max-age-ms` \
         only with `--unread-max-age-ms`. Keep `--min-domains` within the replication factor.",
    /// The quota is invalid, or the table of quotas is full.
    InvalidQuota = "invalid_quota", Retry::Never, Effect::None, closes: false =>
        "See `malachi quota set --help`, and remove unused quotas.",
    /// The record id is mistyped, predates a restore, or belongs to another topic or to a deleted topic of the
    /// same name.
    InvalidRecordId = "invalid_record_id", Retry::Never, Effect::None, closes: false =>
        "Copy the whole id, and check the name of the topic.",
    /// The replication factor is above the number of active nodes, or below a strict minimum of failure domains.
    InvalidReplicationFactor = "invalid_replication_factor", Retry::AfterChange, Effect::None, closes: false =>
        "Choose another factor, or add nodes. See `malachi cluster status`.",
    /// The request has an invalid role (allowed: viewer, operator, admin, none).
    InvalidRole = "invalid_role", Retry::Never, Effect::None, closes: false =>
        "Assign an allowed role with `malachi user role USER ROLE`.",
    /// The cluster has no such setting, or the value is invalid or contradicts another.
    InvalidSetting = "invalid_setting", Retry::Never, Effect::None, closes: false =>
        "List the settings with `malachi config get`. Keep `placement.min.domains` within `replication.factor`, \
         `group.session.timeout.ms` within `group.hand.over.timeout.ms`, and `consumer.*` between \
         `group.consumer.min.*` and `group.consumer.max.*`. No maximum size may be below `retention.bytes`.",
    /// A record's timestamp lies further in the future than its topic allows, which is an hour by default.
    InvalidTimestamp = "invalid_timestamp", Retry::Never, Effect::None, closes: false =>
        "Give timestamps in milliseconds, and check the producer's clock. The topic's config \
         `message.timestamp.after.max.ms` sets the limit.",
    /// The topic name is invalid.
    InvalidTopicName = "invalid_topic_name", Retry::Never, Effect::None, closes: false =>
        "Use 1 to 249 characters from `A-Z a-z 0-9 . _ -`, other than `.` and `..`.",
    /// A topic setting is unknown, repeated or out of range.
    InvalidTopicSetting = "invalid_topic_setting", Retry::Never, Effect::None, closes: false =>
        "See `malachi topic alter --help` for the settings and their values.",
    /// The user name is invalid.
    InvalidUsername = "invalid_username", Retry::Never, Effect::None, closes: false =>
        "Use 1 to 512 bytes of UTF-8 without control characters, other than `.`, `..` and `*`.",
    /// The number of metadata shards (vnodes) is out of range.
    InvalidVnodeCount = "invalid_vnode_count", Retry::Never, Effect::None, closes: false =>
        "Use 1 to 4096 vnodes.",
    /// Kafka consumers are reading the topic as this group. They would skip or repeat records if another client moved
    /// its offsets.
    KafkaGroupActive = "kafka_group_active", Retry::AfterChange, Effect::None, closes: false =>
        "Use another group name, or stop those consumers first. `malachi group describe TOPIC GROUP` lists them.",
    /// Every record of a compacted topic needs a key.
    KeyRequired = "key_required", Retry::Never, Effect::None, closes: false =>
        "Give each record a key, or produce to a topic that is not compacted.",
    /// The change would lock out the last administrator.
    LastAdministrator = "last_administrator", Retry::AfterChange, Effect::None, closes: false =>
        "First give the `admin` permission to another user who has a password: `malachi user perms USER admin`.",
    /// No other node is active to take over this node's data.
    LastNode = "last_node", Retry::AfterChange, Effect::None, closes: false =>
        "Add a node first; see `malachi cluster add`.",
    /// The broker could not decode the request.
    MalformedRequest = "malformed_request", Retry::Never, Effect::None, closes: false =>
        "Check that the client and broker versions are compatible. If they are, report a bug in the client.",
    /// An operator removed the member from its consumer group.
    MemberEvicted = "member_evicted", Retry::AfterChange, Effect::None, closes: false =>
        "Join again once the application is ready for records.",
    /// A newer process has joined the consumer group under the same member name, and has replaced this one.
    MemberFenced = "member_fenced", Retry::Never, Effect::None, closes: false =>
        "Give each process its own member name, or omit the name to have one generated.",
    /// Another user's process has this member name in the consumer group.
    MemberNameTaken = "member_name_taken", Retry::AfterChange, Effect::None, closes: false =>
        "Choose another member name, or stop that process; see `malachi group describe TOPIC GROUP`.",
    /// The topic's metadata is moving to another metadata shard.
    Migrating = "migrating", Retry::Soon, Effect::Unknown, closes: false =>
        "Retry shortly. `malachi cluster ring` shows the move.",
    /// Certificate authentication is disabled.
    MtlsAuthDisabled = "mtls_auth_disabled", Retry::Never, Effect::None, closes: true =>
        "Log in with a user name and password, or set the broker's `MALACHI_MTLS_AUTH`.",
    /// The listener does not check client certificates.
    MtlsAuthUnavailable = "mtls_auth_unavailable", Retry::Never, Effect::None, closes: true =>
        "Set the broker's `MALACHI_TLS_VERIFY=verify_peer`.",
    /// No live broker can store a new segment.
    NoBrokers = "no_brokers", Retry::BackOff, Effect::Unknown, closes: false =>
        "Look for dead, draining or full nodes with `malachi cluster status` and `malachi explain node \
         NODE`.",
    /// The client presented no certificate.
    NoPeerCertificate = "no_peer_certificate", Retry::Never, Effect::None, closes: true =>
        "Present a client certificate, or log in with a password.",
    /// A majority of the replicas did not acknowledge the write.
    NoQuorum = "no_quorum", Retry::BackOff, Effect::Unknown, closes: false =>
        "Restore the nodes that `malachi cluster status` shows as down, then retry. `malachi explain topic \
         TOPIC` shows what blocks writes.",
    /// The cluster is still bootstrapping and has no metadata shards yet.
    NoRing = "no_ring", Retry::BackOff, Effect::None, closes: false =>
        "Check that the nodes in `MALACHI_SEED_NODES` are running, then retry.",
    /// The topic has no such group.
    NoSuchGroup = "no_such_group", Retry::AfterChange, Effect::None, closes: false =>
        "See `malachi group list TOPIC`. If its consumers stop before their first commit, use `malachi group \
         create`.",
    /// The topic has no such gap, no object of it can have that round, or no segment has that token.
    NoSuchLoss = "no_such_loss", Retry::Never, Effect::None, closes: false =>
        "Repeat `malachi topic accept-loss TOPIC`, or take the round or the token from `malachi explain`.",
    /// The consumer group has no native member of that name.
    NoSuchMember = "no_such_member", Retry::AfterChange, Effect::None, closes: false =>
        "See `malachi group describe TOPIC GROUP`. A Kafka member cannot be evicted; stop its process.",
    /// The node is unknown or was removed.
    NoSuchNode = "no_such_node", Retry::AfterChange, Effect::None, closes: false =>
        "See `malachi cluster status` for the list of nodes.",
    /// The topic is not fixed, or has fewer partitions than the request names.
    NoSuchPartition = "no_such_partition", Retry::Never, Effect::None, closes: false =>
        "Only a fixed topic has partitions to choose from, and they are numbered from 0. See \
         `malachi topic describe TOPIC`.",
    /// The storage policy does not exist.
    NoSuchPolicy = "no_such_policy", Retry::AfterChange, Effect::None, closes: false =>
        "See `malachi policy list`, or create the policy with `malachi policy define`.",
    /// The topic has no range with that ID.
    NoSuchRange = "no_such_range", Retry::Never, Effect::None, closes: false =>
        "See `malachi range list TOPIC`.",
    /// The topic has never had a record with that id.
    NoSuchRecord = "no_such_record", Retry::Never, Effect::None, closes: false =>
        "Use an id that a consumer or an acknowledgement reported.",
    /// The connection has no open stream with that ID.
    NoSuchStream = "no_such_stream", Retry::Never, Effect::None, closes: false =>
        "Subscribe again.",
    /// The topic does not exist.
    NoSuchTopic = "no_such_topic", Retry::AfterChange, Effect::None, closes: false =>
        "See `malachi topic list`, or create the topic with `malachi topic create TOPIC`.",
    /// That transaction is not open. It may have committed.
    NoSuchTransaction = "no_such_transaction", Retry::Never, Effect::None, closes: false =>
        "List the open transactions again.",
    /// The node was never drained or still holds replicas.
    NodeNotDrained = "node_not_drained", Retry::AfterChange, Effect::None, closes: false =>
        "Run `malachi cluster drain NODE --wait` first. Use `--force` only for a permanently dead node: \
         data with no other replica is lost.",
    /// The two ranges cannot be merged, because they are not the two halves of one split.
    NotBuddies = "not_buddies", Retry::Never, Effect::None, closes: false =>
        "Choose two adjacent, equally sized halves from `malachi range list TOPIC`.",
    /// Fewer replicas than the topic's `min.insync.replicas` can store the write.
    NotEnoughReplicas = "not_enough_replicas", Retry::BackOff, Effect::Unknown, closes: false =>
        "Restore the nodes that `malachi cluster status` shows as down, or lower the setting, then retry.",
    /// The topic's import is finished, or the topic does not come from this source.
    NotImporting = "not_importing", Retry::Never, Effect::None, closes: false =>
        "See `malachi topic describe TOPIC`. To import the topic again, delete it first.",
    /// This node does not hold the cluster Raft leader's lease for changing metadata shards.
    NotLeaseHolder = "not_lease_holder", Retry::Soon, Effect::None, closes: false =>
        "Retry, or connect to the leader shown by `malachi cluster status`.",
    /// The record was not skipped, because the consumer group has uncommitted records before it, or because it has
    /// not failed in the share group.
    NotNextRecord = "not_next_record", Retry::AfterChange, Effect::None, closes: false =>
        "List the records that can be skipped with `malachi group skip TOPIC GROUP`.",
    /// This node no longer coordinates the member's consumer group.
    NotOwner = "not_owner", Retry::Soon, Effect::None, closes: false =>
        "Retry shortly, to reach the new group coordinator.",
    /// The next records are in the cluster's object store, which has failed or not answered in time.
    ObjectStoreUnavailable = "object_store_unavailable", Retry::BackOff, Effect::None, closes: false =>
        "Retry. The broker's log has the object store's error; see also `malachi tier status`.",
    /// The next records are in an object that is missing or corrupt in the cluster's object store.
    ObjectUnreadable = "object_unreadable", Retry::BackOff, Effect::None, closes: false =>
        "Restore the object that the broker's log names, or give it up with `malachi topic accept-loss`.",
    /// Token authentication is disabled.
    OidcAuthDisabled = "oidc_auth_disabled", Retry::Never, Effect::None, closes: true =>
        "Log in with a user name and password, or set the broker's `MALACHI_OIDC_AUTH`.",
    /// Token authentication is not configured.
    OidcMisconfigured = "oidc_misconfigured", Retry::Never, Effect::None, closes: true =>
        "See the broker's log: an `OIDC` setting is unusable, or the provider has not supplied its keys.",
    /// The producer's previous batch is not stored yet.
    OutOfOrder = "out_of_order", Retry::Soon, Effect::None, closes: false =>
        "Resend the unacknowledged batches in order.",
    /// The retry is older than the deduplication window, so the broker cannot tell whether an earlier attempt
    /// stored all of its records.
    OutOfWindow = "out_of_window", Retry::AfterChange, Effect::Unknown, closes: false =>
        "Check which records the topic has, or resend them and accept duplicates.",
    /// The broker is saturated or has reached a capacity limit; nothing was stored.
    Overloaded = "overloaded", Retry::BackOff, Effect::None, closes: false =>
        "Retry with backoff, or reduce the load. At the limit of users, ACL entries, policies or group \
         members, remove some first.",
    /// The user lacks permission for the operation.
    PermissionDenied = "permission_denied", Retry::Never, Effect::None, closes: false =>
        "Log in as another user with `--user`, or ask an administrator to check `malachi user list` and \
         `malachi acl list USER`. A consumer group may need `malachi acl grant USER group GROUP`.",
    /// The cluster could not commit the change to its metadata.
    PersistFailed = "persist_failed", Retry::BackOff, Effect::Unknown, closes: false =>
        "Check with `malachi cluster status` that a majority of the nodes is up, then retry.",
    /// A topic is bound to the storage policy.
    PolicyInUse = "policy_in_use", Retry::AfterChange, Effect::None, closes: false =>
        "Run `malachi policy unbind` for each such topic, or use `--force`.",
    /// The topic is bound to a storage policy that would override this setting.
    PolicyViolation = "policy_violation", Retry::AfterChange, Effect::None, closes: false =>
        "See what it sets with `malachi config get --topic TOPIC`. Change the policy, or unbind the topic.",
    /// The saved or committed position is beyond the end of the log, where new records would be skipped.
    PositionBeyondEnd = "position_beyond_end", Retry::AfterChange, Effect::None, closes: false =>
        "Seek by time instead of using the saved position, or set a group's position with `malachi group \
         reset`.",
    /// The member held records and finished none within its processing timeout, so it lost its assignment.
    ProcessingTimeout = "processing_timeout", Retry::AfterChange, Effect::None, closes: false =>
        "Find what blocks the application, or raise the consumer's processing timeout.",
    /// A producer with the same ID and a newer epoch has replaced this one.
    ProducerFenced = "producer_fenced", Retry::Never, Effect::None, closes: false =>
        "Stop this producer, or create a new one.",
    /// The producer's deduplication state no longer covers this sequence. This attempt stored nothing, but an
    /// earlier one may have.
    ProducerForgotten = "producer_forgotten", Retry::Never, Effect::None, closes: false =>
        "Check whether the topic has the records, then continue with a new producer.",
    /// The cluster would have more partitions (or ranges) than its memory limit allows. Those of deleted topics
    /// count until they are purged.
    RangeLimit = "range_limit", Retry::AfterChange, Effect::None, closes: false =>
        "Ask for fewer, delete unused topics and purge them from the trash (`malachi topic purge`), or raise \
         `MALACHI_MEMORY_LIMIT`.",
    /// This IP address has had too many failed logins.
    RateLimitExceeded = "rate_limit_exceeded", Retry::AfterChange, Effect::None, closes: true =>
        "Wait a minute and retry, or raise the broker's `MALACHI_AUTH_RATE_LIMIT`.",
    /// The user exceeded its quota; nothing was stored.
    RateLimited = "rate_limited", Retry::AfterChange, Effect::None, closes: false =>
        "Slow down, or raise the broker's `MALACHI_PUBLISH_RATE_LIMIT`. Topics are created and deleted within \
         `controller_mutation_rate`; see `malachi quota list`.",
    /// A partition of the topic is being reassigned.
    Reassigning = "reassigning", Retry::AfterChange, Effect::None, closes: false =>
        "Wait until `kafka-reassign-partitions --list` no longer shows the topic, or cancel its reassignment.",
    /// Retention or compaction has deleted the record with that id.
    RecordExpired = "record_expired", Retry::Never, Effect::None, closes: false =>
        "Start from a time or from the beginning instead.",
    /// The range is no longer active: it was split, merged or sealed.
    Sealed = "sealed", Retry::Soon, Effect::Unknown, closes: false =>
        "See `malachi range list TOPIC` for the active ranges, then retry.",
    /// The broker is shutting down.
    ServerShutdown = "server_shutdown", Retry::BackOff, Effect::Unknown, closes: true =>
        "Connect to another broker (see `--fallback-brokers`), or retry after the restart.",
    /// The token that the connection logged in with has expired.
    SessionExpired = "session_expired", Retry::Soon, Effect::None, closes: true =>
        "Connect again with a new token. `--token-file` is read again for every connection.",
    /// The broker cannot confirm its users and permissions with a majority of the cluster.
    StalePermissions = "stale_permissions", Retry::BackOff, Effect::None, closes: false =>
        "Use another broker, or restore the nodes that are down or unreachable. The broker's `/ready` needs \
         no login and shows whether it has a quorum.",
    /// A broker disk is full, failing or corrupt.
    Storage = "storage", Retry::BackOff, Effect::Unknown, closes: false =>
        "Check the broker's log and `malachi explain node NODE`, then free space or replace the disk.",
    /// The cluster is full: too few brokers have disk space for the records.
    StorageFull = "storage_full", Retry::BackOff, Effect::Unknown, closes: false =>
        "Grow the volumes that `malachi cluster status` names, delete a topic or shorten retention, then \
         retry.",
    /// The client closed the stream.
    StreamClosed = "stream_closed", Retry::Never, Effect::None, closes: false =>
        "Subscribe again to continue.",
    /// The broker could not complete the request in time.
    Timeout = "timeout", Retry::BackOff, Effect::Unknown, closes: false =>
        "Look for slow or unreachable nodes with `malachi cluster status`, then retry.",
    /// A topic's writes would need more nodes than remain active, because of a drain or of `min.insync.replicas`.
    TooFewNodes = "too_few_nodes", Retry::AfterChange, Effect::None, closes: false =>
        "Add a node first, or choose a lower setting. A dry run of a drain names the topic and the alternatives.",
    /// The topic has reached its consumer group limit.
    TooManyGroups = "too_many_groups", Retry::AfterChange, Effect::None, closes: false =>
        "Delete unused groups with `malachi group delete`, or deleted topics with `malachi topic purge`.",
    /// The topic has reached its range limit.
    TooManyRanges = "too_many_ranges", Retry::AfterChange, Effect::None, closes: false =>
        "Merge ranges with `malachi range merge`. If that is refused too, use a new topic.",
    /// The connection has reached its stream limit.
    TooManyStreams = "too_many_streams", Retry::AfterChange, Effect::None, closes: false =>
        "Close a subscription, or open another connection.",
    /// A broker or a metadata shard would exceed its topic limit. Deleted topics count until they are purged.
    TooManyTopics = "too_many_topics", Retry::AfterChange, Effect::None, closes: false =>
        "Delete unused topics and purge them from the trash (`malachi topic purge`), raise \
         `MALACHI_MEMORY_LIMIT`, or use more metadata shards (see `malachi cluster reshard`).",
    /// The topic has explicit replica assignments, which decide its replication factor.
    TopicAssigned = "topic_assigned", Retry::Never, Effect::None, closes: false =>
        "Change the factor with `kafka-reassign-partitions`, or give the assignments up with `malachi topic alter \
         --auto-assign`.",
    /// The topic's deletion is not finished, because a node that may still write to it has not answered.
    TopicDeleting = "topic_deleting", Retry::BackOff, Effect::Unknown, closes: false =>
        "Restore the nodes that `malachi explain topic TOPIC` names, then retry. If they are stopped, \
         `malachi topic delete TOPIC --force` is safe.",
    /// The topic has fixed partitions, which neither split nor merge.
    TopicFixed = "topic_fixed", Retry::Never, Effect::None, closes: false =>
        "Add partitions with `malachi topic alter TOPIC --partitions N`. `--elastic` works only for a topic \
         that was created elastic and has not grown.",
    /// The topic has had Kafka transactions, whose markers must be able to follow their records.
    TopicHasTransactions = "topic_has_transactions", Retry::Never, Effect::None, closes: false =>
        "It cannot be sealed or made elastic. To stop writes, revoke `produce`. To unpin or split it, first \
         stop the applications that commit its offsets in transactions.",
    /// The topic is being imported from Kafka, so it cannot be written to, sealed or given more partitions.
    TopicImporting = "topic_importing", Retry::AfterChange, Effect::None, closes: false =>
        "Stop the source's clients, and run `malachi import kafka --finish`.",
    /// The topic is elastic and has had several ranges, so it cannot be given empty partitions.
    TopicNotFixed = "topic_not_fixed", Retry::Never, Effect::None, closes: false =>
        "Split its ranges with `malachi topic alter TOPIC --ranges N`, or create a topic with `--partitions`.",
    /// The topic is pinned, so its ranges neither split nor merge.
    TopicPinned = "topic_pinned", Retry::Never, Effect::None, closes: false =>
        "Use `malachi range split --force` or `malachi topic alter TOPIC --unpin`.",
    /// A topic's metadata does not fit in a Raft snapshot, so it cannot move to another metadata shard.
    TopicTooLarge = "topic_too_large", Retry::AfterChange, Effect::None, closes: false =>
        "Delete unused consumer groups or shorten retention on the largest topics in `malachi topic list`.",
    /// The metadata or replicas that the request needs are unavailable, usually because a leader election is
    /// in progress or too many nodes are down.
    Unavailable = "unavailable", Retry::BackOff, Effect::Unknown, closes: false =>
        "Retry in a few seconds. If it persists, run `malachi cluster status` and restore the nodes that \
         are down.",
    /// The change is stored, but a vnode has not confirmed it and may still finish deletions that it began under
    /// the old limits.
    Unconfirmed = "unconfirmed", Retry::BackOff, Effect::Unknown, closes: false =>
        "Restore the nodes that are down, then repeat the change.",
    /// The frame is not allowed on a connection that is a push stream.
    UnexpectedFrame = "unexpected_frame", Retry::Never, Effect::None, closes: false =>
        "Send the request on another connection.",
    /// The broker does not support this operation.
    UnknownApiKey = "unknown_api_key", Retry::Never, Effect::None, closes: false =>
        "Upgrade the broker, or use a client of the same version.",
    /// The leader replica did not respond.
    Unreachable = "unreachable", Retry::BackOff, Effect::Unknown, closes: false =>
        "Retry after the failover. If it persists, see `malachi cluster status` and `malachi explain topic \
         TOPIC`.",
    /// The topic is sealed and accepts no more records.
    Unroutable = "unroutable", Retry::Never, Effect::None, closes: false =>
        "Produce to another topic. Sealing is permanent.",
    /// The broker does not support a requested feature, or the response would exceed the frame limit.
    Unsupported = "unsupported", Retry::Never, Effect::None, closes: false =>
        "Upgrade the broker, or request less data.",
    /// The operation needs a newer machine version, and the rolling upgrade is not finished.
    UpgradePending = "upgrade_pending", Retry::AfterChange, Effect::None, closes: false =>
        "Resolve what `malachi upgrade check` reports, run `malachi upgrade finalize`, then retry.",
    /// The user already exists.
    UserExists = "user_exists", Retry::Never, Effect::None, closes: false =>
        "Choose another name, or change the password with `malachi user passwd`.",
    /// The user does not exist.
    UserNotFound = "user_not_found", Retry::Never, Effect::None, closes: false =>
        "See `malachi user list`.",
    /// The name belongs to a share group, whose records only Kafka's share consumers acknowledge.
    WrongGroupKind = "wrong_group_kind", Retry::Never, Effect::None, closes: false =>
        "Choose another group name. To move a share group, use `kafka-share-groups.sh --reset-offsets`.",
    /// The port is not a node's native port, but one for Kafka clients, HTTP or other nodes.
    WrongPort = "wrong_port", Retry::Never, Effect::None, closes: true =>
        "Connect to the node's `MALACHI_TCP_PORT`, by default 4040.",
}

/// The possible side effects of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The request had no effect, so a retry cannot create duplicates.
    None,
    /// The request may be applied fully, partly or not at all, now or later. Retrying a produce can duplicate
    /// records.
    Unknown,
}

/// When a retry of the same request may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The error is permanent.
    Never,
    /// Only after an external change, or after a time window expires.
    AfterChange,
    /// Retry with increasing backoff.
    BackOff,
    /// Retry about every 200 ms while routing converges.
    Soon,
}

impl Reason {
    /// The reason with that token, if this build knows it.
    #[must_use]
    pub fn from_token(token: &[u8]) -> Option<Self> {
        // `ALL` is sorted by token, which a test checks.
        Self::ALL
            .binary_search_by(|reason| reason.as_str().as_bytes().cmp(token))
            .ok()
            .map(|index| Self::ALL[index])
    }

    /// Whether a retry may succeed within seconds without outside intervention.
    #[must_use]
    pub fn is_retriable(self) -> bool {
        match self.retry() {
            Retry::Never | Retry::AfterChange => false,
            Retry::BackOff | Retry::Soon => true,
        }
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_sorted_well_formed_and_round_trip() {
        assert!(Reason::ALL.is_sorted_by(|a, b| a.as_str() < b.as_str()));
        for reason in Reason::ALL {
            let token = reason.as_str();
            assert!(
                token.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'),
                "{token}"
            );
            assert_eq!(Reason::from_token(token.as_bytes()), Some(*reason));
        }
        assert_eq!(Reason::from_token(b"Timeout"), None);
        assert_eq!(Reason::from_token(b""), None);
    }

    #[test]
    fn permanent_errors_have_no_side_effects() {
        for reason in Reason::ALL.iter().filter(|reason| reason.retry() == Retry::Never) {
            assert_eq!(reason.effect(), Effect::None, "{reason}");
        }
    }

    #[test]
    fn overload_and_rate_limit_guarantee_nothing_was_stored() {
        assert_eq!(Reason::Overloaded.effect(), Effect::None);
        assert_eq!(Reason::RateLimited.effect(), Effect::None);
        assert_eq!(Reason::NoQuorum.effect(), Effect::Unknown);
    }
}
