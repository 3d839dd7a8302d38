//! Simulates cluster bootstrap, and checks which cluster each node ends up in.
//!
//! Each seed starts two to five empty nodes at about the same time, usually with identical node lists. Links
//! are cut and restored, and connection events arrive late. Nodes crash at every stage: before and after
//! persisting the cluster id, and before and after creating the Raft log. Then all faults heal.
//!
//! - With identical lists, all nodes must form exactly one cluster. Mismatched lists may yield two, but no
//!   node may belong to both, and connections between them must be refused.
//! - In some runs, one listed node already has a cluster and starts late. The others must join it. In some of
//!   the remaining runs, the operator allows a bootstrap with a majority.
//! - The decisions come from the broker's real bootstrap code. The file `malachi.cluster` is modelled as
//!   atomically replaced, so a power loss leaves the old or the new version. The `cluster` world covers what
//!   happens once Raft starts.

mod world;

use self::world::World;
use crate::harness::{Options, Outcome, Simulation, summary};

summary! {
    nodes,
    /// Process starts.
    boots,
    /// Power cuts and kills while a node had no Raft log.
    early_crashes,
    /// Starts that resumed an interrupted bootstrap.
    resumed,
    /// Runs in which the node lists differ.
    mismatched_lists,
    /// Runs in which a listed node already has a cluster and starts late.
    late_members,
    /// Clusters with a Raft log.
    clusters,
    /// Connections refused because the cluster ids differed.
    refused,
    /// The longest time a run took to heal, microseconds.
    heal_micros_max,
}

pub(crate) fn run(seed: u64, options: Options) -> Outcome {
    World::new(seed, options).run()
}
