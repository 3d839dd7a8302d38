//! Runs a block of seeds in every world, and requires enough activity for a pass to be meaningful. `make certify`
//! runs many more.

use malachi_sim::cluster::records::fault_sweep::SEEDS_PER_ROUND;
use malachi_sim::harness::shrink::{FaultKind, RunScope};
use malachi_sim::harness::{Options, Report};
use malachi_sim::{WORLDS, World};
use types::collections::SortedMap;

/// Remembers each seed's report, because the test of determinism needs the same seeds as the worlds' own tests.
#[expect(clippy::disallowed_types, reason = "shared between tests, outside any simulation")]
pub(crate) fn run(world: &str, seeds: impl Iterator<Item = u64>) -> Report {
    use std::sync::Mutex;
    static REPORTS: Mutex<SortedMap<(String, u64), Report>> = Mutex::new(SortedMap::new());
    let mut total = Report::default();
    for seed in seeds {
        let key = (world.to_owned(), seed);
        let known = REPORTS.lock().unwrap().get(&key).cloned();
        let report = known.unwrap_or_else(|| run_with(world, seed..=seed, Options::default()));
        REPORTS.lock().unwrap().insert(key, report.clone());
        total.add(report);
    }
    total
}

fn run_with(world: &str, seeds: impl Iterator<Item = u64>, options: Options) -> Report {
    let world = World::named(world).unwrap();
    let mut total = Report::default();
    seeds.for_each(|seed| total.add(world.run(seed, options).unwrap_or_else(|failure| panic!("{failure}"))));
    total
}

#[track_caller]
fn exceeds(total: &Report, bounds: &[(&str, u64)]) {
    for (name, bound) in bounds {
        assert!(total[name] > *bound, "{name} is not above {bound}: {total}");
    }
}

#[test]
fn store() {
    exceeds(&run("store", 0..500), &[("cycles", 4000)]);
}

#[test]
fn raft_log() {
    exceeds(&run("raft-log", 0..400), &[("flips", 0), ("damaged", 0)]);
    let options = Options { scope: RunScope::default().without(FaultKind::Damage), ..Options::default() };
    assert_eq!(run_with("raft-log", 0..400, options)["damaged"], 0);
}

#[test]
fn bootstrap() {
    let total = run("bootstrap", 0..3000);
    exceeds(&total, &[("boots", 12_000), ("early_crashes", 3000), ("resumed", 150)]);
    exceeds(&total, &[("late_members", 300), ("mismatched_lists", 300), ("clusters", 3000)]);
    exceeds(&total, &[("refused", 100)]);
    assert!(total["heal_micros_max"] < 10_000_000, "{total}");
}

#[test]
fn broker() {
    let total = run("broker", 0..1000);
    exceeds(&total, &[("boots", 3000), ("acknowledged", 30_000), ("delivered", 250_000)]);
    exceeds(&total, &[("commits", 40_000), ("range_changes", 3000), ("unblocked_produces", 5)]);
    exceeds(&total, &[("orphans", 50), ("crashes_in_topic_creation", 100), ("crashes_in_roll", 100)]);
    exceeds(&total, &[("crashes_in_split", 100), ("crashes_in_handover", 20)]);
}

#[test]
fn cluster() {
    let total = run("cluster", 0..40);
    exceeds(&total, &[("boots", 250), ("elections", 400), ("power_losses", 125)]);
    exceeds(&total, &[("acknowledged", 4000), ("unknown", 500), ("reads", 3000)]);
    exceeds(&total, &[("partitions", 150), ("removed", 25), ("wiped", 5)]);
    exceeds(&total, &[("compared", 40_000), ("probes", 300), ("graceful_shutdowns", 15)]);
    assert!(total["upgrades"] == 4, "{total}");
}

#[test]
fn compaction() {
    let total = run("compaction", 2..5);
    exceeds(&total, &[("replacements", 100), ("records_compacted", 1500), ("keys_deleted", 50)]);
    exceeds(&total, &[("full_reads", 50), ("kafka_batches", 40), ("produce_retries", 10)]);
}

#[test]
fn groups() {
    let total = run("groups", 0..6);
    exceeds(&total, &[("delivered", 4000), ("redelivered", 50), ("commits", 400), ("records_skipped", 5)]);
    exceeds(&total, &[("pushes", 200), ("members_left", 20), ("consumer_errors", 15)]);
}

#[test]
fn histories() {
    exceeds(&run("histories", 0..4), &[("ranges_removed", 100), ("records_dropped", 500), ("commits", 20)]);
}

#[test]
fn kafka() {
    let total = run("kafka", 0..7);
    exceeds(&total, &[("kafka_batches", 700), ("kafka_retries", 50), ("kafka_delivered", 25_000)]);
    exceeds(&total, &[("kafka_ends", 1200), ("kafka_assignments", 130), ("kafka_commits", 700)]);
    exceeds(&total, &[("incremental_fetches", 200), ("fetch_sessions_lost", 5)]);
    exceeds(&total, &[("kafka_stale_commits", 30), ("kafka_referrals", 10), ("ranges_removed", 0)]);
    exceeds(&total, &[("impatient_writes", 200), ("impatient_timeouts", 3)]);
}

