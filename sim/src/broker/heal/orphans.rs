//! Checks that after healing the disk holds only replicas that the metadata lists.

use broker::test_hooks::TestHooks;
use storage::segment::layout;

use super::super::process::Process;
use super::super::world::World;
use crate::disk::EntryKind;
use crate::disk::Layer;
use crate::invariants::{Violation, deletion};

/// The longest backoff between removal attempts plus a margin, in microseconds.
const RETRY_TIMEOUT: u64 = 70_000_000;
/// Time allowed for removing the orphans found at startup, in microseconds.
const SWEEP_TIMEOUT: u64 = 5_000_000;

impl World {
    /// Checks that a healthy process finishes its removals, and that a restart removes orphans left by
    /// crashes.
    pub(super) fn check_no_orphans(&mut self) -> Result<(), Violation> {
        // A process that needs a restart leaves its removals to the next boot.
        if !self.machine.process.as_ref().is_some_and(Process::needs_restart) {
            if self.orphan_count() > 0 {
                self.advance(RETRY_TIMEOUT)?;
            }
            deletion::no_orphans(self.orphan_count())?;
        }
        self.crash();
        self.wait_until("the node to be ready", |world| {
            world.machine.process.as_ref().is_some_and(|process| process.ready)
        })?;
        self.advance(SWEEP_TIMEOUT)?;
        deletion::no_orphans(self.orphan_count())?;
        let replicas =
            self.machine.process.as_ref().map_or(0, |process| process.node.gauges().store.replicas);
        let is_replica =
            |name: &str, entry: EntryKind| entry == EntryKind::Dir && layout::parse_dir(name).is_some();
        let names = self.machine.disks[0].list(Layer::Cached);
        deletion::no_stray_directories(
            names.iter().filter(|(name, entry)| is_replica(name, **entry)).count(),
            replicas,
        )
    }

    fn orphan_count(&self) -> usize {
        self.machine.process.as_ref().map_or(0, |process| process.node.count_orphan_replicas())
    }
}
