//! The list of all settings. It drives parsing, `config show`, typo suggestions and `docs/reference/settings.md`.
//!
//! Each entry gives a name, a type, a default and a description. See `assemble` for how the values are used.

use types::limits;

use super::setting::{Effect, Setting, ValueType};

use ValueType::{Bool, Dir, Lenient, List, OptIn, OptOut, OptOutInProduction, Port, Strict, Text};
use ValueType::{Choice, ChoiceAnyCase, ChoiceOrDefault};

/// Prefix of every environment variable.
pub(crate) const PREFIX: &str = "MALACHI_";

/// Variables that the client and CLI read. The server accepts them silently, since both may run from one
/// shell.
pub(crate) const CLIENT_VARIABLES: &[&str] =
    &["HOST", "PORT", "TOPIC", "USER", "PASS", "NODE", "FALLBACK_BROKERS", "CLUSTER_ID"];

/// A section of the configuration reference.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Section {
    pub(crate) title: &'static str,
    pub(crate) settings: &'static [Setting],
}

/// All sections, in display order.
pub(crate) const SECTIONS: &[Section] = &[
    Section { title: "General and network", settings: GENERAL },
    Section { title: "TLS", settings: TLS },
    Section { title: "Users, passwords, sessions", settings: USERS },
    Section { title: "Rate limits", settings: RATES },
    Section { title: "HTTP endpoint", settings: DASHBOARD },
    Section { title: "Metrics and traces", settings: MONITORING },
    Section { title: "Audit", settings: AUDIT },
    Section { title: "Storage", settings: STORAGE },
    Section { title: "Retention", settings: RETENTION },
    Section { title: "Cluster", settings: CLUSTER },
    Section { title: "Compatibility", settings: COMPATIBILITY },
];

/// Every setting, in order.
pub(crate) fn all() -> impl Iterator<Item = &'static Setting> {
    SECTIONS.iter().flat_map(|section| section.settings)
}

/// One year, so that deadlines cannot overflow the clock.
const MILLIS_MAX: u64 = 365 * 24 * 3600 * 1000;
/// Largest count that fits `usize` on every platform.
const COUNT_MAX: u64 = u32::MAX as u64;
const ANY: ValueType = Lenient(0, u64::MAX);
const FROM_1: ValueType = Lenient(1, u64::MAX);
const COUNT: ValueType = Lenient(1, COUNT_MAX);
const MILLIS: ValueType = Lenient(0, MILLIS_MAX);
const MILLIS_FROM_1: ValueType = Lenient(1, MILLIS_MAX);
const STRICT_FROM_1: ValueType = Strict(1, u64::MAX);
const STRICT_MILLIS: ValueType = Strict(1, MILLIS_MAX);
const RECV_BUDGET: ValueType = Lenient(limits::FRAME_BYTES_MIN as u64, u64::MAX >> 32);
const LABELS: ValueType = Strict(0, 100_000);
const LAG_GROUPS: ValueType = Lenient(0, limits::LAG_GROUPS_NAMED_MAX as u64);
const FRAME: ValueType = Lenient(limits::FRAME_BYTES_MIN as u64, limits::FRAME_BYTES_MAX as u64);

