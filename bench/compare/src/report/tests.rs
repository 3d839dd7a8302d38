use load::baseline::Measurement;
use load::{Machine, Summary};

use super::*;
use crate::results::Entry;

/// The page for small records on three nodes. A rate of 0 stands for a failed round.
fn page(rates: &[(Arm, usize, f64)]) -> String {
    let entry = |&(arm, round, rate): &(Arm, usize, f64)| {
        let figures = [(Metric::RecordsPerSecond, rate), (Metric::P99Ms, 1000.0 / rate)].into();
        let figures = if rate > 0.0 { Ok(figures) } else { Err("1 missing".to_owned()) };
        Entry { cell: Cell::Small, nodes: 3, arm, round, figures }
    };
    let dir = tempfile::tempdir().unwrap();
    let results = Results {
        machine: Machine::detect(dir.path()),
        disk: [Measurement { per_second: 1.0, latency: Summary::default() }; 2],
        versions: [].into(),
        seconds: 1.0,
        jvm_warm_up_seconds: 1.0,
        entries: rates.iter().map(entry).collect(),
    };
    write(&results, dir.path()).unwrap();
    fs::read_to_string(dir.path().join("performance/comparison.md")).unwrap()
}

#[track_caller]
fn assert_has(page: &str, expected: &str) {
    assert!(page.contains(expected), "{expected}\nis not in\n{page}");
}

#[test]
fn targets_and_losses_follow_the_direction_of_each_metric() {
    let page = page(&[(Arm::Malachi, 0, 400.0), (Arm::KafkaFsync, 0, 200.0), (Arm::Kafka, 0, 500.0)]);
    assert_has(&page, "| Kafka, fsync | Small records | records/s | ≥ 2 | met: 2.00");
    assert_has(&page, "| Kafka, fsync | Small records | p99, ms | ≤ 1 | met: 0.50");
    assert_has(&page, "| Kafka, no fsync | Small records | records/s | ≥ 1 | **missed**: 0.80");
    assert_has(&page, "| NATS, fsync | Small records | records/s | ≥ 2 | not run |");
    assert_has(&page, "| Small records | 3 | records/s |  | Kafka 0.80 |");
    assert_has(&page, "| Small records | 3 | p99, ms |  | Kafka 1.25 |");
    assert_has(&page, "mean little");
}

#[test]
fn the_kafka_client_has_its_own_targets() {
    let page = page(&[(Arm::Malachi, 0, 400.0), (Arm::MalachiKafka, 0, 280.0), (Arm::KafkaFsync, 0, 200.0)]);
    assert_has(&page, "| Kafka, fsync | Small records | records/s | ≥ 1.5 | **missed**: 1.40");
}

#[test]
fn ratios_pair_equal_rounds() {
    let page = page(&[(Arm::Malachi, 0, 100.0), (Arm::Malachi, 1, 600.0), (Arm::Kafka, 1, 200.0)]);
    assert_has(&page, "met: 3.00 (3.00 to 3.00)");
}

#[test]
fn a_failed_round_meets_no_target_and_counts_as_a_loss() {
    let page = page(&[(Arm::Malachi, 0, 900.0), (Arm::Malachi, 1, 0.0), (Arm::Kafka, 0, 100.0)]);
    assert_has(&page, "| records/s | ≥ 1 | Malachi failed |");
    assert_has(&page, "| records/s |  | Kafka (Malachi failed) |");
    assert_has(&page, "| Malachi | failed | failed |");
    assert_has(&page, "Malachi: round 2 failed with `1 missing`");
}
