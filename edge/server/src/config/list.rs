//! The list of all settings. It drives parsing, `config show`, typo suggestions and `docs/reference/settings.md`.
//!
//! Each entry gives a name, a type, a default and a description. See `assemble` for how the values are used.
//!
//! A setting of [`types::settings::ALL`] has no entry here. Its row there yields one: see `from_table`.

use std::sync::LazyLock;

use types::limits;
use types::settings::Place;

use super::from_table;
use super::setting::{Effect, Setting, ValueType};

use ValueType::{
    Bool, Bytes, Choice, Integer, List, Mebibytes, Millis, Networks, Pairs, Port, Seconds, Text,
};

/// Prefix of every environment variable.
pub(crate) const PREFIX: &str = "MALACHI_";

/// Variables that the client and CLI read. The server accepts them silently, since both may run from one
/// shell.
pub(crate) const CLIENT_VARIABLES: &[&str] = &[
    "HOST",
    "PORT",
    "TOPIC",
    "USER",
    "PASS",
    "TOKEN",
    "TOKEN_FILE",
    "NODE",
    "FALLBACK_BROKERS",
    "CLUSTER_ID",
    "PROFILE",
];

/// Unprefixed variables of the Erlang implementation, which are ignored, and the settings that replace them.
pub(super) const RELEASE_VARIABLES: [(&str, &str); 2] =
    [("RELEASE_NODE", "NODE_NAME"), ("RELEASE_COOKIE", "CLUSTER_SECRET")];

/// A section of the configuration reference.
#[derive(Debug)]
pub(crate) struct Section {
    pub(crate) title: &'static str,
    pub(crate) settings: Vec<Setting>,
}

impl Section {
    fn new(title: &'static str, entries: &[Setting]) -> Self {
        let mut settings = Vec::new();
        from_table::list_at(Place::Opens(title), &mut settings);
        for entry in entries {
            settings.push(*entry);
            from_table::list_at(Place::After(entry.name), &mut settings);
        }
        Self { title, settings }
    }
}

/// All sections, in display order.
pub(crate) static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(|| {
    vec![
        Section::new("General and network", GENERAL),
        Section::new("Kafka clients", KAFKA),
        Section::new("TLS", TLS),
        Section::new("Users, passwords, sessions", USERS),
        Section::new("Rate limits", RATES),
        Section::new("HTTP endpoint", DASHBOARD),
        Section::new("Metrics and traces", MONITORING),
        Section::new("Audit", AUDIT),
        Section::new("Storage", STORAGE),
        Section::new("Retention", RETENTION),
        Section::new("Tiered storage", TIER),
        Section::new("Cluster", CLUSTER),
        Section::new("Ignored legacy names", LEGACY),
    ]
});

/// Every setting, in order.
pub(crate) fn all() -> impl Iterator<Item = &'static Setting> {
    SECTIONS.iter().flat_map(|section| &section.settings)
}

/// The setting with this name or alias.
pub(super) fn find(name: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.is_named(name))
}

/// One year, so that deadlines cannot overflow the clock.
const MILLIS_MAX: u64 = 365 * 24 * 3600 * 1000;
/// Largest count that fits `usize` on every platform.
const COUNT_MAX: u64 = u32::MAX as u64;
const ANY: ValueType = Integer(0, u64::MAX);
const FROM_1: ValueType = Integer(1, u64::MAX);
const COUNT: ValueType = Integer(1, COUNT_MAX);
const MILLIS: ValueType = Millis(0, MILLIS_MAX);
const MILLIS_FROM_1: ValueType = Millis(1, MILLIS_MAX);
const RECV_BUDGET: ValueType = Bytes(limits::FRAME_BYTES_MIN as u64, u64::MAX >> 32);
const BYTES: ValueType = Bytes(0, u64::MAX);
const BYTES_FROM_1: ValueType = Bytes(1, u64::MAX);
/// A longer interval would trigger slow-disk detection.
const FLUSH_INTERVAL: ValueType = Millis(1, limits::FLUSH_INTERVAL_MS_MAX);
const LABELS: ValueType = Integer(0, 100_000);
const LAG_GROUPS: ValueType = Integer(0, limits::LAG_GROUPS_NAMED_MAX as u64);
const FRAME: ValueType = Bytes(limits::FRAME_BYTES_MIN as u64, limits::FRAME_BYTES_MAX as u64);