#[rustfmt::skip]
const GENERAL: &[Setting] = &[
    active("CONFIG_ENV", ChoiceOrDefault(&["prod", "dev", "test"]), "", "Deployment environment. Defaults to `prod` in a release build and `dev` in a debug build."),
    active("CONFIG_FILE", Text, "", "Path of the configuration file. Defaults to `malachi.toml` in the working directory, if it exists. Cannot be set in the file itself."),
    active("LOG_FORMAT", Choice(&["text", "json"]), "text", "Format of the diagnostic log on stderr."),
    planned("LOCALE", ChoiceOrDefault(&["en_US", "pt_BR"]), "en_US", "Language of log messages. Only English is available."),
    active("TCP_PORT", Port, "4040", "Port for client connections."),
    active("BIND_ADDRESS", Text, "", "IP address that the client port listens on, and the default for the HTTP and peer ports. If unset, they listen on all interfaces."),
    active("ADVERTISED_ADDRESS", Text, "", "Address at which clients reach this node, as `host` or `host:port`. Defaults to the host of the peer address, with `MALACHI_TCP_PORT`."),
    active("DASHBOARD_BIND_ADDRESS", Text, "", "IP address that both HTTP ports listen on. Defaults to `MALACHI_BIND_ADDRESS`."),
    active("DASHBOARD_PORT", Port, "4041", "HTTP port for health checks and metrics. Must differ from the client port."),
    active("CONNECTION_THREADS", Strict(0, 1024), "", "Worker threads for client connections. With 0, connections run on the core thread. Defaults to one per CPU, or to 0 with one or two CPUs, where cross-thread handoff costs more than it saves."),
    active("CONSOLE_ENABLED", Bool, "true", "Serves the web console and `/api/v1`."),
    active("CONSOLE_PORT", Port, "4042", "Port of the web console and `/api/v1`. If it is taken, the node starts anyway and retries every second."),
    active("CONSOLE_DIR", Dir, "", "Directory with a built web console, to serve instead of the embedded one. Read once, at startup."),
    active("AUTH_TIMEOUT_MS", STRICT_MILLIS, "10000", "Time a new connection has to send its first complete frame, in ms."),
    active("TCP_RECV_TIMEOUT", STRICT_MILLIS, "30000", "Idle time after which a connection is closed, in ms. Connections with an open stream are exempt."),
    active("TCP_SEND_TIMEOUT", STRICT_MILLIS, "30000", "Time a write to a client may stall before the connection is closed, in ms."),
    active("MAX_FRAME_SIZE", FRAME, "16777216", "Maximum size of a request or response body, in bytes."),
    active("RECEIVE_MAX_BYTES", RECV_BUDGET, "268435456", "Memory budget for receiving request bodies larger than 64 KiB, in bytes across all clients. One body always fits. When the budget is exhausted, further large requests wait. A body that blocks others must arrive within 5 s, extended up to 30 s as it makes progress."),
    active("MAX_CONN_PER_IP", COUNT, "100", "Maximum client connections per IP address."),
    active("MAX_TOTAL_CONN", COUNT, "10000", "Maximum client connections in total."),
    active("CONNECTION_LIMIT_ENABLED", Bool, "true", "Enforces `MALACHI_MAX_CONN_PER_IP` and `MALACHI_MAX_TOTAL_CONN`."),
    active("SHUTDOWN_GRACE_MS", MILLIS, "5000", "Time allowed at shutdown for in-flight requests and leadership transfer, in ms."),
];

#[rustfmt::skip]
const TLS: &[Setting] = &[
    active("REQUIRE_TLS", OptOutInProduction, "", "Requires TLS on the client port in production, where it defaults to `true`. Outside production, use `MALACHI_ENABLE_TLS`."),
    active("ENABLE_TLS", OptIn, "false", "Enables TLS on the client port outside production. Ignored in production."),
    active("TLS_CERTFILE", Text, "", "PEM file with the server certificate chain."),
    active("TLS_KEYFILE", Text, "", "PEM file with the server private key."),
    active("TLS_CACERTFILE", Text, "", "PEM file with the CA certificates trusted for client certificates."),
    active("TLS_VERSIONS", List, "tlsv1.3,tlsv1.2", "TLS versions to accept."),
    active("TLS_VERIFY", Choice(&["verify_none", "verify_peer"]), "verify_none", "With `verify_peer`, the broker requests and verifies client certificates."),
    active("TLS_FAIL_IF_NO_PEER_CERT", OptIn, "false", "Rejects clients that present no certificate. Requires `MALACHI_TLS_VERIFY=verify_peer`."),
    active("DIST_TLS", OptIn, "false", "Enables mutual TLS between nodes. Requires all three `MALACHI_PEER_TLS_*` files."),
    active("PEER_TLS_CERTFILE", Text, "", "PEM file with this node's certificate chain for peer TLS. It must cover every host name and IP address that other nodes dial."),
    active("PEER_TLS_KEYFILE", Text, "", "PEM file with this node's private key for peer TLS."),
    active("PEER_TLS_CACERTFILE", Text, "", "PEM file with the CA certificates trusted for cluster nodes."),
    ignored("DIST_TLS_OPTFILE", Text, "", "Erlang distribution TLS options. Use the `MALACHI_PEER_TLS_*` settings instead."),
];