#[test]
fn transactions() {
    let total = run("transactions", 0..3);
    exceeds(
        &total,
        &[("transactions_committed", 80), ("transactions_aborted", 30), ("transactions_fenced", 10)],
    );
    exceeds(&total, &[("transaction_messages_delayed", 100), ("ring_changes", 1), ("late_ends", 1)]);
    exceeds(&total, &[("transaction_batches_pipelined", 10), ("transaction_offsets_expired", 10)]);
}

#[test]
fn namesakes() {
    let total = run("namesakes", 0..6);
    exceeds(&total, &[("namesakes", 18), ("undeletes", 10), ("undeletes_refused", 0), ("ring_changes", 1)]);
    exceeds(&total, &[("records_acknowledged", 600), ("transactions_committed", 30)]);
}

#[test]
fn backups() {
    let total = run("backups", 0..3);
    exceeds(&total, &[("manifests", 10), ("transactions_committed", 30)]);
    exceeds(&total, &[("cuts_checked", 5), ("cuts_atomic", 5), ("cuts_abandoned", 0)]);
    // The ring changes between the cut and the end of a round in which a vnode does not answer.
    run("backups", [179_899_696_901_616].into_iter());
}

#[test]
fn operator() {
    let total = run("operator", 0..16);
    exceeds(&total, &[("commands", 500), ("records_acknowledged", 2000), ("transactions_committed", 40)]);
    exceeds(&total, &[("drains_in_outages", 0), ("copies_removed", 50), ("min_insync_audits", 10)]);
    exceeds(&total, &[("late_retries", 50), ("records_dropped", 300), ("full_reads", 12), ("outages", 0)]);
    exceeds(&total, &[("share_deliveries", 1000), ("dead_letters", 0), ("zone_checks", 2)]);
    exceeds(&total, &[("impatient_writes", 200), ("impatient_timeouts", 3)]);
    // Dead records are in the object store, and the read cache holds only a few downloads.
    run("operator", [179_906_383_100_123].into_iter());
    // A node is paused between deciding to forward a batch and sending it.
    run("operator", [179_906_522_900_082].into_iter());
}

#[test]
fn queues() {
    let total = run("queues", 0..16);
    exceeds(&total, &[("share_deliveries", 3000), ("share_redeliveries", 200), ("share_locks_certain", 100)]);
    exceeds(&total, &[("share_acks_confirmed", 2000), ("share_acks_refused", 20), ("share_resets", 0)]);
    exceeds(&total, &[("dead_letters", 20), ("dead_letters_explained", 0), ("ring_changes", 0)]);
    exceeds(&total, &[("ordered_deliveries", 2000), ("ordered_null_keys", 20), ("ordered_empty_keys", 5)]);
    exceeds(&total, &[("ordered_tombstones", 200), ("ordered_records_waited", 500)]);
    exceeds(&total, &[("ordered_records_stuck", 10), ("ordered_locks_renewed", 20)]);
    exceeds(&total, &[("ordered_locks_split", 0), ("ordered_acks_inherited", 5)]);
    exceeds(&total, &[("ordered_acks_reconnected", 20), ("ordered_retries_at_limit", 5)]);
    exceeds(
        &total,
        &[("buffered_jobs", 2000), ("buffered_jobs_slow", 20), ("buffered_requests_at_once", 1000)],
    );
    exceeds(&total, &[("redeliveries_run", 50), ("redeliveries_repeated", 10), ("redeliveries_removed", 10)]);
    exceeds(&total, &[("delayed_deliveries", 500), ("delayed_records_invalid", 5)]);
    exceeds(&total, &[("queue_stops", 2), ("queue_fetches_while_stopping", 10)]);
}

#[test]
fn balance() {
    let total = run("balance", 0..12);
    // A vnode's new leader has not heard of a replica's registration, and must not take it for removed.
    run("balance", 12099..12100);
    exceeds(&total, &[("range_moves", 100), ("move_bursts", 30), ("segment_moves", 20), ("vnode_moves", 20)]);
    exceeds(&total, &[("full_isrs", 5000), ("shrunk_isrs", 100), ("records_acknowledged", 5000)]);
    exceeds(&total, &[("broker_switches", 20)]);
    exceeds(&total, &[("flapping_nodes", 0), ("rolling_restarts", 0), ("removed", 0), ("ring_changes", 3)]);
}

