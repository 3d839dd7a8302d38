//! The `cluster` world: checks the metadata of a full cluster under disk, network and clock faults.
//!
//! One node bootstraps the cluster and others join through any seed node. Clients change and read topics,
//! ranges, positions and users on every node. Nodes are added, drained, removed and wiped. Faults include
//! partitions, power losses, full volumes, pauses and clock steps.
//!
//! After the heal phase, every Raft group must have its intended members, all nodes must agree, each
//! acknowledged change must have been applied exactly once, and no request may be pending.
//!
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
mod heal;
mod member_status;
mod model;
mod network;
mod node;
mod operator;
mod policies;
mod probes;
pub mod records;
mod ring;
pub mod scenarios;
pub mod shrink;
mod upgrade;
mod voters;
mod world;

use broker::mutants::Mutant;

use self::world::World;
use crate::invariants::Violation;
use crate::outcome;

pub use crate::outcome::Failure;

/// A scripted scenario, parameterised by a seed.
pub type Scenario = fn(u64, Options) -> Result<Summary, Failure>;

/// The scenarios available through `--scenario`. Each also has its own test.
pub const SCENARIOS: [(&str, Scenario); 16] = [
    ("partial-partition-leader", |seed, options| {
        scenarios::partial_partition(seed, false, options).map(|(_, summary)| summary)
    }),
    ("partial-partition-followers", |seed, options| {
        scenarios::partial_partition(seed, true, options).map(|(_, summary)| summary)
    }),
    ("snapshots-corrupt", |seed, options| scenarios::snapshots_lost(seed, false, options)),
    ("snapshots-deleted", |seed, options| scenarios::snapshots_lost(seed, true, options)),
    ("isolated-leader", scenarios::isolated_leader),
    ("full-power-loss", scenarios::full_power_loss),
    ("hour-long-outage", scenarios::hour_long_outage),
    ("interrupted-reshard", scenarios::interrupted_reshard),
    ("commits-during-reshard", scenarios::commits_during_reshard),
    ("lagging-and-deleted-replicas", records::scenarios::lagging_and_deleted_replicas),
    ("lagging-and-rebuilding-replicas", records::scenarios::lagging_and_rebuilding_replicas),
    ("lagging-and-corrupt-replicas", records::scenarios::lagging_and_corrupt_replicas),
    ("repair-on-full-volume", records::scenarios::repair_on_full_volume),
    ("stale-primary-of-empty-segment", records::scenarios::stale_primary_of_empty_segment),
    ("changing-constraints", records::constraints::run),
    ("replica-of-unknown-topic", records::scenarios::replica_of_unknown_topic),
];