#[rustfmt::skip]
const GENERAL: &[Setting] = &[
    basic("CONFIG_ENV", Choice(&["prod", "production", "dev", "development", "test"]), "", "Deployment environment. Defaults to `prod` in a release build and `dev` in a debug build."),
    basic("CONFIG_FILE", Text, "", "Path of the configuration file. Defaults to `malachi.toml` in the working directory, if it exists. Cannot be set in the file itself."),
    basic("LOG_FORMAT", Choice(&["text", "json"]), "text", "Format of the diagnostic log on stderr."),
    advanced("REPEATED_LOG_LINES", Integer(0, 1_000_000), "10", "How often a line about a refused client is logged in 10 seconds. Other lines get 50 times as many. 0 is unlimited."),
    basic("TCP_PORT", Port, "4040", "Port for client connections."),
    basic("BIND_ADDRESS", Text, "", "IP address that the client port listens on, and the default for the HTTP and peer ports. If unset, they listen on all interfaces in production and on `127.0.0.1` otherwise."),
    basic("ADVERTISED_ADDRESS", Text, "", "Address at which clients reach this node, as `host` or `host:port`. Defaults to the host of the peer address, with `MALACHI_TCP_PORT`."),
    advanced("DASHBOARD_BIND_ADDRESS", Text, "", "IP address that both HTTP ports listen on. Defaults to `MALACHI_BIND_ADDRESS`."),
    basic("DASHBOARD_PORT", Port, "4041", "HTTP port for health checks and metrics. Must differ from the client port."),
    advanced("CONNECTION_THREADS", Integer(0, 1024), "", "Worker threads for client connections. With 0, connections run on the core thread. Defaults to one per CPU, or to 0 with one or two CPUs, where cross-thread handoff costs more than it saves."),
    advanced("CONSOLE_ENABLED", Bool, "true", "Serves the web console and `/api/v1`."),
    basic("CONSOLE_PORT", Port, "4042", "Port of the web console and `/api/v1`. If it is taken, the node starts anyway and retries every second.").needs("CONSOLE_ENABLED"),
    advanced("CONSOLE_URL", Text, "", "The URL at which browsers reach the console, with the path prefix of a reverse proxy. Single sign-on returns to it.").needs("CONSOLE_ENABLED"),
    advanced("CONSOLE_DIR", Text, "", "Directory with a built web console, to serve instead of the embedded one. Read once, at startup.").needs("CONSOLE_ENABLED"),
    advanced("SCHEMA_REGISTRY_URL", Text, "", "URL of a schema registry, with which the console and the HTTP API decode Avro, Protobuf and JSON Schema records.").needs("CONSOLE_ENABLED"),
    advanced("SCHEMA_REGISTRY_USER", Text, "", "User for basic authentication at the schema registry.").needs("SCHEMA_REGISTRY_URL"),
    advanced("SCHEMA_REGISTRY_PASS", Text, "", "Password of that user.").secret().needs("SCHEMA_REGISTRY_URL"),
    advanced("SCHEMA_REGISTRY_CACERTFILE", Text, "", "PEM CA certificates for HTTPS to the schema registry, instead of the system's.").needs("SCHEMA_REGISTRY_URL"),
    advanced("AUTH_TIMEOUT_MS", MILLIS_FROM_1, "10s", "Time a new connection has to send its first complete frame."),
    advanced("IDLE_TIMEOUT_MS", MILLIS_FROM_1, "30s", "Idle time after which a connection is closed. Connections with an open stream are exempt.").alias("TCP_RECV_TIMEOUT"),
    advanced("SEND_TIMEOUT_MS", MILLIS_FROM_1, "30s", "Time a write to a client may stall before the connection is closed.").alias("TCP_SEND_TIMEOUT"),
    basic("MAX_FRAME_SIZE", FRAME, "16MiB", "Maximum size of a request or response body. Large Kafka records may exceed it."),
    advanced("RECEIVE_MAX_BYTES", RECV_BUDGET, "256MiB", "Upper bound of the request pool, which is otherwise an eighth of `MALACHI_MEMORY_LIMIT`. A request waits while its user's share of the pool is full."),
    basic("MEMORY_LIMIT", Bytes(crate::budget::MemoryLimit::BYTES_MIN as u64, 1 << 50), "", "Memory for the process, which sizes every pool, cache and table. Defaults to three quarters of the cgroup limit or, without one, of the physical memory."),
    advanced("PRODUCE_BYTE_RATE", BYTES, "0", "Uncompressed record bytes per second that each user may produce through one node. Requests beyond it are delayed. 0 means no limit. A live quota (`malachi quota`) overrides it."),
    advanced("PRODUCE_BYTE_RATE_BY_USER", Pairs, "", "Overrides `MALACHI_PRODUCE_BYTE_RATE` for some users, as in `etl=10MB,billing=0`."),
    advanced("CONSUME_BYTE_RATE", BYTES, "0", "Uncompressed record bytes per second that each user may read through one node. Fetches and pushes beyond it are delayed. 0 means no limit. A live quota (`malachi quota`) overrides it."),
    advanced("CONSUME_BYTE_RATE_BY_USER", Pairs, "", "Overrides `MALACHI_CONSUME_BYTE_RATE` for some users, as in `etl=10MB,billing=0`."),
    advanced("MAX_TOTAL_CONN", COUNT, "10000", "Maximum client connections in total, and at most one per 256 KiB of `MALACHI_MEMORY_LIMIT`. One user may hold seven eighths of them. A low limit on open files lowers it.").needs("CONNECTION_LIMIT_ENABLED"),
    advanced("CONNECTION_LIMIT_ENABLED", Bool, "true", "Enforces `MALACHI_MAX_CONN_PER_IP` and `MALACHI_MAX_TOTAL_CONN`."),
    advanced("SHUTDOWN_GRACE_MS", MILLIS, "5s", "Time allowed at shutdown to hand over partitions, coordinators and clients, and for in-flight requests. Also how long a move of a leader waits for the jobs of ordered groups."),
];

