//! All hard limits and the relations between them.
//!
//! For a configurable limit, the constant here is the default of a server setting. Limits imposed by the
//! formats are fixed. Names carry the unit (`BYTES`, `MS`). The `const` assertions at the end fail the build
//! if a change breaks a relation that other code relies on.

/// Longest topic name, bytes.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Longest group or member name that a native client can introduce, bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Longest group, transactional, member or instance id of a Kafka client, bytes. No string of its protocol is longer.
pub const KAFKA_ID_BYTES_MAX: usize = i16::MAX as usize;
/// Largest cursor a client may send, bytes.
pub const CURSOR_BYTES_MAX: usize = 576 * 1024;
/// Span positions per cursor. This many always fit in [`CURSOR_BYTES_MAX`].
pub const CURSOR_POSITIONS_MAX: usize = 16_384;

/// Default for the largest inbound frame body of the client protocol, bytes.
pub const FRAME_BYTES_DEFAULT: usize = 16 * 1024 * 1024;
/// Lowest configurable frame size limit.
pub const FRAME_BYTES_MIN: usize = 1024;
/// Highest configurable frame size limit.
pub const FRAME_BYTES_MAX: usize = i32::MAX as usize;
/// Largest inbound frame before authentication, bytes.
pub const FRAME_BYTES_UNAUTHENTICATED_MAX: usize = 64 * 1024;

/// Records per fetch when the client specifies no maximum.
pub const FETCH_RECORDS_DEFAULT: u32 = 100;
/// Maximum records per fetch.
pub const FETCH_RECORDS_MAX: u32 = 1000;
/// Maximum records per `fetch_compressed` without a group. Such a consumer gets one page per round trip.
pub const CURSOR_FETCH_RECORDS_MAX: u32 = 16_000;
/// Batch bytes that one fetch scans while filtering for a key span before it returns its progress so far.
pub const FETCH_FILTERED_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Members of one consumer group on one topic.
pub const MEMBERS_PER_GROUP_MAX: usize = 1000;
/// Consumer groups with members on one node, across all topics.
pub const GROUPS_COORDINATED_MAX: usize = 100_000;
/// Internal topics that store Kafka groups. As many store transactional ids. Changing this would move them all.
pub const COORDINATOR_TOPICS: u32 = 64;
/// Open Kafka transactions in one range.
pub const TRANSACTIONS_PER_RANGE_MAX: usize = 8192;
/// A segment rolls at this many aborted transactions, which a watermark reply may have to list.
pub const ABORTS_PER_SEGMENT_MAX: usize = 1024;
/// Aborted transactions in a topic's retained records. They take 24 bytes each of its metadata.
pub const ABORTS_PER_TOPIC_MAX: usize = 1_000_000;
/// Members of one Kafka group.
pub const KAFKA_GROUP_MEMBERS_MAX: usize = 4096;
/// Memory budget of the Kafka groups in one coordinator topic. Existing groups have as much again in reserve.
pub const COORDINATOR_TOPIC_BYTES_MAX: usize = 40 * 1024 * 1024;
/// Push streams open at one time, per node.
pub const STREAMS_MAX: usize = 100_000;
/// Push streams that share one connection.
pub const STREAMS_PER_CONNECTION_MAX: usize = 256;
/// Size of one push on a shared connection, unless a single record is larger. Each stream may have one push
/// queued for the socket.
pub const SHARED_PUSH_BYTES_MAX: usize = 1024 * 1024;
/// Interval between checks for expired members in the users' consumer quotas.
pub const MEMBER_TICK_MS: u64 = 10_000;
/// Consumer group members in one inter-node heartbeat.
pub const HEARTBEAT_MEMBERS_MAX: usize = 256;
/// Assigned ranges in one heartbeat reply, unless a single member has more.
pub const HEARTBEAT_RANGES_MAX: usize = 65_536;
/// Member heartbeats in flight to one coordinator. Further updates are batched until one completes.
pub const HEARTBEATS_IN_FLIGHT_MAX: usize = 4;
/// Position commits and consumer group queries in flight from or to other nodes. Further requests are
/// rejected.
pub const GROUP_RPCS_MAX: usize = 65_536;
/// Calls of one kind that a node has in progress to Raft leaders. Further calls are rejected.
pub const LEADER_CALLS_MAX: usize = 65_536;
/// Ranges in one inter-node load report.
pub const LOADS_PER_MESSAGE_MAX: usize = 256;
/// Load reports sent to one node at a time. Any remaining ranges go unreported.
pub const LOADS_MESSAGES_MAX: usize = 64;
/// Key positions sampled in the load report for one range.
pub const LOAD_KEYS_MAX: usize = 128;
/// Longest long poll, milliseconds.
pub const FETCH_WAIT_MS_MAX: u32 = 30_000;
/// Unacknowledged records per push stream when the client specifies no window.
pub const STREAM_WINDOW_DEFAULT: u32 = 100;
/// Largest window of a push stream, records.
pub const STREAM_WINDOW_MAX: u32 = 10_000;
/// Topics, ranges or groups per list response when the client specifies no maximum.
pub const LIST_ITEMS_DEFAULT: u32 = 100;
/// Maximum items per list response.
pub const LIST_ITEMS_MAX: u32 = 1000;

