//! The table of worlds and scenarios, from which the binary and the tests run.

use crate::cluster::{records, scenarios};
use crate::harness::{Options, Outcome, Report};
use crate::{bootstrap, broker, cluster, consensus, maintenance, membership, raft, raft_log, store};

/// A name for `--world`, and the function that runs one seed.
#[derive(Clone, Copy, Debug)]
pub struct World(pub &'static str, pub fn(u64, Options) -> Outcome);

/// The worlds with random faults.
pub const WORLDS: &[World] = &[
    World("store", store::run),
    World("raft-log", raft_log::run),
    World("raft", raft::run),
    World("consensus", consensus::run),
    World("membership", membership::run),
    World("bootstrap", bootstrap::run),
    World("broker", broker::run),
    World("maintenance", maintenance::run),
    World("cluster", cluster::run),
    World("records", records::run),
    World("pipelines", records::pipelines::run),
    World("growth", records::pipelines::run_growth),
    World("groups", records::run_groups),
    World("reads", records::reads::run),
    World("loss", records::run_loss),
    World("histories", records::run_histories),
    World("compaction", records::kafka::compaction::run),
    World("kafka", records::kafka::run),
    World("transactions", records::kafka::transactions::run),
    World("namesakes", records::kafka::namesakes::run),
    World("operator", records::kafka::operator::run),
    World("queues", records::kafka::operator::queues::world::run),
    World("balance", records::kafka::balance::run),
    World("tiering", records::tiering::run),
    World("backups", records::tiering::run_transactions),
    World("fault-sweep", records::fault_sweep::run),
];

/// The scripted situations. A seed varies their timing.
pub const SCENARIOS: &[World] = &[
    World("partial-partition-leader", |seed, options| {
        scenarios::partial_partition(seed, false, options).map(|(_, summary)| summary)
    }),
    World("partial-partition-followers", |seed, options| {
        scenarios::partial_partition(seed, true, options).map(|(_, summary)| summary)
    }),
    World("snapshots-corrupt", |seed, options| scenarios::snapshots_lost(seed, false, options)),
    World("snapshots-deleted", |seed, options| scenarios::snapshots_lost(seed, true, options)),
    World("isolated-leader", scenarios::isolated_leader),
    World("full-power-loss", scenarios::full_power_loss),
    World("hour-long-outage", scenarios::hour_long_outage),
    World("interrupted-reshard", scenarios::interrupted_reshard),
    World("commits-during-reshard", scenarios::commits_during_reshard),
    World("slow-and-blocked-members", records::slow_and_blocked_members),
    World("lagging-and-deleted-replicas", records::scenarios::lagging_and_deleted_replicas),
    World("lagging-and-rebuilding-replicas", records::scenarios::lagging_and_rebuilding_replicas),
    World("lagging-and-corrupt-replicas", records::scenarios::lagging_and_corrupt_replicas),
    World("lagging-and-torn-replicas", records::scenarios::lagging_and_torn_replicas),
    World("repair-on-full-volume", records::scenarios::repair_on_full_volume),
    World("stale-primary-of-deleted-topic", records::scenarios::stale_primary_of_deleted_topic),
    World("stale-primary-of-empty-segment", records::scenarios::stale_primary_of_empty_segment),
    World("forced-recovery", records::forced_recovery::run),
    World("every-tier-state", records::tiering::scenarios::every_state),
    World("rival-after-fold", records::tiering::scenarios::rival_after_fold),
    World("bad-path", records::gray::bad_path),
    World("slow-node", records::gray::slow_node),
    World("equally-slow-nodes", records::gray::equally_slow_nodes),
    World("steady-groups", records::verdicts::steady_groups),
    World("steady-fault", records::verdicts::steady_fault),
    World("changing-constraints", records::constraints::run),
    World("replica-of-unknown-topic", records::scenarios::replica_of_unknown_topic),
    World("kafka-split-under-group", records::kafka::scenarios::split_under_group),
    World("kafka-split-under-latest-group", records::kafka::scenarios::split_under_latest_group),
    World("kafka-split-under-assigner", records::kafka::scenarios::split_under_assigner),
    World("kafka-missed-split", records::kafka::scenarios::missed_split),
    World("kafka-overtaken-batch", records::kafka::scenarios::overtaken_batch),
    World("kafka-batch-behind-refusal", records::kafka::scenarios::batch_behind_refusal),
    World("kafka-late-retries", records::kafka::scenarios::late_retries),
    World("kafka-missed-epoch", records::kafka::scenarios::missed_epoch),
    World("kafka-sync-at-successor", records::kafka::scenarios::sync_at_successor),
    World("kafka-deposed-coordinator", records::kafka::scenarios::deposed_coordinator),
    World("kafka-late-commit", records::kafka::scenarios::late_commit),
    World("kafka-commit-across-epochs", records::kafka::scenarios::commit_across_epochs),
    World("kafka-unstored-generation", records::kafka::scenarios::unstored_generation),
    World("kafka-cut-off-node", records::kafka::scenarios::cut_off_node),
    World("kafka-lost-records", records::kafka::scenarios::lost_records),
    World("kafka-lagging-follower", records::kafka::scenarios::lagging_follower),
    World("reassign-during-outage", records::kafka::operator::scenarios::reassign_during_outage),
    World("drain-during-outage", records::kafka::operator::scenarios::drain_during_outage),
    World("restarts-during-outage", records::kafka::operator::scenarios::restarts_during_outage),
    World("retry-after-expiry", records::kafka::operator::scenarios::retry_after_expiry),
    World("expiry-by-size", records::kafka::operator::scenarios::expiry_by_size),
    World("stuck-beside-healthy", records::kafka::operator::scenarios::stuck_beside_healthy),
    World("abandoned-writes", records::kafka::operator::scenarios::abandoned_writes),
    World("zone-returns", records::kafka::operator::scenarios::zone_returns),
];

impl World {
    pub fn named(name: &str) -> Result<Self, String> {
        let all = || WORLDS.iter().chain(SCENARIOS).copied();
        let names = || all().map(|world| world.0).collect::<Vec<_>>().join(", ");
        all()
            .find(|world| world.0 == name)
            .ok_or_else(|| format!("unknown world; expected one of: {}", names()))
    }

    /// Runs one seed. A failure's message ends with the command that replays it.
    pub fn run(self, seed: u64, options: Options) -> Result<Report, String> {
        let Self(name, run) = self;
        run(seed, options).map_err(|failure| {
            let scope = options.scope.to_string();
            let arguments = if scope.is_empty() { scope } else { format!(" ARGS='{}'", scope.trim()) };
            format!("{failure}; replay: make sim WORLD={name} SEED={seed}{arguments}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Simulation;
    use crate::invariants::Violation;

    struct Broken;

    impl Simulation for Broken {
        fn simulate(&mut self) -> Result<(), Violation> {
            panic!("a bug in the code under test")
        }

        fn report(&self) -> Report {
            Report { micros: 7000, ..Report::default() }
        }
    }

    #[test]
    fn panic_becomes_a_failure_with_its_replay_command() {
        let mut options = Options::default();
        options.scope.until = Some(5000);
        let message = World("broken", |_, _| Broken.run()).run(3, options).expect_err("the world panics");
        assert!(message.starts_with("PANIC violated"), "{message}");
        assert!(
            message.ends_with("7 ms); replay: make sim WORLD=broken SEED=3 ARGS='--until 5'"),
            "{message}"
        );
    }
}