#[rustfmt::skip]
const KAFKA: &[Setting] = &[
    basic("KAFKA_PORT", Integer(0, 65_535), "", "Port for Kafka clients, with the client port's bind address, TLS and limits. Set it on every node or on none. 0 is off, which is the default in production. Development mode takes 9092, or else any free port."),
    basic("KAFKA_ADVERTISED_ADDRESS", Text, "", "Address at which Kafka clients reach this node, as `host` or `host:port`. Each node needs its own. Defaults to the host of `MALACHI_ADVERTISED_ADDRESS`, with `MALACHI_KAFKA_PORT`."),
    advanced("KAFKA_BROKER_ID", Integer(0, 2_147_483_647), "", "This node's Kafka broker id, like `node.id`. It must be unique, and cannot change once the node has joined. By default the cluster assigns one, counting from 1."),
    basic("KAFKA_INTERNAL_PORT", Port, "", "A second Kafka port, for clients in the brokers' own network. They are given the nodes' internal addresses."),
    advanced("KAFKA_INTERNAL_ADVERTISED_ADDRESS", Text, "", "Address of the second Kafka port, as `host` or `host:port`. Defaults to the host of the peer address.").needs("KAFKA_INTERNAL_PORT"),
    advanced("KAFKA_TLS", Bool, "", "`false` keeps `MALACHI_KAFKA_PORT` plaintext although the client port uses TLS."),
    advanced("KAFKA_INTERNAL_TLS", Bool, "", "`false` keeps the second Kafka port plaintext although the client port uses TLS.").needs("KAFKA_INTERNAL_PORT"),
    advanced("KAFKA_SASL_MECHANISMS", List, "", "The logins that the Kafka ports offer, like `sasl.enabled.mechanisms`, or `none`. Defaults to `PLAIN,SCRAM-SHA-256,SCRAM-SHA-512`, and `OAUTHBEARER` with `MALACHI_OIDC_AUTH`."),
    advanced("KAFKA_INTERNAL_SASL_MECHANISMS", List, "", "Replaces `MALACHI_KAFKA_SASL_MECHANISMS` on the second Kafka port.").needs("KAFKA_INTERNAL_PORT"),
    advanced("KAFKA_ALLOW_ANONYMOUS", Bool, "", "`true` admits clients that do not log in on `MALACHI_KAFKA_PORT`, and on no other port. They are `User:ANONYMOUS`, and may do only what ACLs allow that user or `User:*`."),
    advanced("KAFKA_INTERNAL_ALLOW_ANONYMOUS", Bool, "", "`true` admits clients that do not log in on the second Kafka port, as `User:ANONYMOUS`.").needs("KAFKA_INTERNAL_PORT"),
    advanced("KAFKA_ANONYMOUS_USER", Text, "", "The account that development mode gives to Kafka clients that do not log in, or `none`. It defaults to `admin` if the node listens on loopback only and that user's password is not configured. In production, use `MALACHI_KAFKA_ALLOW_ANONYMOUS`."),
    advanced("KAFKA_SCRAM", Bool, "false", "Also stores SCRAM credentials for each password that is set from now on. They are much cheaper to crack than its Argon2 hash."),
    advanced("KAFKA_BROKER_CONFIG", Text, "", "Settings under the names of Kafka's broker configs, separated by spaces or lines, such as `message.max.bytes=5000000 min.insync.replicas=2`. `docs/reference/kafka-configs.md` lists them."),
    advanced("KAFKA_IDLE_TIMEOUT_MS", MILLIS_FROM_1, "10m", "Time without a request in progress after which a Kafka connection is closed."),
];

#[rustfmt::skip]
const TLS: &[Setting] = &[
    basic("REQUIRE_TLS", Bool, "", "Requires TLS on the client and HTTP ports. Defaults to `true` in production. The Kafka ports follow, unless `MALACHI_KAFKA_TLS` or `MALACHI_KAFKA_INTERNAL_TLS` is `false`."),
    advanced("ENABLE_TLS", Bool, "false", "Outside production, enables TLS on the client port, but not on the HTTP ports."),
    basic("TLS_CERTFILE", Text, "", "PEM file with the server certificate chain."),
    basic("TLS_KEYFILE", Text, "", "PEM file with the server private key."),
    advanced("TLS_CACERTFILE", Text, "", "PEM file with the CA certificates trusted for client certificates."),
    advanced("TLS_VERSIONS", List, "tlsv1.3,tlsv1.2", "TLS versions to accept."),
    advanced("TLS_VERIFY", Choice(&["verify_none", "verify_peer"]), "verify_none", "With `verify_peer`, the broker requests and verifies client certificates."),
    advanced("TLS_FAIL_IF_NO_PEER_CERT", Bool, "false", "Rejects clients that present no certificate. Requires `MALACHI_TLS_VERIFY=verify_peer`."),
    basic("PEER_TLS", Bool, "", "Mutual TLS between nodes. On if a peer certificate is set. A production cluster without one must set `false`, which logs a warning.").alias("DIST_TLS"),
    basic("PEER_TLS_CERTFILE", Text, "", "PEM file with this node's certificate chain for peer TLS. It must cover every host name and IP address that other nodes dial."),
    basic("PEER_TLS_KEYFILE", Text, "", "PEM file with this node's private key for peer TLS."),
    basic("PEER_TLS_CACERTFILE", Text, "", "PEM file with the CA certificates trusted for cluster nodes."),
    advanced("PEER_TLS_OPTIONS_FILE", Text, "", "Alternative to the three `MALACHI_PEER_TLS_*` settings: a file with `cert=`, `key=`, `ca=` and optionally `versions=` lines.").alias("DIST_TLS_OPTFILE"),
];