/// Ranges per topic, in key order, whose primaries are advertised to clients. Records for other ranges are
/// forwarded.
pub const ROUTES_MAX: usize = 1024;

/// Consumer groups with committed positions, per topic.
pub const GROUPS_PER_TOPIC_MAX: usize = 65_536;
/// Encoded positions at which a topic admits no new group.
pub const POSITION_BYTES_PER_TOPIC_MAX: usize = RAFT_COMMAND_BYTES_MAX / 2;
/// Offsets that a topic's share groups have locked and not finished. Their users share this limit.
pub const UNFINISHED_OFFSETS_PER_TOPIC_MAX: usize = 1 << 18;
/// Ranges whose progress one node tracks, summed over its consumer groups. Further groups are `unknown`.
pub const LAG_TRACKED_RANGES_MAX: usize = 1 << 18;
/// Maximum number of consumer groups that one node reports by name in its lag metrics.
pub const LAG_GROUPS_NAMED_MAX: usize = 1000;
/// Default number of consumer groups reported by name in lag metrics.
pub const LAG_GROUPS_NAMED_DEFAULT: usize = 20;
/// Concurrent consumer lag queries per node. Further queries fail with `overloaded`.
pub const LAG_QUERIES_MAX: usize = 64;
/// Concurrent high watermark requests from one lag query to remote primaries.
pub const LAG_WATERMARK_RPCS_MAX: usize = 1024;
/// Reads per lag query. Anything left unmeasured is reported as an upper bound.
pub const LAG_READS_MAX: usize = 256;
/// Approximate size of one read by a lag query.
pub const LAG_READ_BYTES: usize = 128 * 1024;
/// Offsets whose append time is cached for lag queries.
pub const LAG_TIMESTAMPS_MAX: usize = 4096;

/// Total ranges per topic. Split and merged ranges count until their rows are removed.
pub const RANGES_PER_TOPIC_MAX: usize = 65_536;
/// Key spans in the finest division that a topic's ranges have ever made. The default keyspace has no more.
pub const PARTITIONS_PER_TOPIC_MAX: usize = 65_536;
/// Removed ranges whose length a topic remembers, besides the last one of each partition.
pub const REMOVED_RANGE_ENDS_MAX: usize = 1_024;
/// Writable ranges per topic. One cursor can hold a position in all of them.
pub const ACTIVE_RANGES_PER_TOPIC_MAX: usize = 16_384;
/// Longest user name, bytes. It can be a certificate's subject.
pub const USER_NAME_BYTES_MAX: usize = 512;
/// Users of a cluster.
pub const USERS_MAX: usize = 100_000;
/// Longest stored password hash (a PHC string), bytes.
pub const PASSWORD_HASH_BYTES_MAX: usize = 512;
/// The encoded size of all ACL rules: about 250,000 with names of ordinary length.
pub const ACL_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The ACL rules that one request adds or removes. They are one Raft entry, and heartbeats wait while it is applied.
pub const ACL_CHANGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// (user, address) pairs tracked for failed logins. The oldest is evicted first.
pub const LOCKOUTS_MAX: usize = 100_000;
/// Longest client address as text, bytes.
pub const ADDRESS_BYTES_MAX: usize = 64;
/// Storage policies of a cluster.
pub const POLICIES_MAX: usize = 10_000;
/// Longest name of a storage policy or of a node's attribute, bytes.
pub const POLICY_NAME_BYTES_MAX: usize = 128;