#[test]
fn tiering() {
    // The test of determinism runs the first two. These have each workload once, and two of them compact.
    let total = run("tiering", 2..13);
    exceeds(&total, &[("evictions", 100), ("folds", 5), ("remote_reads", 300), ("objects_deleted", 300)]);
    exceeds(&total, &[("records_restored", 10_000), ("store_faults", 20), ("replacements", 20)]);
    // A vnode applies expiries and gives up the compacted topic in one step, and the migration then stalls.
    run("tiering", [179_948_590_800_404].into_iter());
}

#[test]
fn reads() {
    let total = run("reads", 0..12);
    exceeds(&total, &[("calm_runs", 8), ("delivered", 20_000), ("commits", 1000), ("group_resets", 0)]);
}

#[test]
fn pipelines() {
    let total = run("pipelines", 0..20);
    exceeds(&total, &[("records_acknowledged", 15_000), ("records_unknown", 1000), ("produce_retries", 500)]);
    exceeds(&total, &[("impatient_writes", 200), ("impatient_timeouts", 5)]);
}

#[test]
fn growth() {
    exceeds(&run("growth", 0..6), &[("records_in_added_partitions", 1000), ("produce_retries", 50)]);
}

#[test]
fn records() {
    let total = run("records", 0..12);
    exceeds(&total, &[("records_acknowledged", 5000), ("records_read", 25_000), ("records_unknown", 100)]);
    exceeds(&total, &[("audits", 400), ("damaged", 1), ("power_losses", 15)]);
    exceeds(&total, &[("partitions", 15)]);
}

#[test]
fn consensus() {
    let total = run("consensus", 0..200);
    exceeds(&total, &[("boots", 2000), ("groups", 1500), ("elections", 5000)]);
    exceeds(&total, &[("acknowledged", 40_000), ("reads", 12_000), ("unknown", 2000)]);
    exceeds(&total, &[("changes", 2000), ("installed", 500), ("left", 300)]);
    exceeds(&total, &[("flips", 50), ("lost", 15), ("wiped", 30)]);
    assert!(total["quorum_at_risk"] * 20 < total["groups"], "{total}");
}

#[test]
fn maintenance() {
    let total = run("maintenance", 0..400);
    exceeds(&total, &[("expired", 2000), ("orphans", 15), ("skipped", 3000)]);
    exceeds(&total, &[("verified", 20_000), ("corruptions_detected", 30), ("read", 10_000)]);
}

#[test]
fn membership() {
    let total = run("membership", 0..300);
    exceeds(&total, &[("boots", 2500), ("packets", 200_000), ("attacks", 30_000)]);
    exceeds(&total, &[("changes", 50_000), ("renewals", 300)]);
    assert!(total["heal_micros_max"] < 40_000_000, "{total}");
}

#[test]
fn raft() {
    let total = run("raft", 0..400);
    exceeds(&total, &[("boots", 2000), ("elections", 1500), ("acknowledged", 60_000)]);
    exceeds(&total, &[("reads", 25_000), ("unknown", 4000), ("changes", 500)]);
    exceeds(&total, &[("installed", 500)]);
}

#[test]
fn loss() {
    // Like 0, 2, 5 and 7, the last two destroy segments.
    exceeds(&run("loss", (0..8).chain([10, 12])), &[("records_dropped", 1000), ("damaged", 10)]);
}

/// These seeds upgrade to the canary, roll back and finalize under faults.
#[test]
fn mixed_versions() {
    assert_eq!(run("cluster", (503..600).step_by(9))["upgrades"], 11);
}

#[test]
fn fault_sweep() {
    // The stride is coprime with the number of faults, so the sample includes each of them.
    let total = run("fault-sweep", (0..SEEDS_PER_ROUND).step_by(101));
    exceeds(&total, &[("nodes", 150), ("power_losses", 20), ("partitions", 3)]);
    let last_steps = (1..=8).map(|scenario| scenario * SEEDS_PER_ROUND / 4 - 1);
    assert_eq!(run("fault-sweep", last_steps), Report::default(), "every scenario fits the step limit");
}

#[test]
#[expect(clippy::disallowed_types, reason = "runs the simulator as a subprocess")]
fn minimum_of_seeds_outlasts_the_time_limit() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_malachi-sim"));
    let output = command.args(["--world", "store", "--seconds", "0", "--min-seeds", "7"]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.starts_with("store: 7 seeds, 0 failures"), "{text}");
}

#[test]
#[expect(clippy::disallowed_types, reason = "runs the simulator as a subprocess")]
fn every_world_is_deterministic_across_processes() {
    // From here on, each seed runs a whole cluster, and takes seconds.
    let first_slow = WORLDS.iter().position(|World(name, _)| *name == "cluster").unwrap();
    for (index, World(name, _)) in WORLDS.iter().enumerate() {
        let seeds = if index < first_slow || *name == "fault-sweep" { 20 } else { 2 };
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_malachi-sim"));
        let output = command.args(["--world", name, "--seeds", &seeds.to_string()]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.contains(&run(name, 0..seeds).to_string()), "{text}");
    }
}