#[rustfmt::skip]
const USERS: &[Setting] = &[
    basic("ADMIN_PASS", Text, "", "Password of the default user `admin`. If unset in production, the broker generates one and writes it to `admin.password` in the Raft directory. In production it also applies to an existing user, if that has a development password or no administrator can log in.").secret(),
    advanced("PRODUCER_PASS", Text, "", "Password of the default user `producer`.").secret(),
    advanced("CONSUMER_PASS", Text, "", "Password of the default user `consumer`.").secret(),
    advanced("APP_PASS", Text, "", "Password of the default user `app`.").secret(),
    advanced("DEFAULT_USERS", Text, "", "Users to create instead of the default users, as `name:password:admin,produce,consume;...`.").secret(),
    advanced("DISABLE_DEFAULT_USERS", Bool, "false", "Creates no users at startup."),
    advanced("PASSWORD_HASH", Choice(&["full", "light"]), "", "Memory cost of hashing a new password: `full` (64 MiB) or `light` (8 MiB, not allowed in production). Defaults to `full` in production and `light` elsewhere."),
    advanced("REQUIRE_STRONG_PASSWORDS", Bool, "", "Enforces `MALACHI_MIN_PASSWORD_LEN` and rejects trivial passwords. Defaults to `true` if that variable is set. Production always rejects trivial ones."),
    advanced("MIN_PASSWORD_LEN", Integer(0, 1024), "12", "Minimum password length in characters, when strong passwords are required.").needs("REQUIRE_STRONG_PASSWORDS"),
    advanced("MAX_AUTH_ATTEMPTS", COUNT, "5", "Failed logins per user and IP address before the first lockout."),
    advanced("LOCKOUT_DURATION_MS", MILLIS_FROM_1, "5m", "Duration of the first lockout."),
    advanced("PROGRESSIVE_LOCKOUT", Bool, "true", "Makes repeated lockouts last longer."),
    advanced("SESSION_TIMEOUT_SEC", Seconds(1, MILLIS_MAX / 1000), "1h", "Lifetime of a session token."),
    advanced("SESSION_IP_BINDING", Bool, "true", "Accepts a session token only from the IP address it was issued to."),
    advanced("SESSION_UA_BINDING", Bool, "false", "Accepts a session token only with the User-Agent it was issued to."),
    advanced("PROXY_PROTOCOL_RANGES", Networks, "", "Load balancers whose connections to the client port must start with a PROXY protocol header, version 1 or 2."),
    advanced("HTTP_PROXY_PROTOCOL_RANGES", Networks, "", "Load balancers whose connections to the two HTTP ports must start with a PROXY protocol header."),
    advanced("TRUSTED_PROXY_RANGES", Networks, "", "CIDR ranges whose sessions are exempt from IP binding.").needs("SESSION_IP_BINDING"),
    advanced("MTLS_AUTH", Bool, "false", "Login by client certificate. Needs `MALACHI_TLS_VERIFY=verify_peer`."),
    advanced("MTLS_POLICY", Choice(&["cn", "san:uri", "san:dns", "san:email", "subject", "by_port"]), "subject", "Certificate field that holds the username. A `subject` needs no account. `by_port` takes the subject on the Kafka ports and the common name on the others. Unless this is set, a deny rule or a deleted account of the common name also stops the certificate.").needs("MTLS_AUTH"),
    advanced("MTLS_PRINCIPAL_MAPPING_RULES", Text, "", "Maps subjects to user names, in the syntax of Kafka's `ssl.principal.mapping.rules`. All ports then use subjects.").needs("MTLS_AUTH"),
    advanced("MTLS_LOCAL_USERS", List, "", "Users whose permissions and role a certificate gets if a rule maps its subject to their name, or `*` for all.").needs("MTLS_AUTH"),
    advanced("OIDC_AUTH", Bool, "false", "Login by JSON Web Token. Needs an issuer and an audience."),
    advanced("OIDC_ISSUER", Text, "", "Required `iss` claim, and the URL from which the keys are discovered."),
    advanced("OIDC_AUDIENCE", Text, "", "Required `aud` claim.").needs("OIDC_AUTH"),
    advanced("OIDC_ALGORITHM", List, "RS256", "Accepted signature algorithms: `RS256`, `ES256` or both."),
    advanced("OIDC_IDENTITY_CLAIM", Text, "sub", "Token claim that holds the username."),
    advanced("OIDC_PUBLIC_KEY_FILE", Text, "", "PEM file with the issuer's public key, read at startup. Replaces discovery.").needs("OIDC_AUTH"),
    advanced("OIDC_JWKS_URL", Text, "", "URL of the issuer's key set. Replaces discovery.").needs("OIDC_AUTH"),
    advanced("OIDC_CACERTFILE", Text, "", "PEM CA certificates for HTTPS to the provider, instead of the system's."),
    advanced("OIDC_REFRESH_INTERVAL_MS", Millis(100, 86_400_000), "5m", "Time between fetches of the key set, and so until a withdrawn key is refused."),
    advanced("OIDC_CLIENT_ID", Text, "", "The console's client id at the issuer. Enables single sign-on, and needs `MALACHI_CONSOLE_URL`.").needs("CONSOLE_ENABLED"),
    advanced("OIDC_CLIENT_SECRET", Text, "", "The console's client secret. A public client has none.").secret().needs("OIDC_CLIENT_ID"),
    advanced("OIDC_SCOPES", List, "profile,email", "Scopes that single sign-on requests besides `openid`.").needs("OIDC_CLIENT_ID"),
    advanced("OIDC_ROLE_CLAIM", Text, "groups", "ID token claim whose values `MALACHI_OIDC_ROLES` maps. Dots select a nested claim.").needs("OIDC_CLIENT_ID"),
    advanced("OIDC_ROLES", Pairs, "", "Role for each value of the role claim, as in `sre=admin,dev=viewer`. The highest applies.").needs("OIDC_CLIENT_ID"),
    advanced("OIDC_LOCAL_USERS", List, "", "Local users as whom single sign-on may log in, or `*` for all.").needs("OIDC_CLIENT_ID"),
    advanced("PERMISSIONS_MAX_AGE_MS", Millis(2000, MILLIS_MAX), "30s", "A node that has not confirmed its users and grants with a majority for this long refuses new logins with `stale_permissions`. Open sessions then get only descriptions, unless the node can see that no quorum exists."),
];