/// Members of one Raft group, learners included.
pub const RAFT_MEMBERS_MAX: usize = 16;
/// Largest command of a Raft group, bytes.
pub const RAFT_COMMAND_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Proposed but uncommitted command bytes per Raft group. Further proposals are rejected.
pub const RAFT_UNCOMMITTED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Pending proposals per Raft group. Further proposals are rejected.
pub const RAFT_PROPOSALS_MAX: usize = 65_536;
/// Entry bytes per append message. A larger entry is sent on its own.
pub const RAFT_APPEND_BYTES: usize = 512 * 1024;
/// Append messages in flight to one Raft member.
pub const RAFT_APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Largest message between members of a Raft group, bytes.
pub const RAFT_MESSAGE_BYTES_MAX: usize = RAFT_COMMAND_BYTES_MAX + 4 * 1024 * 1024;
/// Largest snapshot of a Raft group, bytes.
pub const RAFT_SNAPSHOT_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Snapshot bytes per message.
pub const RAFT_SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Pending linearizable reads per Raft group. Further reads are rejected.
pub const RAFT_READS_MAX: usize = 65_536;

/// Largest peer frame body. Larger messages are chunked to bound head-of-line blocking.
pub const PEER_CHUNK_BYTES: usize = 64 * 1024;
/// Largest peer frame body before the sender has authenticated.
pub const PEER_HANDSHAKE_BYTES_MAX: usize = 4096;
/// Largest peer message: a Raft message with the largest command, plus its envelope.
pub const PEER_MESSAGE_BYTES_MAX: usize = RAFT_MESSAGE_BYTES_MAX + 1024 * 1024;
/// Largest message of a bulk stream between nodes, bytes.
pub const PEER_BULK_MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// Streams of one class on one connection between nodes.
pub const PEER_LANES_MAX: u16 = 16;
/// Flow control window of one peer stream: no new message starts while this many bytes are in flight.
pub const PEER_WINDOW_BYTES: u64 = 4 * 1024 * 1024;
/// Flow control window of one bulk peer stream.
pub const PEER_BULK_WINDOW_BYTES: u64 = 1024 * 1024;
/// Send queue size per peer. The connection is closed if the queue grows beyond this.
pub const PEER_QUEUE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Bytes framed in advance of socket writes.
pub const PEER_OUT_BYTES: usize = 128 * 1024;
/// RPCs in flight on one peer connection, in each direction.
pub const PEER_CALLS_MAX: usize = 65_536;
/// Timeout for mutual authentication on a new peer connection.
pub const PEER_HANDSHAKE_MS: u64 = 5_000;
/// A node pings a peer after receiving nothing from it for this long.
pub const PEER_PING_MS: u64 = 300;
/// A node closes a peer connection after receiving nothing on it for this long.
pub const PEER_IDLE_TIMEOUT_MS: u64 = 1_500;
/// Replaces [`PEER_PING_MS`] on a connection on which nothing depends. The timeout is longer by as much.
pub const PEER_QUIET_PING_MS: u64 = 4_000;
/// The time between a node's heartbeats to a peer on which nothing depends.
pub const PEER_IDLE_HEARTBEAT_MS: u64 = 3_000;
/// Minimum length of the cluster's shared secret.
pub const PEER_SECRET_BYTES_MIN: usize = 16;
/// Longest name of a node, and of its build, bytes.
pub const NODE_NAME_BYTES_MAX: usize = 255;
/// Longest node address (host name or IP address, with port).
pub const NODE_ADDRESS_BYTES_MAX: usize = 262;
/// Placement attributes of a node, and capabilities of its build.
pub const NODE_ATTRIBUTES_MAX: usize = 64;
/// Longest value of an attribute, bytes.
pub const NODE_ATTRIBUTE_BYTES_MAX: usize = 256;
/// Pending long polls from Raft group observers at one node, across all groups.
pub const OBSERVERS_MAX: usize = 65_536;
/// Raft messages per batch.
pub const PEER_BATCH_MESSAGES_MAX: usize = 65_536;
/// Members one node keeps track of, dead ones included.
pub const MEMBERS_MAX: usize = 1024;
/// Seed addresses for cluster membership.
pub const MEMBER_SEEDS_MAX: usize = 64;
/// Largest membership packet, chosen to fit the MTU of common networks.
pub const MEMBER_PACKET_BYTES_MAX: usize = 1400;
/// The part of a membership packet available to the membership engine for its header and gossip.
pub const MEMBER_GOSSIP_BYTES_MAX: usize = 940;
/// Already reported pairs of addresses that claim the same node id. The oldest is evicted first.
pub const MEMBER_DUPLICATES_MAX: usize = 64;
/// Suspected nodes probed directly in one step.
pub const MEMBER_PROBES_MAX: usize = 16;
/// Unauthenticated peer connections per node.
pub const PEER_UNAUTHENTICATED_MAX: usize = 64;
/// Unauthenticated peer connections from one address.
pub const PEER_UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 16;
/// Accepted connections between nodes from one address.
pub const PEER_CONNECTIONS_PER_ADDRESS_MAX: usize = 64;
/// Accepted connections between nodes in total.
pub const PEER_CONNECTIONS_MAX: usize = 1024;

