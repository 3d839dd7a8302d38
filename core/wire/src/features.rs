//! Feature bits that clients and brokers advertise in `hello`. Bits are never reused, and unknown bits are
//! ignored.

/// Listing, describing, sealing and deleting topics; splitting and merging ranges.
pub const TOPIC_ADMIN: u64 = 1;
/// Checksummed batches: `produce_batch` and `fetch_batches`.
pub const BATCHES: u64 = 1 << 1;
/// Seeking by timestamp: `seek_time`.
pub const SEEK_TIME: u64 = 1 << 2;
/// Listing and describing consumer groups.
pub const GROUP_ADMIN: u64 = 1 << 3;
/// User roles: `set_role` and `list_users_v2`.
pub const ROLES: u64 = 1 << 4;
/// Paginated user listing and unlocking: `list_users_page` and `unlock_user`.
pub const USER_ADMIN: u64 = 1 << 5;
/// Cluster administration: `cluster_status`, `change_node`, `describe_ring` and `reshard`.
pub const CLUSTER_ADMIN: u64 = 1 << 6;
/// Diagnostics: `list_segments` and `explain`.
pub const EXPLAIN: u64 = 1 << 7;
/// Storage policies: the operations `define_policy` through `list_policies`.
pub const POLICIES: u64 = 1 << 8;
/// Idempotent producers: `new_producer` and `produce_idempotent`.
pub const IDEMPOTENCE: u64 = 1 << 9;
/// Resetting and deleting consumer groups: `reset_group` and `delete_group`.
pub const GROUP_RESET: u64 = 1 << 10;
/// Metadata rebalancing and feature flags: `rebalance`, `list_flags` and `enable_flag`.
pub const PLACEMENT: u64 = 1 << 12;
/// Routing hints for producers: `routes`.
pub const ROUTES: u64 = 1 << 13;
/// Per-range consumer lag, backlog age and retention headroom: `group_lag`.
pub const GROUP_LAG: u64 = 1 << 14;
/// LZ4 and Zstandard compression: the flags of `produce_batch` and `produce_idempotent`, and
/// `fetch_compressed`.
pub const COMPRESSION: u64 = 1 << 15;
/// Push streams multiplexed with requests on one connection: `open_stream`, `ack_stream` and `close_stream`.
pub const STREAMS: u64 = 1 << 16;
/// Ordered pipelining: `produce_after` names a request that must be stored first, and `routes` lists every
/// range.
pub const ORDERED_PRODUCE: u64 = 1 << 17;
/// Reporting of records lost to corruption, in the `lost` field of `fetch_compressed` and `open_stream`
/// responses. Both sides must advertise it.
pub const LOSS_REPORTING: u64 = 1 << 18;
/// The cluster id at the end of the `hello` response. Both sides must advertise it.
pub const CLUSTER_ID: u64 = 1 << 19;
/// Keepalive frames, which the broker sends every [`KEEPALIVE_INTERVAL`] while the client waits for it. Both
/// sides must advertise it.
pub const KEEPALIVE: u64 = 1 << 20;
/// The addresses of other brokers after the cluster id in the `hello` response. Both sides must advertise it,
/// and [`CLUSTER_ID`] too.
pub const BROKER_DISCOVERY: u64 = 1 << 21;
/// The error `storage_full`. A client that does not advertise this gets `storage` instead.
pub const STORAGE_FULL: u64 = 1 << 26;
/// `resume_session`, and a retry delay in the refusal of a login. To get the delay, a client sends its `hello`
/// in the same write as the login.
pub const LOGIN_RETRY: u64 = 1 << 30;
/// The ACL operation `group`, `set_permissions`, `change_own_password`, `import_user` and `describe_users`.
pub const ACCESS_CONTROL: u64 = 1 << 31;
/// One `hello` before the login, so that a client can identify the broker before it sends credentials. The
/// client sets this bit in that request. Older brokers answer `auth_required` and close the connection.
pub const EARLY_HELLO: u64 = 1 << 34;
/// The broker is not in production mode. Set only in the response to an [`EARLY_HELLO`].
pub const DEVELOPMENT: u64 = 1 << 35;
/// Rolling upgrades: `upgrade_status` and `finalize_upgrade`.
pub const UPGRADES: u64 = 1 << 36;
/// [`Notices`](crate::response::Notices) in compressed pages, and pushes without records. A member's stream must
/// then be acknowledged within every session timeout. Both sides must advertise it.
pub const READER_NOTICES: u64 = 1 << 40;
/// Creating a consumer group at a position: `create_group`.
pub const GROUP_CREATE: u64 = 1 << 41;
/// Reading a part of a topic: `describe_layout` and `fetch_span`.
pub const SCANS: u64 = 1 << 45;
/// The error `stale_permissions`, which only the client advertises. Other clients get `unavailable` instead. To
/// get it for a login, a client sends its `hello` in the same write.
pub const STALE_PERMISSIONS: u64 = 1 << 48;
/// The topic state `deleting` and the error `topic_deleting`, which only the client advertises. Other clients
/// get `sealed` and `unavailable` instead.
pub const TOPIC_DELETING: u64 = 1 << 47;
/// The layouts of topics in which any range may hold any key, which only the client advertises. Other clients get
/// `unsupported`, because they would search one range for a key and miss records.
pub const UNROUTED_KEYS: u64 = 1 << 52;
/// The [runs](crate::response::Run) that give records their ids, in compressed pages and in the responses to
/// produce requests. Only the client advertises it.
pub const RECORD_IDS: u64 = 1 << 53;
/// A member's `process` and `held_ms`, `rewind_stream`, and the members' clients in `describe_group`. Both sides
/// must advertise it.
pub const MEMBER_PROGRESS: u64 = 1 << 55;
/// The errors `object_store_unavailable` and `object_unreadable`, which only the client advertises. Other clients
/// get `unavailable` and `storage` instead.
pub const OBJECT_STORE: u64 = 1 << 56;
/// A share group's [delayed records](crate::response::DelayedRecords). Only the client advertises it.
pub const DELAYED_RECORDS: u64 = 1 << 57;
/// The [records that a reset skips and repeats](crate::response::ResetEffect), in its response. Only the client
/// advertises it.
pub const RESET_EFFECT: u64 = 1 << 58;
/// While the user's produce quota holds a request, keepalive frames carry its bytes per second. Only the client
/// advertises it.
pub const THROTTLE_NOTICES: u64 = 1 << 59;
/// The requests of an import or a restore may exceed the frame limit, to carry the largest Kafka batch. Only the
/// client advertises it.
pub const LARGE_BATCHES: u64 = 1 << 60;
/// Whether a topic's [splits are held](crate::response::SetupExtras), in its setup. Only the client advertises it.
pub const HELD_SPLITS: u64 = 1 << 61;
/// [`Headroom::Expiring`](crate::response::Headroom::Expiring) in a group's progress. Only the client advertises it.
/// Other clients get the earlier time without its cause.
pub const OFFSETS_EXPIRY: u64 = 1 << 62;
/// A share group's [details](crate::response::ShareDetails), and the types in a list of groups. Only the client
/// advertises it.
pub const SHARE_DETAILS: u64 = 1 << 63;

/// What every broker announces after the login, and so what our clients require. A client must check for each bit
/// that a later release adds.
pub const BASELINE: u64 = TOPIC_ADMIN
    | BATCHES
    | SEEK_TIME
    | GROUP_ADMIN
    | ROLES
    | USER_ADMIN
    | CLUSTER_ADMIN
    | EXPLAIN
    | POLICIES
    | IDEMPOTENCE
    | GROUP_RESET
    | PLACEMENT
    | UPGRADES
    | SCANS
    | ROUTES
    | GROUP_LAG
    | COMPRESSION
    | STREAMS
    | ORDERED_PRODUCE
    | LOSS_REPORTING
    | READER_NOTICES
    | GROUP_CREATE
    | CLUSTER_ID
    | KEEPALIVE
    | ACCESS_CONTROL
    | LOGIN_RETRY
    | STORAGE_FULL
    | MEMBER_PROGRESS
    | BROKER_DISCOVERY;

/// Time between keepalive frames. Each is an empty success response with correlation id 0.
pub const KEEPALIVE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
