use load::baseline::Measurement;
use load::{Machine, Summary};

use super::*;
use crate::results::Effort;

/// Every figure is better the higher `rate` is. A rate of 0 stands for a failure.
fn entry(cell: Cell, arm: Arm, rate: f64) -> Entry {
    let figures =
        columns(cell).iter().map(|&metric| (metric, if metric.is_rate() { rate } else { 1e3 / rate }));
    let outcome = Outcome { figures: figures.collect(), rates: vec![80, 80, 40, 0] };
    let outcome = if rate > 0.0 { Ok(outcome) } else { Err("1 missing".to_owned()) };
    Entry {
        cell,
        arm,
        build: "a build".into(),
        finished_unix_seconds: 0,
        effort: Effort::full(cell),
        outcome,
    }
}

fn results(entries: impl Iterator<Item = Entry>) -> Results {
    let disk = [Measurement { per_second: 1.0, latency: Summary::default() }; 2];
    Results { machine: Machine::detect(Path::new(".")), disk, entries: entries.collect() }
}

fn small(rates: &[(Arm, f64)]) -> Results {
    results(rates.iter().map(|&(arm, rate)| entry(Cell::Small, arm, rate)))
}

#[track_caller]
fn assert_has(results: &Results, expected: &str) {
    let page = page(results);
    assert!(page.contains(expected), "{expected}\nis not in\n{page}");
}

#[test]
fn targets_and_losses_follow_the_direction_of_each_metric() {
    let results = small(&[(Arm::Kafka, 500.0), (Arm::KafkaFsync, 200.0), (Arm::Malachi, 400.0)]);
    assert_has(&results, "| Small records | met: 2.00 | met: 0.50 | **missed**: 0.80 | **missed**: 1.25 |");
    assert_has(&results, "| Small records, native | not run |");
    assert_has(&results, "- Small records: rate, p99, end-to-end, CPU, device, memory\n");
    assert_has(&results, "| Malachi | **400** | **2.50** |");
    assert_has(&results, "| ██▄▁ |");
    assert_has(&results, "Only 3 of");
    assert_has(&small(&[(Arm::Kafka, 300.0), (Arm::Malachi, 400.0)]), "None among");
}

#[test]
fn the_native_consumer_is_judged_against_the_java_client_on_malachi() {
    let entries = [entry(Cell::Keys1000, Arm::Malachi, 400.0), entry(Cell::Keys1000, Arm::Native, 200.0)];
    assert_has(&results(entries.into_iter()), "of the Java client's (**missed**: 2.00)");
}

#[test]
fn a_failure_meets_no_target_counts_as_a_loss_and_is_repeated() {
    let results = small(&[(Arm::Kafka, 100.0), (Arm::Malachi, 0.0)]);
    assert_has(&results, "| Small records | failed | failed | failed |");
    assert_has(&results, "- Small records: rate");
    assert_has(&results, "Small records (Malachi): `1 missing`");
    let is_saved = |arm| results.has(Cell::Small, arm, Effort::full(Cell::Small));
    assert_eq!([Arm::Kafka, Arm::Malachi, Arm::Native].map(is_saved), [true, false, false]);
}

#[test]
fn a_shortened_run_is_marked_and_a_full_run_repeats_it() {
    let mut results = small(&[(Arm::Kafka, 100.0), (Arm::Malachi, 200.0)]);
    let full = Effort::full(Cell::Small);
    assert!(!page(&results).contains('†'));
    for effort in [
        Effort { seconds: 10, ..full },
        Effort { warm_up_seconds: 0, ..full },
        Effort { retention: false, ..full },
    ] {
        results.entries[0].effort = effort;
        assert_has(&results, "met: 2.00†");
        assert!(charts::overview(&results).to_string().contains("Kafka†"));
        assert_eq!([effort, full].map(|wanted| results.has(Cell::Small, Arm::Kafka, wanted)), [true, false]);
    }
}