/// Vnodes on the ring.
pub const VNODES_MAX: usize = 4096;
/// Nodes per cluster, including those that are joining or leaving.
pub const NODES_MAX: usize = 1024;
/// Ids of removed nodes, which may never rejoin. Beyond this limit no node can be added.
pub const NODES_REMOVED_MAX: usize = 65_536;
/// Cluster-wide feature flags, enabled or advertised.
pub const FLAGS_MAX: usize = 256;
/// Longest feature flag name, bytes.
pub const FLAG_NAME_BYTES_MAX: usize = 128;

/// Topics in one vnode.
pub const TOPICS_MAX: usize = 1_000_000;
/// Pending long polls per node.
pub const PENDING_FETCHES_MAX: usize = 100_000;
/// Produce requests awaiting fsync, per node. Further requests fail with `overloaded`.
pub const PRODUCES_IN_FLIGHT_MAX: usize = 65_536;
/// Body bytes of produce requests awaiting fsync, per node. Further requests fail with `overloaded`.
pub const PRODUCE_BYTES_IN_FLIGHT_MAX: usize = 256 * 1024 * 1024;

/// Default per-node budget for large request frames being received. Beyond it, senders see backpressure.
pub const RECEIVE_BYTES_DEFAULT: usize = 256 * 1024 * 1024;
/// Frames up to this size, including the length prefix, need no reservation from the receive budget. This is
/// also how far a connection reads ahead of its in-flight requests.
pub const RECEIVE_UNRESERVED_BYTES: usize = 64 * 1024;
/// Time allowed for a large frame to arrive while other connections wait for the receive budget.
pub const RECEIVE_TIMEOUT_MS: u64 = 30_000;

