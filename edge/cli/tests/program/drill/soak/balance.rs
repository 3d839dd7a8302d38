//! Checks that the balancer comes to rest.

use std::time::{Duration, Instant};

use super::samples::sum;
use super::{BALANCE_DELAY, Soak, TOPICS};
use crate::drill::{pause_for, wait_until_clear};
use crate::process::DEADLINE;

pub(super) const RANGE_MOVES: &str = "malachi_balance_moves_total";
const DISK_MOVES: &str = "malachi_balance_moves_total{reason=\"disk\"}";
/// Every range that has moved for its load may move again within this time, because it rests for ten delays.
const CALM: Duration = BALANCE_DELAY.saturating_mul(12);
/// Allows for a few such rests, and then for the calm.
const SETTLING_TIMEOUT: Duration = CALM.saturating_mul(5);

impl Soak {
    /// Keeps the load steady until nothing has moved for a while.
    pub(super) fn settle(&mut self) {
        self.shared.lock().announce("the load is steady");
        self.shared.lock().is_steady = true;
        let mut moves = None;
        let mut moved_at = Instant::now();
        let result = wait_until_clear(SETTLING_TIMEOUT, || {
            pause_for(BALANCE_DELAY);
            let latest = self.moves();
            if latest.is_none() || latest != moves {
                self.shared.lock().note(&format!("moves so far: {latest:?}"));
                moves = latest;
                moved_at = Instant::now();
            }
            let calm = moved_at.elapsed();
            (calm < CALM).then(|| format!("the last one was {calm:.0?} ago"))
        });
        self.shared.lock().announce(&format!("the end of moves: {result:.0?}"));
        self.shared.lock().check("the end of moves", result.map(drop));
        self.wait("the balance", |soak| soak.rig.imbalance());
        self.wait("full ISRs", Self::short_isr);
        self.shared.lock().is_steady = false;
    }

    /// Of ranges and vnodes, since the nodes started. Followers rotate over the disks for as long as records are written,
    /// so those moves do not count.
    fn moves(&self) -> Option<u64> {
        let all = self.scrapes()?.concat();
        let of_ranges = sum(&all, RANGE_MOVES) - sum(&all, DISK_MOVES);
        let of_vnodes = sum(&all, "malachi_log_events_total{kind=\"vnode_moved\"}");
        Some((of_ranges + of_vnodes) as u64)
    }

    /// A partition for which some node lists fewer than three replicas in sync.
    pub(super) fn short_isr(&self) -> Option<String> {
        self.rig.runtime.block_on(async {
            for node in &self.rig.nodes {
                let Some(mut admin) = node.try_admin(DEADLINE).await else {
                    return Some(format!("{} does not answer", node.name));
                };
                for (topic, _) in TOPICS {
                    let page = match client::partitions::list(&mut admin, topic).await {
                        Ok(page) => page,
                        Err(error) => return Some(format!("{topic} on {}: {error}", node.name)),
                    };
                    for partition in page.partitions {
                        let replicas = &partition.replicas;
                        if replicas.len() != 3 || !replicas.iter().all(|replica| replica.is_in_sync) {
                            return Some(format!("{topic} on {}: {partition:?}", node.name));
                        }
                    }
                }
            }
            None
        })
    }
}