#[rustfmt::skip]
const USERS: &[Setting] = &[
    active("ADMIN_PASS", Text, "", "Password of the default user `admin`. If unset in production, the broker generates one and prints it once.").secret(),
    active("PRODUCER_PASS", Text, "", "Password of the default user `producer`.").secret(),
    active("CONSUMER_PASS", Text, "", "Password of the default user `consumer`.").secret(),
    active("APP_PASS", Text, "", "Password of the default user `app`.").secret(),
    active("DEFAULT_USERS", Text, "", "Users to create instead of the default users, as `name:password:admin,produce,consume;...`.").secret(),
    active("DISABLE_DEFAULT_USERS", OptIn, "false", "Creates no users at startup."),
    active("PASSWORD_HASH", Choice(&["full", "light"]), "", "Memory cost of hashing a new password: `full` (64 MiB) or `light` (8 MiB, not allowed in production). Defaults to `full` in production and `light` elsewhere."),
    active("REQUIRE_STRONG_PASSWORDS", OptIn, "false", "Rejects short and well-known passwords, both at startup and when a password is set."),
    active("MIN_PASSWORD_LEN", Lenient(0, 1024), "12", "Minimum password length in characters, when strong passwords are required."),
    active("MAX_AUTH_ATTEMPTS", COUNT, "5", "Failed logins per user and IP address before the first lockout."),
    active("LOCKOUT_DURATION_MS", MILLIS_FROM_1, "300000", "Duration of the first lockout, in ms."),
    active("PROGRESSIVE_LOCKOUT", OptOut, "true", "Makes repeated lockouts last longer."),
    active("SESSION_TIMEOUT_SEC", Lenient(1, MILLIS_MAX / 1000), "3600", "Lifetime of a session token, in seconds."),
    active("SESSION_IP_BINDING", OptOut, "true", "Accepts a session token only from the IP address it was issued to."),
    active("SESSION_UA_BINDING", OptIn, "false", "Accepts a session token only with the User-Agent it was issued to."),
    active("TRUSTED_PROXY_RANGES", List, "", "CIDR ranges whose sessions are exempt from IP binding."),
    active("MTLS_AUTH", OptIn, "false", "Authentication by client certificate. Not supported: `true` prevents startup."),
    planned("MTLS_POLICY", ChoiceAnyCase(&["cn", "san:uri", "san:dns", "san:email"]), "cn", "Certificate field that holds the username."),
    active("OIDC_AUTH", OptIn, "false", "Authentication by OIDC token. Not supported: `true` prevents startup."),
    planned("OIDC_PUBLIC_KEY_FILE", Text, "", "PEM file with the token issuer's public key."),
    planned("OIDC_ISSUER", Text, "", "Required token issuer."),
    planned("OIDC_AUDIENCE", Text, "", "Required token audience."),
    planned("OIDC_ALGORITHM", Text, "RS256", "Required token signature algorithm."),
    planned("OIDC_IDENTITY_CLAIM", Text, "sub", "Token claim that holds the username."),
    active("ACL_STRICT", OptIn, "false", "Requires an ACL grant for topic access, ignoring the global `produce` and `consume` permissions."),
];

#[rustfmt::skip]
const RATES: &[Setting] = &[
    active("RATE_LIMIT_ENABLED", Bool, "true", "Enforces the login and produce rate limits."),
    active("AUTH_RATE_LIMIT", COUNT, "10", "Maximum failed logins per IP address per window. In development the default is 1000."),
    active("AUTH_RATE_WINDOW_MS", MILLIS_FROM_1, "60000", "Window for `MALACHI_AUTH_RATE_LIMIT`, in ms."),
    active("DASHBOARD_AUTH_RATE_LIMIT", COUNT, "10", "Maximum failed HTTP logins per IP address per window."),
    active("DASHBOARD_AUTH_RATE_WINDOW_MS", MILLIS_FROM_1, "60000", "Window for `MALACHI_DASHBOARD_AUTH_RATE_LIMIT`, in ms."),
    active("PUBLISH_RATE_LIMIT", Lenient(0, COUNT_MAX), "0", "Maximum produce requests per user per window on this node. 0 is unlimited."),
    active("PUBLISH_RATE_WINDOW_MS", MILLIS_FROM_1, "1000", "Window for `MALACHI_PUBLISH_RATE_LIMIT`, in ms."),
    planned("SUBSCRIBE_RATE_LIMIT", ANY, "100", "Maximum subscribe requests per window."),
    planned("SUBSCRIBE_RATE_WINDOW_MS", ANY, "60000", "Window for `MALACHI_SUBSCRIBE_RATE_LIMIT`, in ms."),
    active("RATE_LIMIT_CLEANUP_INTERVAL", MILLIS_FROM_1, "300000", "Interval between evictions of idle rate-limit state and expired sessions, in ms. The effective interval is at most 60 s."),
];