/// Native producers tracked per range. The least recently seen is evicted first.
pub const PRODUCERS_PER_RANGE_MAX: usize = 4096;
/// Requests tracked per producer for deduplication, and therefore a producer's in-flight limit.
pub const PRODUCER_REQUESTS_MAX: usize = 256;
/// Committed batches tracked per Kafka producer: five in flight, through three changes of node.
pub const KAFKA_PRODUCER_BATCHES_MAX: usize = 20;
/// Kafka producers that a node remembers, counted once per partition, at up to about 400 bytes each.
pub const KAFKA_PRODUCERS_PER_NODE_MAX: usize = 2_000_000;
/// A segment rolls once this many Kafka producers have written to it. Their rows then fit one Raft command.
pub const KAFKA_PRODUCERS_PER_SEGMENT_MAX: usize = RAFT_COMMAND_BYTES_MAX / 512;
/// Requests tracked across all native producers of one range.
pub const PRODUCER_REQUESTS_PER_RANGE_MAX: usize = 65_536;
/// Requests tracked across all ranges of one node, at about 72 bytes each.
pub const PRODUCER_REQUESTS_PER_NODE_MAX: usize = 2_000_000;
/// A producer's state expires after this much inactivity.
pub const PRODUCER_IDLE_MS: u64 = 15 * 60 * 1000;
/// How far a request's first-send time may be ahead of the primary's clock. This bounds append times
/// regardless of what producers claim.
///
/// The bound is a full day because node clocks may differ by hours. A producer may get the time from one node
/// and send to another, which must not lock it out.
pub const PRODUCER_CLOCK_SKEW_MS: u64 = 24 * 3_600_000;
/// How long a node whose clock is ahead of a primary's gives producers a corrected time. After that, the skew
/// has to be detected again.
pub const CLOCK_CORRECTION_TTL_MS: u64 = 60_000;
/// Bytes of earlier frames read to recover native producers. Requests that need more are refused.
pub const PRODUCER_READ_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Reads per recovery of native producers.
pub const PRODUCER_READS_MAX: u32 = 1024;
/// Approximate size of one read during producer state recovery.
pub const PRODUCER_READ_CHUNK_BYTES: u64 = 512 * 1024;

/// In-flight replica requests from one peer. Further requests fail with `overloaded`.
pub const REPLICA_CALLS_PER_NODE_MAX: usize = 16_384;
/// Batch bytes in the in-flight replica requests from one peer.
pub const REPLICA_CALL_BYTES_PER_NODE_MAX: usize = 256 * 1024 * 1024;
/// Largest batch that one node sends another, bytes.
pub const REPLICA_FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Largest batch sent on a bulk stream.
pub const REPLICA_BULK_BYTES_MAX: usize = PEER_BULK_MESSAGE_BYTES_MAX - 1024;
/// Batch bytes per read on behalf of a peer, unless a single batch is larger.
pub const REPLICA_READ_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Batch bytes per read on a bulk stream, unless a single batch is larger.
pub const REPLICA_BULK_READ_BYTES_MAX: usize = REPLICA_BULK_BYTES_MAX - 1024;

/// Forwarded sub-batches in flight to the primary of one range.
pub const FORWARD_SUB_BATCHES_MAX: usize = 256;
/// Record bytes forwarded in one request, unless a single sub-batch is larger.
pub const FORWARD_GROUP_BYTES: usize = 256 * 1024;
/// Forwarded record bytes in flight per range, unless a single sub-batch is larger.
pub const FORWARD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Forwarded record bytes in flight across all ranges of one node.
pub const FORWARD_BYTES_PER_NODE_MAX: usize = 64 * 1024 * 1024;

/// Pending high watermark requests from peers at one node. Further requests fail with `overloaded`.
pub const WATERMARK_SUBSCRIBERS_MAX: usize = 1_000_000;
/// Unreadable ranges retried in one step.
pub const UNREADABLE_RETRIES_MAX: usize = 1024;

/// Smallest encoded record: null key, empty value, timestamp, no headers.
pub const RECORD_BYTES_MIN: usize = 1 + 4 + 8 + 4;
/// Largest payload of one stored batch, bytes. A produce request of the largest frame fits.
pub const BATCH_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// Largest Kafka batch, both as sent and uncompressed. It fits a value of 56 MiB with its key and headers.
pub const KAFKA_BATCH_BYTES_MAX: usize = 56 * 1024 * 1024 + 64 * 1024;
/// Room for the other fields of a request that carries the largest Kafka batch.
pub const BATCH_ENVELOPE_BYTES: usize = 1024 * 1024;

/// Maximum decompressed size of a native batch; larger batches are sent uncompressed. This bounds the
/// work caused by a decompression bomb, and the memory held by each reader that slices the batch.
pub const BATCH_UNCOMPRESSED_BYTES_MAX: usize = 1024 * 1024;