#[rustfmt::skip]
const RATES: &[Setting] = &[
    advanced("RATE_LIMIT_ENABLED", Bool, "true", "Enforces the login and produce rate limits."),
    advanced("AUTH_RATE_LIMIT", COUNT, "10", "Maximum failed logins per IP address per window. In development the default is 1000.").needs("RATE_LIMIT_ENABLED"),
    advanced("AUTH_RATE_WINDOW_MS", MILLIS_FROM_1, "1m", "Window for `MALACHI_AUTH_RATE_LIMIT`.").needs("RATE_LIMIT_ENABLED"),
    advanced("DASHBOARD_AUTH_RATE_LIMIT", COUNT, "10", "Maximum failed HTTP logins per IP address per window.").needs("RATE_LIMIT_ENABLED"),
    advanced("DASHBOARD_AUTH_RATE_WINDOW_MS", MILLIS_FROM_1, "1m", "Window for `MALACHI_DASHBOARD_AUTH_RATE_LIMIT`.").needs("RATE_LIMIT_ENABLED"),
    advanced("PUBLISH_RATE_LIMIT", Integer(0, COUNT_MAX), "0", "Maximum produce requests per user per window on this node. 0 is unlimited.").needs("RATE_LIMIT_ENABLED"),
    advanced("PUBLISH_RATE_WINDOW_MS", MILLIS_FROM_1, "1s", "Window for `MALACHI_PUBLISH_RATE_LIMIT`.").needs("PUBLISH_RATE_LIMIT"),
    advanced("RATE_LIMIT_CLEANUP_INTERVAL", MILLIS_FROM_1, "1m", "Interval between evictions of idle rate-limit state and expired sessions."),
];

#[rustfmt::skip]
const DASHBOARD: &[Setting] = &[
    advanced("DASHBOARD_AUTH_ENABLED", Bool, "true", "Requires authentication for `/metrics`, `/stream`, `/topic` and `/rate_limits`. Administration and `/api/v1` always require it."),
    basic("METRICS_TOKEN", Text, "", "A bearer token of at least 16 characters that allows `GET /metrics` and nothing else. It never expires and costs no password hash.").secret().needs("DASHBOARD_AUTH_ENABLED"),
    advanced("HTTP_TLS_CERTFILE", Text, "", "PEM certificate chain of both HTTP ports, which then serve only the probes without TLS. Where TLS is required, it defaults to that of the client port."),
    advanced("HTTP_TLS_KEYFILE", Text, "", "PEM private key for `MALACHI_HTTP_TLS_CERTFILE`."),
    basic("HTTP_TLS_PROXY", Bool, "false", "Declares that clients reach the HTTP ports only through a proxy that ends TLS. The ports then do not take the client port's certificate."),
    advanced("HTTP_ALLOWED_HOSTS", List, "", "Host names that both HTTP ports answer to, besides `localhost`, IP addresses and the node's advertised hosts. This prevents DNS rebinding. `*` allows any name, and is the default in production."),
    advanced("DASHBOARD_CORS_ENABLED", Bool, "false", "Enables CORS on `/metrics` and `/stream`."),
    advanced("DASHBOARD_CORS_ORIGINS", List, "*", "Origins allowed by CORS.").needs("DASHBOARD_CORS_ENABLED"),
    advanced("DASHBOARD_CSP", Text, "", "Content-Security-Policy header of the dashboard port. The default allows only the same origin and inline code."),
    advanced("HSTS_ENABLED", Bool, "true", "Sends the HSTS header when the client port or the HTTP ports use TLS."),
    advanced("HSTS_MAX_AGE", Seconds(0, u64::MAX), "365d", "HSTS `max-age`."),
    advanced("HSTS_INCLUDE_SUBDOMAINS", Bool, "true", "Adds `includeSubDomains` to the HSTS header."),
    advanced("DASHBOARD_MAX_HEADER_COUNT", Integer(1, 10_000), "100", "Maximum number of headers in an HTTP request."),
    advanced("DASHBOARD_MAX_HEADER_BYTES", Bytes(8192, 16 << 20), "16KiB", "Maximum size of an HTTP request line and headers."),
];

#[rustfmt::skip]
const MONITORING: &[Setting] = &[
    advanced("METRICS_MAX_TOPICS", LABELS, "1000", "Number of topics with their own series in each metric. The rest are summed under `topic=\"(other)\"`."),
    advanced("TRACES_ENDPOINT", Text, "", "URL of an OpenTelemetry collector's OTLP/HTTP receiver, such as `http://localhost:4318`. If unset, tracing is off."),
    advanced("TRACES_SAMPLE_ONE_IN", COUNT, "1", "Traces one request in this many, chosen at random.").needs("TRACES_ENDPOINT"),
];

#[rustfmt::skip]
const AUDIT: &[Setting] = &[
    basic("AUDIT_LOG_OUTPUT", Choice(&["both", "file", "stdout", "none", "ets_only"]), "both", "Destination of audit events. `stdout` is the log stream, on standard error. `none` and `ets_only` only count them."),
    basic("AUDIT_LOG_FILE", Text, "", "Path of the audit log. Defaults to `/var/log/malachi/audit.log` in production, or if `MALACHI_AUDIT_LOG_OUTPUT` is set."),
    advanced("AUDIT_LOG_MAX_SIZE_MB", Mebibytes(1, 1 << 20), "1", "Size at which the audit log is rotated. Five older files are kept."),
];

