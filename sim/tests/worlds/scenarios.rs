//! Runs the scripted scenarios. Each fails if it does not reach the situation that it describes.

use malachi_sim::cluster::scenarios;
use malachi_sim::consensus::idle::IdleCluster;
use malachi_sim::harness::Options;
use malachi_sim::membership::loss;
use malachi_sim::scale::{self, Figure, SMALL_CLUSTER, Setup};
use malachi_sim::{SCENARIOS, World};

use crate::seeds::run;

#[test]
fn every_scenario_passes() {
    for World(name, _) in SCENARIOS {
        match *name {
            "hour-long-outage" => run(name, 0..3),
            "every-tier-state" | "rival-after-fold" => run(name, 0..2),
            "drain-during-outage"
            | "reassign-during-outage"
            | "restarts-during-outage"
            | "retry-after-expiry"
            | "expiry-by-size"
            | "abandoned-writes"
            | "stuck-beside-healthy" => run(name, 0..2),
            "steady-groups" | "zone-returns" => run(name, 0..4),
            "slow-and-blocked-members" => run(name, 0..3),
            "lagging-and-deleted-replicas" => run(name, 0..20),
            _ => run(name, 0..6),
        };
    }
}

/// `make certify` requires these probes, and may have time for only one seed of a scenario. Their counts are
/// global, so each seed gets a process.
#[test]
#[expect(clippy::disallowed_types, reason = "runs the simulator as a subprocess")]
fn one_seed_of_a_scenario_reaches_its_rare_probes() {
    let of_retries = [
        "a batch waits for its topic to become fixed",
        "a batch has waited for a range that is now retired",
        "a batch arrives after its producer's next epoch",
    ];
    let cases: [(&str, &[&str]); 5] = [
        ("kafka-batch-behind-refusal", &["a batch is pipelined behind an abandoned one"]),
        ("kafka-lagging-follower", &["a read gives up on a lagging follower in its zone"]),
        ("kafka-late-retries", &of_retries),
        ("kafka-missed-epoch", &["a member has missed its new epoch"]),
        ("kafka-sync-at-successor", &["the coordinator changes between a join and its sync"]),
    ];
    for (world, probes) in cases {
        for seed in ["6", "7"] {
            let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_malachi-sim"));
            command.args(["--world", world, "--from", seed, "--seeds", "1", "--probes"]);
            let output = command.output().expect("the simulator starts");
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success(), "{text}");
            for probe in probes {
                // The line of a probe that was not reached ends with a warning.
                assert!(text.lines().any(|line| line.ends_with(*probe)), "{world}, seed {seed}: {probe}");
            }
        }
    }
}

#[test]
fn partial_partition_keeps_a_leader() {
    for seed in 0..4 {
        for third_leads in [true, false] {
            let stats = scenarios::partial_partition(seed, third_leads, Options::default());
            let (stats, _) = stats.unwrap_or_else(|failure| panic!("{failure}"));
            assert!(stats.available * 100 >= stats.duration * 95, "seed {seed}: {stats:?}");
            assert!(stats.terms <= 5 && stats.acknowledged > 50, "seed {seed}: {stats:?}");
        }
    }
}

/// Bounds messages and bytes, which unlike CPU time do not depend on the machine.
#[test]
fn idle_group_traffic_is_bounded() {
    const GROUPS: u64 = 60;
    let mut idle = IdleCluster::new(GROUPS);
    idle.run_ticks(40);
    let envelopes = idle.envelopes;
    let bytes = idle.bytes;
    idle.run_ticks(100);
    // Each leader sends two followers a heartbeat every other tick and gets replies. Each tick batches all
    // groups.
    assert!(idle.envelopes - envelopes <= 3 * 4 * 100, "{} messages", idle.envelopes - envelopes);
    assert!(idle.bytes - bytes <= GROUPS * 4 * 50 * 12, "{} bytes", idle.bytes - bytes);
    assert!(idle.envelopes > envelopes, "a leader is sending heartbeats");
}

#[test]
fn no_false_positives_at_ten_percent_packet_loss() {
    for seed in 0..3 {
        let stats = loss::measure(seed, loss::Setup { seconds: 120, ..loss::Setup::standard() });
        assert_eq!(stats.false_deaths, 0, "{stats:?}");
        assert!(stats.suspicions > 50, "packet loss causes many suspicions: {stats:?}");
        assert!(stats.first_detection < 20.0 && stats.last_detection < 20.0, "{stats:?}");
        assert!(stats.joined < 30.0 && stats.bytes_per_second < 6000.0, "{stats:?}");
    }
}

/// As a unit test, this would compile the cluster world a second time. `make certify` runs 300 nodes.
#[test]
fn work_of_a_node_stays_within_its_limits_in_a_larger_cluster() {
    let run = |nodes, smaller: &[Figure]| {
        scale::run(Setup { seed: 0, nodes, verbose: false }, smaller, &mut |_| {})
    };
    let small = run(SMALL_CLUSTER, &[]);
    let mut excessive = run(3 * SMALL_CLUSTER, &small);
    excessive.retain(Figure::is_excessive);
    assert!(excessive.is_empty(), "{excessive:#?}");
    assert_eq!(run(SMALL_CLUSTER, &[]), small, "the run is deterministic");
}
