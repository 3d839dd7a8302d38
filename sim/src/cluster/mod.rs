//! The `cluster` world: checks the metadata of a full cluster under disk, network and clock faults.
//!
//! One node bootstraps the cluster and others join through any seed node. Clients change and read topics,
//! ranges, positions and users on every node. Nodes are added, drained, removed and wiped. Faults include
//! partitions, power losses, full volumes, pauses and clock steps.
//!
//! After the heal phase, every Raft group must have its intended members, all nodes must agree, each
//! acknowledged change must have been applied exactly once, and no request may be pending.
//!
//! - [`reactions`] connects the nodes, which [`crate::driver`] runs, to the clients and checkers.
//! - [`ring`] adds and removes vnodes during the run.
//! - [`network`] simulates peer connections, [`fault_schedule`] injects faults, and [`operator`] changes the
//!   set of nodes.
//! - [`consistency`] checks each Raft group's state on every node. [`model`] knows only the replies that
//!   clients received.
//! - Segment replication is checked by [`records`], which builds on this world.

mod client;
mod consistency;
mod failure_detector;
mod fault_schedule;
mod gray_faults;
mod heal;
mod member_status;
mod model;
mod network;
mod node;
mod operator;
mod partial_views;
mod policies;
mod probes;
mod reactions;
pub mod records;
mod ring;
pub mod scenarios;
mod upgrade;
mod voters;
mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    boots,
    /// Nodes created.
    nodes,
    /// Raft elections won.
    elections,
    /// Changes acknowledged.
    acknowledged,
    /// Changes with an unknown outcome.
    unknown,
    /// Changes refused.
    refused,
    /// Successful requests other than tracked changes, such as lists and descriptions.
    reads,
    /// Network partitions injected.
    partitions,
    power_losses,
    /// Nodes drained and removed.
    removed,
    /// Nodes whose directories were lost.
    wiped,
    /// Invalid proposals that the cluster had to reject.
    probes,
    /// Graceful shutdowns requested.
    graceful_shutdowns,
    /// Rolling upgrades that ended with the feature flag enabled.
    upgrades,
    /// Ring changes completed or rolled back.
    ring_changes,
    /// Applied commands that only a vnode leader may propose.
    leader_only_commands,
    /// Voters that left a group.
    voters_left,
    /// Metadata states compared across nodes.
    compared,
    /// Records acknowledged.
    records_acknowledged,
    /// Records with an unknown outcome.
    records_unknown,
    /// Records that were definitely not stored.
    records_refused,
    /// Produce requests resent by idempotent producers.
    produce_retries,
    /// Writes of impatient producers that were acknowledged, and those that timed out.
    impatient_writes,
    impatient_timeouts,
    /// Writes that they gave up but that were stored, and those of them that a later write overtook in time.
    abandoned_stored,
    abandoned_overtaken,
    /// Produce attempts refused because the broker no longer had the state to deduplicate them.
    producer_state_expired,
    /// Records that had to be readable at the end.
    records_required,
    /// Records delivered to readers.
    records_read,
    /// Reads answered with an error.
    reads_failed,
    /// Records delivered to consumer groups.
    delivered,
    /// The subset of `delivered` that the group had received before.
    redelivered,
    /// Pushes to streams.
    pushes,
    /// Records that expired or lost every replica.
    records_dropped,
    /// Retired ranges whose rows were removed.
    ranges_removed,
    /// Segments that compaction swapped in, the records that it removed, and the last tombstones among them.
    replacements,
    records_compacted,
    keys_deleted,
    /// Times a reader got to the end of a compacted topic.
    full_reads,
    /// Commits acknowledged to consumers.
    commits,
    /// Times a member left its group.
    members_left,
    /// Bad records that an operator moved a group past.
    records_skipped,
    /// Forced resets of a consumer group.
    group_resets,
    /// Runs of the `reads` world in which the exactly-once checks applied until the disturbance.
    calm_runs,
    /// Error replies to consumers.
    consumer_errors,
    /// Kafka batches acknowledged, and those of them that an earlier attempt may have stored.
    kafka_batches,
    kafka_retries,
    /// Records delivered to Kafka consumers.
    kafka_delivered,
    /// Ends of partitions that were confirmed.
    kafka_ends,
    /// Partitions whose consumer was referred to a replica in its rack.
    kafka_referrals,
    /// Fetches that continued a session, and those that found it evicted or at another epoch.
    incremental_fetches,
    fetch_sessions_lost,
    /// Times a Kafka member entered a generation.
    kafka_assignments,
    /// Kafka commits acknowledged, and commits of former owners refused.
    kafka_commits,
    kafka_stale_commits,
    /// Native records that followed their topic's growth.
    records_in_added_partitions,
    /// Kafka transactions whose end was acknowledged, and producers that were fenced or timed out.
    transactions_committed,
    transactions_aborted,
    transactions_fenced,
    /// EndTxn requests below version 5 that the network held until their producer's next transaction had records.
    late_ends,
    /// Topics that shared a name and were read whole, and undeletes that needed force.
    namesakes,
    undeletes_refused,
    /// Their messages that were delayed or repeated.
    transaction_messages_delayed,
    /// Their batches that were stored with an earlier one in flight, and the offsets that retention deleted.
    transaction_batches_pipelined,
    transaction_offsets_expired,
    /// Segments that were uploaded, evicted and recalled, and reads that the location served.
    uploads,
    evictions,
    recalls,
    remote_reads,
    /// Folded rows that were checked.
    folds,
    fold_depth_max,
    /// Manifests that were restored, their records, and their topics that were behind or recalled.
    manifests,
    records_restored,
    backups_behind,
    /// Requested cuts that were checked, those of them that had transactions whole, and those that their client left.
    cuts_checked,
    cuts_atomic,
    cuts_abandoned,
    objects_deleted,
    store_faults,
    /// Times another cluster took the location.
    rival_claims,
    undeletes,
    /// Commands of the careless operator that got a reply, and its drains while a node was down.
    commands,
    drains_in_outages,
    /// Complete copies of retained records that left a disk.
    copies_removed,
    /// Acknowledgements that were checked against `min.insync.replicas`.
    min_insync_audits,
    /// Batches that were acknowledged over a second after their first attempt.
    late_retries,
    /// Kafka readers that retention overtook.
    readers_out_of_range,
    /// Lasting outages of a minority, and the partitions that took no writes in them.
    outages,
    stuck_partitions,
    /// Times the spread of voters was checked in a cluster that had a choice among its nodes.
    zone_checks,
    /// Changes of an assignment, of a sealed segment's replicas and of a vnode's members in the `balance` world.
    range_moves,
    segment_moves,
    vnode_moves,
    /// Moves that met a burst of pipelined writes.
    move_bursts,
    /// Producers without idempotence that changed their broker with batches in flight.
    broker_switches,
    /// ISRs that were compared with the disks, and those that were not full.
    full_isrs,
    shrunk_isrs,
    flapping_nodes,
    rolling_restarts,
    /// The times that ranges moved during one, and left the true loads at least as even.
    restart_moves,
    /// Runs that settled with an obstacle.
    limited_balances,
    /// Records delivered to share groups, those with a count above 1, and those whose lock cannot have ended yet.
    share_deliveries,
    share_redeliveries,
    share_locks_certain,
    /// Records whose acknowledgement was confirmed, or refused.
    share_acks_confirmed,
    share_acks_refused,
    /// Resets and deletions of a share group on a topic.
    share_resets,
    /// Records delivered to ordered groups, and those with a null key, an empty key or a null value.
    ordered_deliveries,
    ordered_null_keys,
    ordered_empty_keys,
    ordered_tombstones,
    /// Their records that were delivered after waiting for their key, and those that a dead one held back for good.
    ordered_records_waited,
    ordered_records_stuck,
    /// Their locks that renewals have extended, and those whose partition has split.
    ordered_locks_renewed,
    ordered_locks_split,
    /// Their acknowledgements that a later leader has confirmed, and those that were confirmed in a later session.
    ordered_acks_inherited,
    ordered_acks_reconnected,
    /// The jobs of buffering workers, those that outlast a lock, and those that a fault has kept in the buffer.
    buffered_jobs,
    buffered_jobs_slow,
    buffered_jobs_excused,
    /// Their requests that were sent while another node had one of the same worker.
    buffered_requests_at_once,
    /// Deliveries of records that an ordered group has kept beyond its delivery limit.
    ordered_retries_at_limit,
    /// The records of redeliveries, by their verdicts, and those that a worker then got.
    redeliveries_sent,
    redeliveries_repeated,
    redeliveries_removed,
    redeliveries_run,
    /// Deliveries that had a time to wait for, and records whose time is invalid.
    delayed_deliveries,
    delayed_records_invalid,
    /// Planned stops under share groups, and the partitions that a stopping node has answered without an error.
    queue_stops,
    queue_fetches_while_stopping,
    /// Dead letters found on the disks, and runs in which `explain` had to say why some were not written.
    dead_letters,
    dead_letters_explained,
    /// Replicas damaged by fault injection.
    damaged,
    /// Nodes with permanent `EIO` on a volume.
    dead_volumes,
    /// Nodes with a hung volume or a stuck core.
    hangs,
    /// Nodes with links that drop large packets or lose many.
    bad_paths,
    /// Nodes with slow fsyncs.
    slow_disks,
    /// Lasting outages of one vnode.
    dead_vnodes,
    /// Lasting one-way, partial and full partitions.
    one_way_partitions,
    partial_partitions,
    full_partitions,
    /// Segments with damage scattered over their replicas.
    scattered_damage,
    /// Large clock jumps with retention by age.
    clock_jumps,
    /// Load-triggered splits and merges.
    auto_range_changes,
    /// Disk audits performed.
    audits,
    /// Messages between nodes.
    messages,
    /// Duration of the longest heal phase, in microseconds.
    heal_micros_max,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    let mut world = World::new(seed, options);
    world.records.targeted = records::targeted_faults::TargetedFaults::ring_only(seed);
    world.run()
}