#[rustfmt::skip]
const STORAGE: &[Setting] = &[
    basic("LOG_DATA_DIR", Text, "data/log", "Directory for segment replicas. Must be an absolute path if set in production."),
    basic("RAFT_DATA_DIR", Text, "data/raft", "Directory for the Raft log, which stores topics, users and consumer group positions. Neither data directory may contain the other.").alias("RA_DATA_DIR"),
    advanced("RAFT_SNAPSHOT_BYTES", Bytes(1 << 16, 1 << 24), "4MiB", "Bytes of entries after which a Raft group takes a snapshot and frees their memory. A Raft log file has four times this size."),
    advanced("SEGMENT_PREPARE", Bool, "true", "Registers the next segment before the active one is full, which shortens the write pause of a segment roll."),
    advanced("DIRECT_IO", Bool, "true", "Appends with `O_DIRECT` if the file system supports it. Appends are fsynced either way. With direct I/O, a consumer that falls out of the tail cache reads from the device. The page cache retains that data only for topics that have several readers.").alias("LOG_DIRECT_IO"),
    advanced("BACKLOG_READ_PERCENT", Integer(1, 100), "10", "Share of its time that a disk thread spends on large reads while producers write. Lower values protect produce latency, and 100 lets consumers catch up at full speed. Reads up to twice the node's write rate are never slowed."),
    advanced("GROUP_COMMIT", Bool, "true", "`false` disables `MALACHI_GROUP_COMMIT_INTERVAL_MS`. Concurrent appends share an fsync either way."),
    advanced("GROUP_COMMIT_INTERVAL_MS", FLUSH_INTERVAL, "", "Minimum time between flushes, for devices with a low fsync rate. If unset, each flush starts as soon as the previous one ends, unless the volume runs out of requests. Appends are always fsynced before they are acknowledged. The first append after an idle period does not wait, and a seal or repair flushes immediately. The wait counts toward the 100 ms slow-disk threshold."),
    advanced("GROUP_COMMIT_FLUSH_MAX_RECORDS", COUNT, "8000", "Pending records that trigger a flush before the group commit interval elapses. 3 MiB of pending data does so too."),
    advanced("GROUP_COMMIT_MAX_INFLIGHT", COUNT, "", "Unacknowledged records above which produce requests fail with `overloaded` (or `timeout`, if another node may have stored part of the request). Set it well above the largest batch, because a batch over the limit is accepted only when nothing else is in flight. Records that other nodes forward are counted separately. If unset, only bytes and requests are limited."),
    advanced("REPLICATION_GROUP_COMMIT", Bool, "true", "`false` disables both group commit intervals on a cluster node with a replication factor above 1, and `MALACHI_REPLICATION_GROUP_COMMIT_INTERVAL_MS` on any node."),
    advanced("REPLICATION_GROUP_COMMIT_INTERVAL_MS", FLUSH_INTERVAL, "", "Overrides `MALACHI_GROUP_COMMIT_INTERVAL_MS` when the replication factor is above 1."),
    advanced("SCRUB_ENABLED", Bool, "true", "Verifies sealed segments in the background. If disabled, a segment is verified only after a failed read."),
    advanced("SCRUB_INTERVAL_MS", MILLIS_FROM_1, "1m", "Interval between scrub passes.").needs("SCRUB_ENABLED"),
    advanced("SCRUB_SEGMENTS_PER_TICK", COUNT, "1", "Segments verified per scrub pass.").needs("SCRUB_ENABLED"),
    advanced("SCRUB_BYTES_PER_SECOND", BYTES_FROM_1, "32MiB", "Limit on the scrubber's average read rate, in bytes per second."),
    advanced("COMPACTION_BYTES_PER_SECOND", BYTES_FROM_1, "64MiB", "Limit on the uncompressed bytes that log compaction reads per second on this node."),
    advanced("LAG_INTERVAL_MS", MILLIS_FROM_1, "15s", "Interval between measurements of consumer group lag and consumption rate."),
    advanced("LAG_STALL_MS", Millis(100, 86_400_000), "25s", "Time with unread records and no commit after which a consumer group is reported as stalled. A group that commits less often, but regularly, gets three times its interval."),
    advanced("LAG_METRICS_MAX_GROUPS", LAG_GROUPS, "20", "Number of consumer groups with their own metric series: those in trouble first, then by lag. The rest are reported as one sum."),
    advanced("AUTO_SPLIT_RECORDS_PER_SECOND", FROM_1, "50000", "Write rate above which a range is split, in records per second. Two halves merge when their combined rate is below a quarter of this."),
    advanced("AUTO_SPLIT_BYTES_PER_SECOND", BYTES_FROM_1, "32MiB", "Write rate above which a range is split, in bytes per second. Two halves merge when their combined rate is below a quarter of this."),
    advanced("AUTO_SPLIT_RANGE_BYTES", BYTES_FROM_1, "64GiB", "Bytes stored for a range's key span above which the range is split, if it is receiving writes."),
    advanced("AUTO_SPLIT_AFTER_MS", MILLIS_FROM_1, "1m", "Time a range must exceed a split threshold before it is split."),
    advanced("AUTO_MERGE_AFTER_MS", MILLIS_FROM_1, "15m", "Time two halves must stay below the merge thresholds before they are merged."),
    advanced("AUTO_SPLIT_TOPIC_RANGES_MAX", up_to(limits::ACTIVE_RANGES_PER_TOPIC_MAX), "64", "Number of writable ranges in a topic at which automatic splitting stops."),
    advanced("AUTO_SPLIT_CLUSTER_RANGES_MAX", COUNT, "10000", "Number of writable ranges in the cluster at which automatic splitting stops."),
    advanced("ADOPT_ORPHANED_LOG_DIR", Bool, "false", "If the Raft log is missing, moves existing segments to `orphaned-ID/` and starts as a new node instead of refusing to start."),
];

#[rustfmt::skip]
const RETENTION: &[Setting] = &[
    advanced("RETENTION_INTERVAL_MS", MILLIS_FROM_1, "1m", "Interval between retention sweeps."),
    advanced("RETENTION_METRICS_MAX_GROUPS", LABELS, "1000", "Number of (topic, consumer group) pairs with their own series of retention skips. Later pairs count under `reader=\"other\"`."),
    advanced("RETENTION_SKIP_LEDGER_MAX", COUNT, "10000", "Number of consumer skips over expired records to remember, so that each is counted once."),
    advanced("RETENTION_SKIP_LOG_WINDOW_MS", MILLIS, "10m", "Minimum time between log lines about one consumer skipping expired records."),
    advanced("RETENTION_ORPHAN_SWEEP", Choice(&["delete", "known", "report", "off"]), "known", "Handling of orphans: segment replicas that the metadata does not reference. `known` deletes orphans of topics that the metadata has a record of and only reports the rest."),
    advanced("RETENTION_ORPHAN_SWEEP_INTERVAL_MS", MILLIS_FROM_1, "5m", "Interval between orphan sweeps."),
    advanced("RETENTION_ORPHAN_MIN_AGE_MS", MILLIS, "10m", "Time this process must have known of an orphan before deleting it."),
    advanced("RETENTION_ORPHAN_SIGHTINGS", COUNT, "2", "Consecutive sweeps that must find a replica orphaned before it is deleted."),
    advanced("RETENTION_ORPHAN_MAX_PER_PASS", COUNT, "50", "Maximum orphans deleted per sweep."),
    advanced("RETENTION_ORPHAN_MAX_TRACKED", COUNT, "10000", "Maximum orphan candidates examined per sweep."),
];