/// Default size at which an active segment is sealed, bytes.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
/// A segment whose end is unknown reserves at least this many offsets, more than a default segment can hold.
/// A gap of this size therefore says nothing about the number of records lost.
pub const RESERVED_OFFSETS_MIN: u64 = SEGMENT_BYTES_DEFAULT / RECORD_BYTES_MIN as u64;
/// Segments or replicas that a background scan visits in one core step.
pub const SCAN_STEP_ITEMS_MAX: usize = 1000;
/// Pause between the steps of a background scan.
pub const SCAN_STEP_PAUSE_MS: u64 = 1;
/// Window of sequential scans (recovery, verification), bytes.
pub const SCAN_WINDOW_BYTES: usize = 1024 * 1024;
/// Size of a fetch's first disk read.
pub const READ_WINDOW_BYTES: usize = 256 * 1024;
/// Size of a readahead for a range that the consumer has not reached yet.
pub const READ_AHEAD_BYTES: usize = 16 * 1024;
/// Largest readahead for a consumer that is catching up.
pub const CATCH_UP_READ_BYTES_MAX: usize = 1024 * 1024;
/// A file that two consumers scan within this interval stays in the page cache for further consumers.
pub const REREAD_WINDOW_MS: u64 = 300_000;
/// Ranges read concurrently for one consumer once earlier ranges have returned little data.
pub const READS_AHEAD_PER_READER_MAX: usize = 32;
/// Concurrent range readaheads per node, across all consumers.
pub const READS_AHEAD_MAX: usize = 128;
/// Minimum distance between sparse index entries, in log bytes.
pub const INDEX_INTERVAL_BYTES: u64 = 4096;
/// Entries per sparse index. When the index is full, every second entry is dropped and the interval doubles.
pub const INDEX_ENTRIES_MAX: usize = 1024;
/// Bytes of recently written batches kept in memory, over all segments of a node. A server derives its own
/// size from its memory limit.
pub const TAIL_CACHE_BYTES_DEFAULT: usize = 32 * 1024 * 1024;
/// Segment files open at one time.
pub const OPEN_REPLICAS_DEFAULT: usize = 512;
/// Lower bound of the open segment file limit, which the broker derives from its file descriptor limit.
pub const OPEN_REPLICAS_MIN: usize = 64;
/// Upper bound of the derived open segment file limit.
pub const OPEN_REPLICAS_MAX: usize = 4096;
/// Replicas per segment.
pub const SEGMENT_REPLICAS_MAX: usize = 16;
/// Frame bytes in one grouped append to a replica, unless a single frame is larger.
pub const APPEND_GROUP_BYTES: u64 = 256 * 1024;
/// Batches in one grouped append.
pub const APPEND_GROUP_BATCHES: usize = 1024;
/// Batches of one segment in flight to one follower. Each produce is one batch, so many are needed to
/// saturate a disk whose fsync takes longer than the network round trip.
pub const REPLICA_WINDOW_BATCHES: usize = 256;
/// Bytes of one segment in flight to one follower, unless a single batch is larger.
pub const REPLICA_WINDOW_BYTES: u64 = 16 * 1024 * 1024;
/// Bytes of a segment buffered until both a quorum and the primary's own replica have them. Further appends
/// fail with `overloaded`.
pub const REPLICA_BUFFERED_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Size of one read to backfill a lagging follower.
pub const BACKFILL_READ_BYTES: usize = 512 * 1024;
/// Requests that may queue for a busy segment replica.
pub const REPLICA_QUEUE_MAX: usize = 4096;
/// Disk space that record data leaves free, capped at one eighth of the volume. It exceeds the space that the
/// Raft log cycles through.
pub const HEADROOM_BYTES: u64 = 256 * 1024 * 1024;
/// A flush accepts no more frames once it reaches this size. This bounds the latency of its first frame and
/// the direct I/O buffer. Throughput is flat between 2 and 6 MiB.
pub const FLUSH_BYTES: u64 = 3 * 1024 * 1024;
/// Longest configurable flush interval: half the time after which an append counts as slow.
pub const FLUSH_INTERVAL_MS_MAX: u64 = 50;
/// Device write unit. Flushes are zero-padded to a multiple of it.
pub const BLOCK_BYTES: u64 = 4096;
/// Size of one direct write, and of each writer thread's buffer. It fits a flush including its last frame,
/// because between two writes the device would idle until the thread is rescheduled.
pub const DIRECT_BUFFER_BYTES: usize = 3584 * 1024;
/// Files that keep a second descriptor for direct writes.
pub const DIRECT_DESCRIPTORS_MAX: usize = 32;
/// Minimum and maximum bytes zero-filled at a time ahead of a growing log.
pub const PREALLOCATE_BYTES: (u64, u64) = (64 * 1024, 1024 * 1024);
/// Preallocation is skipped once this many bytes are in flight to a file, because writing as many zeros would
/// cost as much as extending the file.
pub const PREALLOCATE_BELOW_BYTES: u64 = 64 * 1024;
/// Bytes freed at a time from the logs of deleted replicas. This bounds the delay for a concurrent append.
pub const REMOVAL_CHUNK_BYTES: u64 = 4 * 1024 * 1024;
/// Log files of deleted replicas kept for reuse, per store. The files freed by one retention sweep are needed
/// again before the next.
pub const RECYCLED_FILES_MAX: usize = 64;
/// An unused recycled file is deleted after this long.
pub const RECYCLED_TTL_MS: u64 = 120_000;
/// Preallocated (zero-filled) log files kept ready per store, counting recycled files.
pub const PREALLOC_FILES_MAX: usize = 2;
/// Bytes preallocated at a time. This bounds the delay for a concurrent flush.
pub const PREALLOC_CHUNK_BYTES: u64 = 256 * 1024;
/// Backoff after a failed preallocation write.
pub const PREALLOC_RETRY_MS: u64 = 30_000;
/// Initial bytes of each of the two files of a store's journal.
pub const JOURNAL_BYTES: u64 = 16 * 1024 * 1024;
/// The journal grows to at most this multiple of its initial size. Startup reads all of it.
pub const JOURNAL_GROWTH_MAX: u64 = 4;
/// The journal is used only when at least this many replicas are waiting for a flush.
pub const JOURNAL_REPLICAS_MIN: usize = 4;
/// A replica with more than this to write bypasses the journal and gets its own write and fsync.
pub const JOURNAL_WRITE_BYTES_MAX: u64 = 32 * 1024;
/// Replicas for which a node tracks which peer has claimed them, to reject stale deletions.
pub const DELETE_PRECONDITIONS_MAX: usize = 16 * 1024;
/// Minimum bytes of each of the two files of a store's state log.
pub const STATE_LOG_BYTES_MIN: u64 = 64 * 1024;
/// Checkpoints accumulate for this long before they are written to the state log together.
pub const STATE_LOG_DELAY_MS: u64 = 250;
/// A replica writes its durable end to `copy.meta` after this long without an append.
pub const IDLE_CHECKPOINT_MS: u64 = 1000;