/// Options for a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The broker mutant to enable, if any.
    pub mutant: Option<Mutant>,
    /// The storage mutant to enable, if any.
    pub store_mutant: Option<storage::mutants::Mutant>,
    /// Print every event to stderr.
    pub verbose: bool,
    /// Restricts the duration and fault kinds of the run.
    pub scope: shrink::RunScope,
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub boots: u64,
    /// Nodes created.
    pub nodes: u64,
    /// Raft elections won.
    pub elections: u64,
    /// Changes acknowledged.
    pub acknowledged: u64,
    /// Changes with an unknown outcome.
    pub unknown: u64,
    /// Changes refused.
    pub refused: u64,
    /// Successful requests other than tracked changes, such as lists and descriptions.
    pub reads: u64,
    /// Network partitions injected.
    pub partitions: u64,
    pub power_losses: u64,
    /// Nodes drained and removed.
    pub removed: u64,
    /// Nodes whose directories were lost.
    pub wiped: u64,
    /// Invalid proposals that the cluster had to reject.
    pub probes: u64,
    /// Graceful shutdowns requested.
    pub graceful_shutdowns: u64,
    /// Rolling upgrades that ended with the feature flag enabled.
    pub upgrades: u64,
    /// Ring changes completed or rolled back.
    pub ring_changes: u64,
    /// Applied commands that only a vnode leader may propose.
    pub leader_only_commands: u64,
    /// Voters that left a group.
    pub voters_left: u64,
    /// Metadata states compared across nodes.
    pub compared: u64,
    /// Records acknowledged.
    pub records_acknowledged: u64,
    /// Records with an unknown outcome.
    pub records_unknown: u64,
    /// Records that were definitely not stored.
    pub records_refused: u64,
    /// Produce requests resent by idempotent producers.
    pub produce_retries: u64,
    /// Produce attempts refused because the broker no longer had the state to deduplicate them.
    pub producer_state_expired: u64,
    /// Records that had to be readable at the end.
    pub records_required: u64,
    /// Records delivered to readers.
    pub records_read: u64,
    /// Reads answered with an error.
    pub reads_failed: u64,
    /// Records delivered to consumer groups.
    pub delivered: u64,
    /// The subset of `delivered` that the group had received before.
    pub redelivered: u64,
    /// Pushes to streams.
    pub pushes: u64,
    /// Records that expired or lost every replica.
    pub records_dropped: u64,
    /// Commits acknowledged to consumers.
    pub commits: u64,
    /// Times a member left its group.
    pub members_left: u64,
    /// Error replies to consumers.
    pub consumer_errors: u64,
    /// Replicas damaged by fault injection.
    pub damaged: u64,
    /// Nodes with permanent `EIO` on a volume.
    pub dead_volumes: u64,
    /// Nodes with a hung volume or a stuck core.
    pub hangs: u64,
    /// Lasting outages of one vnode.
    pub dead_vnodes: u64,
    /// Lasting one-way, partial and full partitions.
    pub lasting_partitions: [u64; 3],
    /// Segments with damage scattered over their replicas.
    pub scattered_damage: u64,
    /// Large clock jumps with retention by age.
    pub clock_jumps: u64,
    /// Load-triggered splits and merges.
    pub auto_range_changes: u64,
    /// Disk audits performed.
    pub audits: u64,
    /// Messages between nodes.
    pub messages: u64,
    /// Duration of the longest heal phase, in microseconds.
    pub heal_micros: u64,
    /// Virtual time in microseconds.
    pub micros: u64,
    /// Running digest of all events.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.boots += other.boots;
        self.nodes += other.nodes;
        self.elections += other.elections;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.refused += other.refused;
        self.reads += other.reads;
        self.partitions += other.partitions;
        self.power_losses += other.power_losses;
        self.removed += other.removed;
        self.wiped += other.wiped;
        self.probes += other.probes;
        self.graceful_shutdowns += other.graceful_shutdowns;
        self.upgrades += other.upgrades;
        self.ring_changes += other.ring_changes;
        self.leader_only_commands += other.leader_only_commands;
        self.voters_left += other.voters_left;
        self.compared += other.compared;
        self.records_acknowledged += other.records_acknowledged;
        self.records_unknown += other.records_unknown;
        self.records_refused += other.records_refused;
        self.produce_retries += other.produce_retries;
        self.producer_state_expired += other.producer_state_expired;
        self.records_required += other.records_required;
        self.records_read += other.records_read;
        self.reads_failed += other.reads_failed;
        self.delivered += other.delivered;
        self.redelivered += other.redelivered;
        self.pushes += other.pushes;
        self.records_dropped += other.records_dropped;
        self.commits += other.commits;
        self.members_left += other.members_left;
        self.consumer_errors += other.consumer_errors;
        self.damaged += other.damaged;
        self.dead_volumes += other.dead_volumes;
        self.hangs += other.hangs;
        self.dead_vnodes += other.dead_vnodes;
        self.lasting_partitions.iter_mut().zip(other.lasting_partitions).for_each(|(sum, n)| *sum += n);
        self.scattered_damage += other.scattered_damage;
        self.clock_jumps += other.clock_jumps;
        self.auto_range_changes += other.auto_range_changes;
        self.audits += other.audits;
        self.messages += other.messages;
        self.heal_micros = self.heal_micros.max(other.heal_micros);
        self.micros += other.micros;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    world.records.targeted = records::targeted_faults::TargetedFaults::ring_only(seed);
    run_world(&mut world, |world| world.run_fault_phase().and_then(|()| world.heal()))
}

/// Runs `script` and converts a violation or panic into a `Failure`.
fn run_world(
    world: &mut World,
    script: impl FnOnce(&mut World) -> Result<(), Violation>,
) -> Result<Summary, Failure> {
    let Err(violation) = outcome::catch_panic(world, script) else { return Ok(world.summary()) };
    let name = match world.records.is_enabled() {
        true if world.records.has_groups() => "groups",
        true if world.records.loss.is_enabled() => "loss",
        true => "records",
        false => "cluster",
    };
    Err(Failure { world: name, scenario: None, seed: world.seed, micros: world.now, violation })
}

/// Like [`run_world`], for the scenario that [`SCENARIOS`] lists as `name`.
fn run_scenario(
    name: &'static str,
    world: &mut World,
    script: impl FnOnce(&mut World) -> Result<(), Violation>,
) -> Result<Summary, Failure> {
    assert!(SCENARIOS.iter().any(|(known, _)| *known == name), "{name} is missing from SCENARIOS");
    run_world(world, script).map_err(|failure| Failure { world: "scenario", scenario: Some(name), ..failure })
}