#[rustfmt::skip]
const TIER: &[Setting] = &[
    advanced("TIER_SWEEP_INTERVAL_MS", MILLIS_FROM_1, "1h", "Time between deletions of the objects that no kept backup needs."),
    advanced("TIER_EVICTION_PERCENT", Integer(1, 100), "80", "Usage of the log volume at which uploaded segments leave it early."),
    advanced("TIER_SCAN_INTERVAL_MS", MILLIS_FROM_1, "5s", "Time between searches for segments to upload or evict."),
    advanced("TIER_SMALL_SEGMENT_BYTES", BYTES, "8MiB", "Smaller segments wait to share an upload of this size. Backups cover them meanwhile."),
    advanced("TIER_SMALL_SEGMENT_AGE_MS", MILLIS, "24h", "The longest that a small segment waits for its upload."),
    advanced("TIER_PRODUCER_STATE_BYTES", BYTES, "64MiB", "A range's newest bytes that stay local. With less, Kafka producers can wait for the location after a failover."),
    advanced("TIER_PRODUCER_STATE_AGE_MS", MILLIS, "15m", "How long `MALACHI_TIER_PRODUCER_STATE_BYTES` stay local. At most 5 minutes on a node that lacks room."),
    advanced("TIER_CACHE_BYTES", Bytes(8 << 20, 1 << 40), "256MiB", "Memory for remote reads, up to a sixteenth of `MALACHI_MEMORY_LIMIT`."),
    advanced("TIER_SCRUB_INTERVAL_MS", MILLIS, "1m", "Time between a node's checks of a remote block. 0 turns them off."),
    advanced("TIER_FOLD_ROWS", Integer(2, 64), "64", "Number of remote segments that share one row of the metadata."),
];

#[rustfmt::skip]
const CLUSTER: &[Setting] = &[
    advanced("CLUSTER_NAME", Text, "", "Name of the cluster. A node refuses to start on data that it stored under another name, and to join through a node that has another name.").alias("LOG_CLUSTER"),
    basic("SEED_NODES", List, "", "Seed nodes for the first startup, as `name@host` or `name@host:port`. The node whose name sorts first bootstraps the cluster once every seed has answered that it belongs to none; all others, listed or not, join it. After that, the cluster metadata defines membership.").alias("LOG_NODES"),
    advanced("BOOTSTRAP_WAIT_MS", Millis(0, 3_600_000), "8s", "How long an empty node with a peer port and no seeds waits for the members of an existing cluster to connect, before it creates a new cluster."),
    advanced("BOOTSTRAP_WITH_MAJORITY", Bool, "false", "Lets the first seed bootstrap a cluster once a majority of the seeds have answered, instead of all. If an absent seed already has data, this creates a second cluster. Unset it after the first startup.").needs("SEED_NODES"),
    basic("NODE_NAME", Text, "", "Unique name of this node. It matches an entry of `MALACHI_SEED_NODES` by the full entry, its name or its host. Defaults to the host name."),
    basic("PEER_PORT", Port, "4043", "TCP and UDP port for traffic between nodes. Must differ from the other ports. A standalone node does not open it."),
    advanced("PEER_BIND_ADDRESS", Text, "", "IP address that the peer port listens on. Defaults to `MALACHI_BIND_ADDRESS`."),
    basic("PEER_ADDRESS", Text, "", "Address advertised to other nodes, as `host` or `host:port`. Host names are resolved on every connection attempt."),
    basic("CLUSTER_SECRET", Text, "", "Shared secret that nodes use to authenticate each other, at least 16 bytes. Optional with peer TLS.").secret(),
    advanced("REPLICATE_TIMEOUT_MS", MILLIS_FROM_1, "15s", "Time allowed for a record to reach a quorum. On timeout, the producer gets `no_quorum` and the segment is sealed.").alias("LOG_REPLICATE_TIMEOUT_MS"),
    advanced("FOLLOWER_LAG_MS", MILLIS_FROM_1, "10s", "Time a follower may be unreachable or lagging. After that, the segment is sealed and the next one is placed without that follower, provided this yields more in-sync replicas.").alias("LOG_FOLLOWER_LAG_MS"),
    advanced("FOLLOWER_LAG_BYTES", BYTES_FROM_1, "64MiB", "Bytes a follower may lag before it is replaced as described for `MALACHI_FOLLOWER_LAG_MS`.").alias("LOG_FOLLOWER_LAG_BYTES"),
    advanced("REPAIR_BYTES_PER_SECOND", BYTES_FROM_1, "64MiB", "Limit on the average rate at which each node sends replicas for repairs and moves, and on that at which it receives them, in bytes per second."),
    basic("INITIAL_VNODES", up_to(limits::VNODES_MAX), "1", "Initial number of vnodes (metadata shards). Used only by the node that bootstraps the cluster, which later grows to one for each node.").alias("LOG_VNODES"),
    basic("REPLACE_AFTER_MS", MILLIS_FROM_1, "5m", "Time a node must be dead before its replicas are rebuilt on other nodes. Set it longer than a restart takes.").alias("LOG_REPLACE_AFTER_MS"),
    basic("NODE_ATTRIBUTES", Pairs, "", "This node's placement attributes as `key=value` pairs, such as `rack=r1`.").alias("LOG_ATTRIBUTES"),
    advanced("RA_MACHINE_VERSION", ANY, "", "Highest machine version that this node lets the cluster be created at or finalized to. It never lowers the version."),
    advanced("LEASE_DURATION_MS", MILLIS_FROM_1, "15s", "Duration of the cluster lease, whose holder places and moves vnodes."),
    advanced("LEASE_RENEW_DEADLINE_MS", MILLIS_FROM_1, "10s", "Time within which the holder must renew the lease. Must be less than the lease duration."),
    advanced("LEASE_RETRY_PERIOD_MS", MILLIS_FROM_1, "2s", "Interval between attempts to acquire or renew the lease. Must be less than the renew deadline."),
    basic("AUTO_REBALANCE", Bool, "true", "Spreads the members of vnodes evenly when nodes join or leave. This moves metadata only. `malachi cluster rebalance` does the same once."),
    advanced("AUTO_REBALANCE_INTERVAL_MS", MILLIS_FROM_1, "30s", "Interval between vnode rebalance checks. Unless this or the next variable is set, only the balance delay applies.").needs("AUTO_REBALANCE"),
    advanced("AUTO_REBALANCE_STABILIZATION", COUNT, "3", "Consecutive checks that must produce the same rebalance plan before it is applied.").needs("AUTO_REBALANCE"),
];