#[rustfmt::skip]
const DASHBOARD: &[Setting] = &[
    active("DASHBOARD_AUTH_ENABLED", Bool, "true", "Requires authentication for `/metrics`, `/stream`, `/topic` and `/rate_limits`. Administration and `/api/v1` always require it."),
    active("METRICS_TOKEN", Text, "", "A bearer token of at least 16 characters that allows `GET /metrics` and nothing else. It never expires and costs no password hash.").secret(),
    active("HTTP_TLS_CERTFILE", Text, "", "PEM certificate chain. If set, both HTTP ports serve only HTTPS. Reloaded on SIGHUP."),
    active("HTTP_TLS_KEYFILE", Text, "", "PEM private key for `MALACHI_HTTP_TLS_CERTFILE`."),
    ignored("DASHBOARD_REQUIRE_ADMIN", Bool, "true", "Superseded by user roles."),
    active("DASHBOARD_CORS_ENABLED", Bool, "false", "Enables CORS on `/metrics` and `/stream`."),
    active("DASHBOARD_CORS_ORIGINS", List, "*", "Origins allowed by CORS."),
    active("DASHBOARD_CSP", Text, "", "Content-Security-Policy header of the dashboard port. The default allows only the same origin and inline code."),
    active("HSTS_ENABLED", Bool, "true", "Sends the HSTS header when the client port or the HTTP ports use TLS."),
    active("HSTS_MAX_AGE", Strict(0, u64::MAX), "31536000", "HSTS `max-age`, in seconds."),
    active("HSTS_INCLUDE_SUBDOMAINS", Bool, "true", "Adds `includeSubDomains` to the HSTS header."),
    active("DASHBOARD_MAX_HEADER_COUNT", Lenient(1, 10_000), "100", "Maximum number of headers in an HTTP request."),
    active("DASHBOARD_MAX_HEADER_BYTES", Lenient(1, 16 * 1024 * 1024), "16384", "Maximum size of an HTTP request line and headers, in bytes. Values below 8192 are raised to 8192."),
    ignored("DASHBOARD_USER", Text, "", "Separate HTTP username. The HTTP endpoint uses broker users instead."),
    ignored("DASHBOARD_PASS", Text, "", "Separate HTTP password. The HTTP endpoint uses broker users instead.").secret(),
];

#[rustfmt::skip]
const MONITORING: &[Setting] = &[
    active("METRICS_MAX_TOPICS", LABELS, "1000", "Number of topics with their own series in each metric. The rest are summed under `topic=\"(other)\"`."),
    active("TRACES_ENDPOINT", Text, "", "URL of an OpenTelemetry collector's OTLP/HTTP receiver, such as `http://localhost:4318`. If unset, tracing is off."),
    active("TRACES_SAMPLE_ONE_IN", STRICT_FROM_1, "1", "Traces one request in this many, chosen at random."),
];

#[rustfmt::skip]
const AUDIT: &[Setting] = &[
    planned("AUDIT_LOG_OUTPUT", ChoiceOrDefault(&["both", "file", "stdout", "ets_only"]), "both", "Destination of audit records."),
    planned("AUDIT_LOG_FILE", Text, "", "Path of the audit log file."),
    planned("AUDIT_LOG_MAX_SIZE_MB", COUNT, "1", "Size at which the audit log file is rotated, in MiB."),
];

