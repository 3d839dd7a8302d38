//! Leaves the table of loads out of a survey while every node has it. With a row for each node, and a copy for each, it
//! is the one part of a round that grows with the square of the cluster.

use placement::load::{DiskUse, NodeLoad};

use super::tally::Loads;

/// The table is sent again after this many rounds, in case a former coordinator's late survey has replaced it.
const ROUNDS_MAX: usize = 12;

/// The table that this coordinator last sent.
#[derive(Debug, Default)]
pub(super) struct Published {
    loads: Loads,
    rounds_without: usize,
}

impl Published {
    /// Some node may lack the table.
    pub(super) fn forget(&mut self) {
        self.loads.clear();
    }

    /// Returns the table for the next survey. An empty one makes the nodes keep theirs.
    pub(super) fn update(&mut self, loads: Loads) -> Loads {
        let is_known = self.loads.keys().eq(loads.keys())
            && self.loads.values().zip(loads.values()).all(|(old, new)| is_same(*old, *new));
        if is_known && self.rounds_without < ROUNDS_MAX {
            self.rounds_without += 1;
            return Loads::new();
        }
        self.loads.clone_from(&loads);
        self.rounds_without = 0;
        loads
    }
}

/// The use of a volume changes by a few bytes all the time.
fn is_same(old: NodeLoad, new: NodeLoad) -> bool {
    let rounded = |load: NodeLoad| NodeLoad {
        disk: load.disk.map(|disk| DiskUse { used_bytes: disk.thousandths(), ..disk }),
        ..load
    };
    rounded(old) == rounded(new)
}