const _: () = assert!(FRAME_BYTES_MIN >= RECORD_BYTES_MIN);
const _: () = assert!(FRAME_BYTES_MIN <= FRAME_BYTES_DEFAULT && FRAME_BYTES_DEFAULT <= FRAME_BYTES_MAX);
const _: () = assert!(FRAME_BYTES_UNAUTHENTICATED_MAX <= FRAME_BYTES_DEFAULT);
const _: () = assert!(
    FRAME_BYTES_UNAUTHENTICATED_MAX <= RECEIVE_UNRESERVED_BYTES,
    "unauthenticated frames never wait for the receive budget"
);
const _: () = assert!(RECEIVE_BYTES_DEFAULT >= FRAME_BYTES_DEFAULT);
const _: () = assert!(CURSOR_BYTES_MAX < FRAME_BYTES_DEFAULT);
const _: () = assert!(FETCH_RECORDS_DEFAULT <= FETCH_RECORDS_MAX);
const _: () = assert!(STREAM_WINDOW_DEFAULT <= STREAM_WINDOW_MAX && LIST_ITEMS_DEFAULT <= LIST_ITEMS_MAX);
const _: () = assert!(ACTIVE_RANGES_PER_TOPIC_MAX <= RANGES_PER_TOPIC_MAX);
const _: () =
    assert!(ACTIVE_RANGES_PER_TOPIC_MAX <= CURSOR_POSITIONS_MAX, "a cursor must cover every active range");