#[rustfmt::skip]
const STORAGE: &[Setting] = &[
    active("LOG_DATA_DIR", Dir, "data/log", "Directory for segment replicas. Must be an absolute path if set in production."),
    active("RA_DATA_DIR", Dir, "data/raft", "Directory for the Raft log, which stores topics, users and consumer group positions. Neither data directory may contain the other."),
    active("SEGMENT_MAX_BYTES", STRICT_FROM_1, "67108864", "Size at which an active segment is sealed, in bytes."),
    active("SEGMENT_PREPARE", Bool, "true", "Registers the next segment before the active one is full, which shortens the write pause of a segment roll."),
    active("SEGMENT_BALANCE", Bool, "true", "Moves sealed replicas to nodes that store much less than the others, throttled by `MALACHI_REPAIR_BYTES_PER_SECOND`. Use the same value on every node."),
    active("LOG_DIRECT_IO", Bool, "true", "Appends with `O_DIRECT` if the file system supports it. Appends are fsynced either way. With direct I/O, a consumer that falls out of the tail cache reads from the device, and the page cache retains that data only once a second consumer reads it."),
    active("SEGMENT_MAX_AGE_MS", Strict(60_000, u64::MAX), "604800000", "Age at which an active segment is sealed, in ms."),
    ignored("LOG_ROLL_MAX_BYTES", FROM_1, "1073741824", "Size at which a log file rolls. This broker stores each replica in one log file."),
    ignored("GROUP_COMMIT", OptIn, "false", "Enables group commit. This broker always uses it."),
    active("GROUP_COMMIT_INTERVAL_MS", FROM_1, "", "Minimum time between flushes, in ms (capped at 50), for devices with a low fsync rate. If unset, each flush starts as soon as the previous one ends. Appends are always fsynced before they are acknowledged. The first append after an idle period does not wait, and a seal or repair flushes immediately. The wait counts toward the 100 ms slow-disk threshold."),
    active("GROUP_COMMIT_FLUSH_MAX_RECORDS", FROM_1, "8000", "Pending records that trigger a flush before the group commit interval elapses. 3 MiB of pending data does so too."),
    active("GROUP_COMMIT_MAX_INFLIGHT", FROM_1, "", "Unacknowledged records above which produce requests fail with `overloaded` (or `storage`, if another node may have stored part of the request). Set it well above the largest batch, because a batch over the limit is accepted only when nothing else is in flight. If unset, only bytes and requests are limited."),
    ignored("REPLICATION_GROUP_COMMIT", OptIn, "false", "Enables group commit for replicated appends. This broker always uses it."),
    active("REPLICATION_GROUP_COMMIT_INTERVAL_MS", FROM_1, "", "Overrides `MALACHI_GROUP_COMMIT_INTERVAL_MS` when the replication factor is above 1."),
    active("STOP_AT_DATA_LOSS", Bool, "false", "Fails reads with `data_loss` at records that no replica has intact, instead of skipping and reporting them. Use it if some clients cannot receive that report. Set it on every node."),
    active("SCRUB_ENABLED", OptOut, "true", "Verifies sealed segments in the background. If disabled, a segment is verified only after a failed read."),
    active("SCRUB_INTERVAL_MS", FROM_1, "60000", "Interval between scrub passes, in ms."),
    active("SCRUB_SEGMENTS_PER_TICK", FROM_1, "1", "Segments verified per scrub pass."),
    active("SCRUB_BYTES_PER_SECOND", STRICT_FROM_1, "33554432", "Limit on the scrubber's average read rate, in bytes per second."),
    active("LAG_INTERVAL_MS", MILLIS_FROM_1, "15000", "Interval between measurements of consumer group lag and consumption rate, in ms."),
    active("LAG_METRICS_MAX_GROUPS", LAG_GROUPS, "20", "Number of consumer groups with their own metric series, highest lag first. The rest are reported as one sum."),
    active("AUTO_SPLIT", OptOut, "true", "Automatically splits hot or large ranges and merges them again when their load drops. Manual splits and merges work either way."),
    active("AUTO_SPLIT_RECORDS_PER_SECOND", STRICT_FROM_1, "50000", "Write rate above which a range is split, in records per second. Two halves merge when their combined rate is below a quarter of this."),
    active("AUTO_SPLIT_BYTES_PER_SECOND", STRICT_FROM_1, "33554432", "Write rate above which a range is split, in bytes per second. Two halves merge when their combined rate is below a quarter of this."),
    active("AUTO_SPLIT_RANGE_BYTES", STRICT_FROM_1, "68719476736", "Bytes stored for a range's key span above which the range is split, if it is receiving writes."),
    active("AUTO_SPLIT_AFTER_MS", STRICT_FROM_1, "60000", "Time a range must exceed a split threshold before it is split, in ms."),
    active("AUTO_MERGE_AFTER_MS", STRICT_FROM_1, "900000", "Time two halves must stay below the merge thresholds before they are merged, in ms."),
    active("AUTO_SPLIT_TOPIC_RANGES_MAX", STRICT_FROM_1, "64", "Number of writable ranges in a topic at which automatic splitting stops."),
    active("AUTO_SPLIT_CLUSTER_RANGES_MAX", STRICT_FROM_1, "10000", "Number of writable ranges in the cluster at which automatic splitting stops."),
    ignored("DATA_SHARDS", FROM_1, "1", "Shard count of a non-durable benchmark mode, which this broker does not have."),
    active("ADOPT_ORPHANED_LOG_DIR", OptIn, "false", "If the Raft log is missing, moves existing segments to `orphaned-ID/` and starts as a new node instead of refusing to start."),
];