#[rustfmt::skip]
const LEGACY: &[Setting] = &[
    ignored("LOCALE", Text, "", "Messages are always in English."),
    ignored("SUBSCRIBE_RATE_LIMIT", Integer(0, COUNT_MAX), "100", "`/rate_limits` shows it, but subscriptions are not rate limited."),
    ignored("SUBSCRIBE_RATE_WINDOW_MS", MILLIS, "1m", "`/rate_limits` shows it, but subscriptions are not rate limited."),
    ignored("DASHBOARD_REQUIRE_ADMIN", Bool, "false", "User roles decide who may read, so `true` stops the start."),
    ignored("DASHBOARD_USER", Text, "", "The HTTP ports use the broker's users."),
    ignored("DASHBOARD_PASS", Text, "", "The HTTP ports use the broker's users, so a value stops the start.").secret(),
    ignored("LOG_ROLL_MAX_BYTES", Text, "", "Each replica is one file; see `MALACHI_SEGMENT_MAX_BYTES`."),
    ignored("DATA_SHARDS", Text, "", "There is no in-memory benchmark mode."),
    ignored("LOG_RING_BOOT_TIMEOUT_MS", Text, "", "A node waits for its cluster without a deadline."),
    ignored("LEASE_RECONCILE_INTERVAL_MS", Text, "", "Nodes rejoin on their own."),
    ignored("CLUSTER_STRATEGY", Choice(&["gossip", "kubernetes", "epmd", ""]), "", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("CLUSTER_GOSSIP_PORT", Text, "", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("CLUSTER_GOSSIP_SECRET", Text, "", "Nodes find each other through `MALACHI_SEED_NODES`.").secret(),
    ignored("CLUSTER_GOSSIP_MULTICAST_ADDR", Text, "", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("CLUSTER_KUBERNETES_SELECTOR", Text, "", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("CLUSTER_KUBERNETES_NODE_BASENAME", Text, "", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("CLUSTER_KUBERNETES_NAMESPACE", Text, "", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("CLUSTER_KUBERNETES_MODE", Choice(&["hostname", "ip", "dns"]), "hostname", "Nodes find each other through `MALACHI_SEED_NODES`."),
    ignored("ATOM_CHECK_INTERVAL", Text, "", "It tuned the Erlang runtime."),
    ignored("ATOM_WARNING_THRESHOLD", Text, "", "It tuned the Erlang runtime."),
    ignored("ATOM_CRITICAL_THRESHOLD", Text, "", "It tuned the Erlang runtime."),
    ignored("MEMORY_CHECK_INTERVAL", Text, "", "It tuned the Erlang runtime."),
    ignored("GC_THRESHOLD_MB", Text, "", "It tuned the Erlang runtime."),
    ignored("AUTO_GC", Text, "", "It tuned the Erlang runtime."),
    ignored("REPLICATION_MIN_HEAP_WORDS", Text, "", "It tuned the Erlang runtime."),
];

const fn up_to(max: usize) -> ValueType {
    Integer(1, max as u64)
}

/// Declares a setting that most production deployments set or review. A test limits their number.
const fn basic(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> Setting {
    Setting { advanced: false, ..advanced(name, value_type, default, doc) }
}

/// Declares a setting whose default suits most deployments. An empty `default` means no default.
const fn advanced(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> Setting {
    let default = if default.is_empty() { None } else { Some(default) };
    Setting {
        name,
        value_type,
        default,
        doc,
        secret: false,
        advanced: true,
        effect: Effect::Active,
        alias: None,
        needs: None,
    }
}

/// Declares a setting that is accepted only for compatibility.
const fn ignored(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    doc: &'static str,
) -> Setting {
    Setting { effect: Effect::Ignored, ..advanced(name, value_type, default, doc) }
}

impl Setting {
    const fn secret(self) -> Self {
        Self { secret: true, ..self }
    }

    const fn alias(self, name: &'static str) -> Self {
        Self { alias: Some(name), ..self }
    }

    const fn needs(self, name: &'static str) -> Self {
        Self { needs: Some(name), ..self }
    }

    /// The environment variable name.
    pub(crate) fn variable(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }
}
