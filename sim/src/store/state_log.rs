//! Faults and checks for the state log.
//!
//! A short pause or a clean stop checkpoints everything acknowledged. Those checkpoints must survive crashes,
//! failed writes, a full volume, and any damage to one of the two files.

use rand::Rng;
use rand::rngs::SmallRng;
use storage::disk::Disk;
use storage::format::state_log::FILES;
use storage::segment::layout;
use storage::store::{LogEvent, SegmentStore};

use super::model::Exists;
use super::world::{Stop, World};
use crate::disk::{Chance, Layer};
use crate::invariants::{Violation, ensure};

#[derive(Debug, Default)]
pub(super) struct StateLogModel {
    /// The last process finished all its writes, so each file is complete alone.
    is_mirrored: bool,
    /// No fault can have cost a checkpoint since the files were last mirrored.
    is_complete: bool,
    /// A fault may have cost the record of a deletion.
    may_be_stale: bool,
    /// The volume has random faults in this boot.
    is_faulty: bool,
}

impl StateLogModel {
    pub(super) fn check_event(&self, event: &LogEvent) -> Result<(), Violation> {
        ensure(*event != LogEvent::StateLogLost || !self.is_complete, "STATE-LOG", || {
            "the state log was lost without a fault in both files".to_owned()
        })
    }
}

impl World {
    /// Ends the work of an idle store with a pause or a clean stop.
    pub(super) fn checkpoint_all(&mut self, rng: &mut SmallRng) -> Result<(), Stop> {
        if rng.random_bool(0.4) {
            let mut out = Vec::new();
            self.store.checkpoint_for_shutdown(false, &mut out);
            self.perform_actions(out)?;
            while self.disk.wait().is_some() {}
        } else {
            // The first is too short for a checkpoint in `copy.meta`.
            self.tick([300, 1100][rng.random_range(0..2)])?;
            while self.step()? {}
        }
        if !self.state_log.is_faulty {
            (self.state_log.is_mirrored, self.state_log.is_complete) = (true, true);
            let open = self.model.values_mut().filter(|it| it.exists == Exists::Yes && it.audited);
            for replica in open.filter(|it| it.is_healthy() && !it.delete_pending) {
                replica.checkpointed_bytes = replica.acked_bytes();
            }
        }
        Ok(())
    }

    /// Sometimes damages the files while no process is running. The next boot's faults are already chosen.
    pub(super) fn damage_state_log(&mut self, rng: &mut SmallRng) {
        let is_mirrored = std::mem::take(&mut self.state_log.is_mirrored);
        let damaged = FILES.map(|path| {
            let len = self.disk.bytes(path, Layer::Durable).map_or(0, <[u8]>::len);
            if len == 0 || !rng.random_bool(if is_mirrored { 0.2 } else { 0.01 }) {
                return false;
            }
            let at = rng.random_range(0..len.min(800));
            self.clock.log(|| format!("!! damaged {path} at {at}"));
            match rng.random_range(0..4) {
                0 => self.disk.remove_all(path),
                1 => _ = self.disk.truncate_file(path, at),
                _ => _ = self.disk.corrupt(path, at as u64, &[1 << rng.random_range(0..8)]),
            }
            true
        });
        let faults = self.disk.faults_mut();
        // These faults can hide both files, or make a complete one out of one that is not durable.
        let may_lose = [faults.read_error, faults.namespace_error, faults.sync_error] != [Chance::NEVER; 3]
            || damaged == [true; 2]
            || (damaged.contains(&true) && !is_mirrored);
        self.state_log.is_faulty = self.model.values().any(|replica| replica.may_fail);
        self.state_log.may_be_stale |= may_lose || self.state_log.is_faulty;
        self.state_log.is_complete &= !may_lose;
        for replica in self.model.values_mut().filter(|_| may_lose) {
            replica.checkpointed_bytes = 0;
            if !replica.corruption_is_detectable()
                && let Some(corruption) = &mut replica.corruption
            {
                corruption.preserved = None;
            }
        }
    }

    /// Only the store deletes replicas in this world, so no entry may outlive its replica.
    pub(super) fn check_missing(&self) -> Result<(), Violation> {
        let is_unmarked = |segment: &_| !self.disk.has_dir(layout::marker(*segment).as_str());
        let stale = self.store.missing_replicas().find(is_unmarked);
        ensure(stale.is_none() || self.state_log.may_be_stale, "STATE-LOG", || {
            format!("{stale:?} was deleted, and is reported as lost")
        })
    }
}