#[rustfmt::skip]
const RETENTION: &[Setting] = &[
    active("RETENTION_MAX_AGE_MS", Strict(0, u64::MAX), "", "Deletes a segment this long after it was sealed, in ms. Unset means no age limit; 0 deletes at the next sweep. A topic's policy overrides it."),
    active("RETENTION_MAX_BYTES", Strict(0, u64::MAX), "", "Maximum bytes of sealed segments per range; the oldest are deleted first. Unset means no size limit; 0 keeps no sealed segments. A topic's policy overrides it."),
    active("RETENTION_INTERVAL_MS", FROM_1, "60000", "Interval between retention sweeps, in ms."),
    active("RETENTION_UNRESOLVED_POLICY_MAX_AGE_MS", Strict(0, u64::MAX), "", "Age limit for topics bound to an undefined policy, in ms. If unset, such topics keep all data."),
    active("RETENTION_METRICS_MAX_GROUPS", LABELS, "1000", "Number of (topic, consumer group) pairs with their own series of retention skips. Later pairs count under `reader=\"other\"`."),
    active("RETENTION_SKIP_LEDGER_MAX", FROM_1, "10000", "Number of consumer skips over expired records to remember, so that each is counted once."),
    active("RETENTION_SKIP_LOG_WINDOW_MS", ANY, "600000", "Minimum time between log lines about one consumer skipping expired records, in ms."),
    active("RETENTION_ORPHAN_SWEEP", Choice(&["delete", "known", "report", "off"]), "known", "Handling of orphans: segment replicas that the metadata does not reference. `known` deletes orphans of topics that the metadata has a record of and only reports the rest."),
    active("RETENTION_ORPHAN_SWEEP_INTERVAL_MS", FROM_1, "300000", "Interval between orphan sweeps, in ms."),
    active("RETENTION_ORPHAN_MIN_AGE_MS", ANY, "600000", "Time this process must have known of an orphan before deleting it, in ms."),
    active("RETENTION_ORPHAN_SIGHTINGS", FROM_1, "2", "Consecutive sweeps that must find a replica orphaned before it is deleted."),
    active("RETENTION_ORPHAN_MAX_PER_PASS", FROM_1, "50", "Maximum orphans deleted per sweep."),
    active("RETENTION_ORPHAN_MAX_TRACKED", FROM_1, "10000", "Maximum orphan candidates examined per sweep."),
];

