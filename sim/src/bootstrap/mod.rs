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

use broker::control::bootstrap::Mutant;

use self::world::World;
use crate::outcome;

pub use crate::outcome::Failure;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The mutant to enable.
    pub mutant: Option<Mutant>,
    /// Print everything that happens to standard error.
    pub verbose: bool,
}

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub nodes: u64,
    /// Process starts.
    pub boots: u64,
    /// Power cuts and kills while a node had no Raft log.
    pub early_crashes: u64,
    /// Starts that resumed an interrupted bootstrap.
    pub resumed: u64,
    /// Runs in which the node lists differ.
    pub mismatched_lists: u64,
    /// Runs in which a listed node already has a cluster and starts late.
    pub late_members: u64,
    /// Clusters with a Raft log.
    pub clusters: u64,
    /// Connections refused because the cluster ids differed.
    pub refused: u64,
    /// The longest time a run took to heal, microseconds.
    pub heal_micros: u64,
    /// Virtual time, microseconds.
    pub micros: u64,
    /// Running digest of everything that happened.
    pub trace: u64,
}

impl Summary {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.nodes += other.nodes;
        self.boots += other.boots;
        self.early_crashes += other.early_crashes;
        self.resumed += other.resumed;
        self.mismatched_lists += other.mismatched_lists;
        self.late_members += other.late_members;
        self.clusters += other.clusters;
        self.refused += other.refused;
        self.heal_micros = self.heal_micros.max(other.heal_micros);
        self.micros += other.micros;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::new(seed, options);
    let Err(violation) =
        outcome::catch_panic(&mut world, |world| world.run_fault_phase().and_then(|()| world.heal()))
    else {
        return Ok(world.summary());
    };
    Err(Failure { world: "bootstrap", scenario: None, seed, micros: world.now, violation })
}
