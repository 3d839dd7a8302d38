//! Error codes: the broker's, and those that the CLI raises itself.

use client::Reason;

/// A stable error code with its explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Code {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) next_step: &'static str,
}

impl From<Reason> for Code {
    fn from(reason: Reason) -> Self {
        Self { name: reason.as_str(), description: reason.description(), next_step: reason.next_step() }
    }
}

/// Each entry is `NAME = code => next step`. Its doc comment is also the description that users see.
macro_rules! codes {
    ($(#[doc = $doc:literal] $constant:ident = $name:literal => $next_step:literal,)*) => {
        impl Code {
            $(
                #[doc = $doc]
                #[cfg_attr(not(feature = "server"), allow(dead_code))]
                pub(crate) const $constant: Self =
                    Self { name: $name, description: $doc.trim_ascii_start(), next_step: $next_step };
            )*

            /// All codes that the CLI raises itself.
            #[cfg(test)]
            pub(crate) const LOCAL: &[Self] = &[$(Self::$constant,)*];
        }
    };
}

codes! {
    /// Objects of the backup are missing or corrupt.
    BACKUP_DAMAGED = "backup_damaged" =>
        "If the cluster still has the records, `backup verify` and then `backup create` replace the objects. \
         Otherwise restore another `--backup`, or all that is intact with `--allow-gaps`.",
    /// Records expired, or were deleted or corrupt, before the backup could copy them.
    BACKUP_INCOMPLETE = "backup_incomplete" =>
        "Run `malachi backup create` again; it keeps what was copied. Or accept the loss with `--allow-gaps`.",
    /// The backup directory or bucket cannot be read or written.
    BACKUP_LOCATION = "backup_location" =>
        "Check the path and its free space, or the bucket and the `AWS_*` variables. Then repeat the command.",
    /// The location has no such backup, or the backup has no such topic.
    BACKUP_NOT_FOUND = "backup_not_found" => "See `malachi backup list LOCATION`.",
    /// The backup holds only what was available during an outage.
    BACKUP_PARTIAL = "backup_partial" =>
        "Keep the earlier backups, and create another after the outage. Accept this one with `--allow-gaps`, \
         or restore single topics with `--topic`.",
    /// The broker's response is invalid.
    BAD_RESPONSE = "bad_response" =>
        "Check that `--port` is a Malachi node's native port, and that the versions match.",
    /// The broker is too old for this client.
    BROKER_TOO_OLD = "broker_too_old" => "Upgrade the broker, or use the `malachi` binary of its release.",
    /// The operation was cancelled before it completed.
    CANCELLED = "cancelled" => "Run the command again if you still want the change.",
    /// A node is down or not ready, data or metadata is under-replicated, or a loss of records is not accepted.
    CLUSTER_UNHEALTHY = "cluster_unhealthy" =>
        "If nodes are down, start them and run `malachi cluster wait`. If that does not end, see `malachi explain \
         node NODE`. For lost records, see `malachi explain topic TOPIC`.",
    /// Cannot connect to the broker.
    CONNECT_FAILED = "connect_failed" =>
        "Check `--host`, `--port` and any firewall, or start a broker with `malachi server --dev`.",
    /// The connection to the broker was lost.
    CONNECTION_LOST = "connection_lost" =>
        "Check the broker's log, then retry.",
    /// No credentials were given, and the broker does not report development mode.
    CREDENTIALS_REQUIRED = "credentials_required" =>
        "Set `MALACHI_USER` and `MALACHI_PASS`, or use `--token-file`, or `--cert` without `--user`. \
         `malachi profile create` saves them.",
    /// A stopped node's data directories are damaged.
    DATA_DAMAGED = "data_damaged" =>
        "Keep both directories. Start the node: it repairs what it can, or says what to restore. If that fails, \
         see `malachi data recover --dry-run`.",
    /// The broker's host name did not resolve.
    DNS_FAILED = "dns_failed" =>
        "Check `--host` (or `MALACHI_HOST`) and DNS. Give the port separately, with `--port`.",
    /// The export lacks records that are damaged or not on this node.
    EXPORT_INCOMPLETE = "export_incomplete" =>
        "Keep the file, which is valid. Look for the reported gaps on other nodes or in a backup.",
    /// The directory, location or cluster is from a release before 0.4.
    FORMAT_TOO_OLD = "format_too_old" => "Use the `malachi` binary of that release for it.",
    /// The command of `--exec` did not exit with status 0, so its record was not committed.
    HANDLER_FAILED = "handler_failed" =>
        "Fix the command and start again, or pass the record with `malachi group skip TOPIC GROUP ID`.",
    /// A record differs between Kafka and its imported copy. The topics stay closed to producers.
    IMPORT_MISMATCH = "import_mismatch" => "Delete that topic here, and import it again.",
    /// The import selects no topic, an elastic one, or a topic or group that is in use here. Or Kafka may hide groups.
    IMPORT_REFUSED = "import_refused" =>
        "Check the selection and Kafka's ACLs. Delete or exclude what conflicts.",
    /// Kafka still has writes, open transactions or consumers on the imported topics.
    IMPORT_SOURCE_ACTIVE = "import_source_active" =>
        "Stop those clients, wait until their sessions and transactions end, and repeat `--finish`.",
    /// A Kafka topic was deleted, recreated, truncated or given more partitions, or lost uncopied records.
    IMPORT_SOURCE_CHANGED = "import_source_changed" =>
        "Delete that topic here and import it again, or leave it out with `--exclude-topics`.",
    /// The importer cannot connect to Kafka, log in or read.
    IMPORT_SOURCE_FAILED = "import_source_failed" =>
        "Check Kafka's advertised addresses and ACLs, and `security.protocol` in `--source-config`. Run the \
         command again to resume.",
    /// The cluster would delete imported records soon after their topics are opened.
    IMPORT_WOULD_EXPIRE = "import_would_expire" =>
        "See the limits with `malachi config get --topic TOPIC`, and raise them until the consumers have caught up. \
         Or accept the deletion with `--allow-expiry`.",
    /// An input line is not a valid record.
    INVALID_INPUT = "invalid_input" =>
        "Fix that line, or check `--format`. Skip the acknowledged records when you retry.",
    /// The arguments are incomplete or contradict each other.
    INVALID_USAGE = "invalid_usage" => "Correct the arguments; see the command's `--help`.",
    /// The load test failed verification, lost connections or exceeded `--max-errors`.
    LOADTEST_FAILED = "loadtest_failed" => "See the report on standard output, and the broker's log.",
    /// The development cluster on this machine cannot start, or cannot change a node.
    LOCAL_CLUSTER_FAILED = "local_cluster_failed" =>
        "Correct the cause and repeat the command. The nodes' logs are in `data/cluster`, or in `--dir`.",
    /// A file, pipe or other resource on this machine failed.
    LOCAL_ERROR = "local_error" =>
        "Check the path, its permissions, and this machine's free space and resource limits.",
    /// The topic has no segment with that ID.
    NO_SUCH_SEGMENT = "no_such_segment" => "See `malachi segment ls TOPIC`.",
    /// Stopping the node would leave a Raft group or a segment without a quorum.
    QUORUM_AT_RISK = "quorum_at_risk" =>
        "Run `malachi cluster wait` first. With too few replicas, drain the node first or \
         accept the outage.",
    /// The node refused to force the Raft groups, or could not finish.
    RECOVERY_FAILED = "recovery_failed" => "Fix the cause and repeat the command, first with `--dry-run`.",
    /// The broker did not respond in time.
    REQUEST_TIMEOUT = "request_timeout" =>
        "Check the network, and run `malachi cluster status` against another broker.",
    /// The cluster's topics or settings prevent the restore.
    RESTORE_REFUSED = "restore_refused" =>
        "Fix the cause and repeat the command. To restore beside other topics, use `--topic`.",
    /// No backup has the topics as they were at `--to-time`.
    RESTORE_TIME_UNAVAILABLE = "restore_time_unavailable" =>
        "Restore an earlier `--backup` whole, or get as close to that time as possible with `--allow-gaps`. If \
         records have only expired, `--allow-expiry` is enough.",
    /// The cluster's retention would delete records right after the restore.
    RESTORE_WOULD_EXPIRE = "restore_would_expire" =>
        "Keep them with a larger `--retention` (age) or `--retention-size`; both take `off`. Or accept the \
         deletion with `--allow-expiry`.",
    /// The Helm chart could not drain and remove the pods that a lower `replicas` would stop, so it stopped none.
    SCALE_DOWN_FAILED = "scale_down_failed" =>
        "Correct the cause and repeat the change. `malachi cluster status` shows which nodes are draining.",
    /// `--decode` cannot reach the schema registry or log in, so the record was neither printed nor committed.
    SCHEMA_REGISTRY_FAILED = "schema_registry_failed" =>
        "Check the registry, `--schema-registry` and its login, and run the command again.",
    /// A step of tiered storage was refused or did not finish.
    TIER_REFUSED = "tier_refused" => "Correct the cause and repeat the command. See `malachi tier status`.",
    /// A certificate or key file cannot be loaded.
    TLS_CONFIG = "tls_config" => "Check that `--ca`, `--cert` and `--cert-key` name readable PEM files.",
    /// The TLS handshake failed.
    TLS_FAILED = "tls_failed" =>
        "The broker's certificate must match the host name and be signed by a trusted CA (see `--ca`). If \
         the broker does not use TLS, omit the TLS flags.",
    /// Verification found unhealthy replicas.
    UNHEALTHY_REPLICAS = "unhealthy_replicas" =>
        "Run `malachi explain node NODE` for the affected nodes, and verify again after the repair.",
    /// The broker returned an error code that this client does not know.
    UNKNOWN_ERROR = "unknown_error" => "Upgrade this client to the broker's version.",
    /// The broker is not in the expected cluster.
    WRONG_CLUSTER = "wrong_cluster" =>
        "Check `--host`, `--port`, `--cluster-id`, any port forwarding, and `MALACHI_ADVERTISED_ADDRESS` on \
         the brokers. A cluster that was recreated from empty directories has a new ID.",
    /// Retention or damage removed unread records, and `--fail-on-loss` is set.
    RECORDS_LOST = "records_lost" => "To skip them, run the command without `--fail-on-loss`.",
}