#[rustfmt::skip]
const CLUSTER: &[Setting] = &[
    active("LOG_CLUSTER", Text, "", "Descriptive cluster name. Setting it opens the peer port, as does setting a cluster secret or seed nodes."),
    active("LOG_NODES", List, "", "Seed nodes for the first startup, as `name@host` or `name@host:port`. The node whose name sorts first bootstraps the cluster once every seed has answered that it belongs to none; all others, listed or not, join it. After that, the cluster metadata defines membership."),
    active("BOOTSTRAP_WITH_MAJORITY", Bool, "false", "Lets the first seed bootstrap a cluster once a majority of the seeds have answered, instead of all. If an absent seed already has data, this creates a second cluster. Unset it after the first startup."),
    active("NODE_NAME", Text, "", "Unique name of this node. It matches an entry of `MALACHI_LOG_NODES` by the full entry, its name or its host. Defaults to the host name."),
    active("PEER_PORT", Port, "4043", "TCP and UDP port for traffic between nodes. Must differ from the other ports. A standalone node does not open it."),
    active("PEER_BIND_ADDRESS", Text, "", "IP address that the peer port listens on. Defaults to `MALACHI_BIND_ADDRESS`."),
    active("PEER_ADDRESS", Text, "", "Address advertised to other nodes, as `host` or `host:port`. Host names are resolved on every connection attempt."),
    active("CLUSTER_SECRET", Text, "", "Shared secret that nodes use to authenticate each other, at least 16 bytes. A production cluster requires this or `MALACHI_DIST_TLS`.").secret(),
    active("LOG_REPLICATION_FACTOR", STRICT_FROM_1, "3", "Replicas per segment, at most one per node. A record is acknowledged once a majority has fsynced it."),
    active("LOG_REPLICATE_TIMEOUT_MS", MILLIS_FROM_1, "15000", "Time allowed for a record to reach a quorum, in ms. On timeout, the producer gets `no_quorum` and the segment is sealed."),
    active("LOG_FOLLOWER_LAG_MS", MILLIS_FROM_1, "10000", "Time a follower may be unreachable or lagging, in ms. After that, the segment is sealed and the next one is placed without that follower, provided this yields more in-sync replicas."),
    active("LOG_FOLLOWER_LAG_BYTES", STRICT_FROM_1, "67108864", "Bytes a follower may lag before it is replaced as described for `MALACHI_LOG_FOLLOWER_LAG_MS`."),
    active("REPAIR_BYTES_PER_SECOND", STRICT_FROM_1, "67108864", "Limit on each node's average read rate for repairing and moving replicas, in bytes per second."),
    active("LOG_VNODES", STRICT_FROM_1, "1", "Initial number of vnodes (metadata shards). Used only by the node that bootstraps the cluster."),
    active("LOG_VNODE_REPLICATION_FACTOR", STRICT_FROM_1, "3", "Members of each vnode's Raft group, at most one per node."),
    active("LOG_REPLACE_AFTER_MS", MILLIS_FROM_1, "300000", "Time a node must be dead before its replicas are rebuilt on other nodes, in ms. Set it longer than a restart takes."),
    active("LOG_ATTRIBUTES", List, "", "This node's placement attributes as `key=value` pairs, such as `rack=r1`."),
    active("LOG_SPREAD_BY", Text, "", "Attribute that defines failure domains, such as `rack`. Raft members and segment replicas are spread over as many domains as possible. A topic's policy may override it. Use the same value on every node."),
    active("LOG_MIN_DOMAINS", FROM_1, "", "Minimum number of failure domains that a segment's replicas must span. Without a spread attribute, each node is a domain. Use the same value on every node."),
    active("LOG_PLACEMENT_POLICY", ChoiceOrDefault(&["hard", "soft"]), "soft", "With `hard`, a new segment that cannot meet `MALACHI_LOG_MIN_DOMAINS` is rejected and producers get `insufficient_domains`. Repairs are never blocked. Use the same value on every node."),
    active("LOG_TOPOLOGY", List, "", "Failure domain of each node as `node=value` pairs, for placing Raft members. Overrides the nodes' own attributes. Use the same value on every node."),
    active("LOG_MAX_SKEW", FROM_1, "", "Limits vnode imbalance during placement and rebalancing: a node hosts at most the average (rounded up) plus this value minus one. Use the same value on every node."),
    planned("LOG_RING_BOOT_TIMEOUT_MS", FROM_1, "30000", "Time to wait for the stored membership at startup, in ms."),
    planned("RA_MACHINE_VERSION", Strict(0, u64::MAX), "", "Pins the metadata state machine version during an upgrade."),
    active("LEASE_DURATION_MS", FROM_1, "15000", "Duration of the cluster lease, whose holder places and moves vnodes, in ms."),
    active("LEASE_RENEW_DEADLINE_MS", FROM_1, "10000", "Time within which the holder must renew the lease, in ms. Must be less than the lease duration."),
    active("LEASE_RETRY_PERIOD_MS", FROM_1, "2000", "Interval between attempts to acquire or renew the lease, in ms. Must be less than the renew deadline."),
    planned("LEASE_RECONCILE_INTERVAL_MS", FROM_1, "30000", "Interval between rejoin checks, in ms."),
    active("AUTO_REBALANCE", OptIn, "false", "Rebalances vnodes automatically when nodes join or leave. This moves metadata only. `malachi rebalance` does the same once."),
    active("AUTO_REBALANCE_INTERVAL_MS", FROM_1, "30000", "Interval between vnode rebalance checks, in ms."),
    active("AUTO_REBALANCE_STABILIZATION", FROM_1, "3", "Consecutive checks that must produce the same rebalance plan before it is applied."),
    planned("CLUSTER_STRATEGY", Choice(&["gossip", "kubernetes", "epmd", ""]), "", "Node discovery strategy."),
    planned("CLUSTER_GOSSIP_PORT", Lenient(1, 65_535), "45892", "UDP port for `gossip` discovery."),
    planned("CLUSTER_GOSSIP_SECRET", Text, "", "Shared secret for `gossip` discovery.").secret(),
    planned("CLUSTER_GOSSIP_MULTICAST_ADDR", Text, "", "Multicast address for `gossip` discovery."),
    planned("CLUSTER_KUBERNETES_SELECTOR", Text, "", "Label selector for `kubernetes` discovery."),
    planned("CLUSTER_KUBERNETES_NODE_BASENAME", Text, "", "Node base name for `kubernetes` discovery."),
    planned("CLUSTER_KUBERNETES_NAMESPACE", Text, "", "Namespace for `kubernetes` discovery."),
    planned("CLUSTER_KUBERNETES_MODE", Choice(&["hostname", "ip", "dns"]), "hostname", "Addressing mode for `kubernetes` discovery."),
];