const _: () =
    assert!(BATCH_BYTES_MAX <= u32::MAX as usize, "a batch frame stores its payload length in 32 bits");
const _: () = assert!(
    BATCH_UNCOMPRESSED_BYTES_MAX <= REPLICA_FRAME_BYTES_MAX,
    "a decompressed batch must be small enough to replicate"
);
const _: () = assert!((DIRECT_BUFFER_BYTES as u64).is_multiple_of(BLOCK_BYTES));
const _: () = assert!(PREALLOCATE_BYTES.0 <= PREALLOCATE_BYTES.1);
const _: () =
    assert!(INDEX_INTERVAL_BYTES <= READ_WINDOW_BYTES as u64, "a read from an index entry reaches the next");
const _: () =
    assert!(RAFT_APPEND_BYTES <= RAFT_COMMAND_BYTES_MAX, "an append must not exceed the largest command");
const _: () = assert!(
    2 * RAFT_APPEND_BYTES <= PEER_BULK_MESSAGE_BYTES_MAX,
    "small entries and their overhead must fit a bulk message"
);
const _: () = assert!(RAFT_COMMAND_BYTES_MAX <= RAFT_UNCOMMITTED_BYTES_MAX);
const _: () = assert!(RAFT_SNAPSHOT_CHUNK_BYTES < RAFT_MESSAGE_BYTES_MAX);
const _: () = assert!(PEER_HANDSHAKE_BYTES_MAX <= PEER_CHUNK_BYTES && PEER_CHUNK_BYTES <= PEER_OUT_BYTES);
const _: () = assert!(
    RAFT_SNAPSHOT_CHUNK_BYTES < PEER_BULK_MESSAGE_BYTES_MAX,
    "a snapshot chunk must fit a bulk message"
);
const _: () =
    assert!(PEER_MESSAGE_BYTES_MAX < PEER_QUEUE_BYTES_MAX, "the send queue must hold the largest message");
const _: () = assert!(REPLICA_FRAME_BYTES_MAX + 4096 < PEER_MESSAGE_BYTES_MAX, "a batch fits a message");
const _: () = assert!(KAFKA_BATCH_BYTES_MAX + REPLICA_READ_BYTES_MAX < REPLICA_FRAME_BYTES_MAX);
const _: () = assert!(REPLICA_READ_BYTES_MAX < REPLICA_FRAME_BYTES_MAX);
const _: () = assert!(
    PRODUCER_READ_CHUNK_BYTES < REPLICA_BULK_READ_BYTES_MAX as u64,
    "a chunk should normally take one read"
);
const _: () = assert!(PRODUCER_REQUESTS_MAX < PRODUCER_REQUESTS_PER_RANGE_MAX);
const _: () = assert!(PRODUCER_REQUESTS_PER_RANGE_MAX < PRODUCER_REQUESTS_PER_NODE_MAX);
const _: () = assert!(
    APPEND_GROUP_BYTES <= REPLICA_BULK_READ_BYTES_MAX as u64,
    "a grouped append must fit a bulk message"
);
const _: () = assert!(APPEND_GROUP_BATCHES <= PEER_BATCH_MESSAGES_MAX);
const _: () = assert!(PEER_PING_MS < PEER_IDLE_TIMEOUT_MS, "a peer must be pinged before it times out");
const _: () = assert!(PEER_IDLE_HEARTBEAT_MS < PEER_QUIET_PING_MS, "heartbeats must make pings needless");
const _: () = assert!(MEMBER_GOSSIP_BYTES_MAX < MEMBER_PACKET_BYTES_MAX);
const _: () = assert!(LAG_GROUPS_NAMED_DEFAULT <= LAG_GROUPS_NAMED_MAX);