#[rustfmt::skip]
const COMPATIBILITY: &[Setting] = &[
    ignored("ATOM_CHECK_INTERVAL", ANY, "60000", "Check interval of the Erlang atom table monitor."),
    ignored("ATOM_WARNING_THRESHOLD", Text, "0.7", "Warning threshold of the Erlang atom table monitor."),
    ignored("ATOM_CRITICAL_THRESHOLD", Text, "0.9", "Critical threshold of the Erlang atom table monitor."),
    ignored("MEMORY_CHECK_INTERVAL", ANY, "30000", "Check interval of the Erlang memory monitor."),
    ignored("GC_THRESHOLD_MB", ANY, "500", "Memory use that triggers Erlang garbage collection."),
    ignored("AUTO_GC", Text, "true", "Enables automatic Erlang garbage collection."),
    ignored("REPLICATION_MIN_HEAP_WORDS", ANY, "256000", "Minimum heap size of an Erlang replication process."),
];

/// Declares an implemented setting. An empty `default` means no default.
const fn active(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> Setting {
    let default = if default.is_empty() { None } else { Some(default) };
    Setting { name, value_type, default, doc, secret: false, effect: Effect::Active }
}

/// Declares a setting that is validated but not implemented yet.
const fn planned(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> Setting {
    Setting { effect: Effect::NotImplemented, ..active(name, value_type, default, doc) }
}

/// Declares a setting that is accepted only for compatibility.
const fn ignored(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> Setting {
    Setting { effect: Effect::Ignored, ..active(name, value_type, default, doc) }
}

impl Setting {
    const fn secret(self) -> Self {
        Self { secret: true, ..self }
    }

    /// The environment variable name.
    pub(crate) fn variable(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_defaults_parse() {
        let mut names = BTreeSet::new();
        for setting in all() {
            assert!(names.insert(setting.name), "{} is declared twice", setting.name);
            assert!(!CLIENT_VARIABLES.contains(&setting.name), "{} is a client variable", setting.name);
            if let Some(default) = setting.default {
                let parsed = setting.value_type.parse(default, None, false);
                assert!(
                    parsed.is_ok_and(|parsed| parsed.coerced_to.is_none()),
                    "{}: {default}",
                    setting.name
                );
            }
        }
        assert!(names.len() > 130, "{} settings", names.len());
    }
}
