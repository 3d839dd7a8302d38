use load::baseline::Measurement;
use load::{Machine, Summary};

use super::*;
use crate::results::{Effort, FORMAT, Run, WarmUp};

/// Every figure is better the higher a round's rate is. No rounds stand for a failure.
fn run(cell: Cell, arms: &[(Arm, &[f64])]) -> Run {
    let round = |&rate: &f64| {
        let figures =
            columns(cell).iter().map(|&metric| (metric, if metric.is_rate() { rate } else { 1e3 / rate }));
        Outcome { figures: figures.collect(), rates: Vec::new() }
    };
    let mut entries = Vec::new();
    for &(arm, rates) in arms {
        let rounds = match rates {
            [] => Err(Missing::Failed("1 missing".to_owned())),
            _ => Ok(rates.iter().map(round).collect()),
        };
        entries.push(Entry { arm, build: "a build".into(), rounds });
    }
    Run {
        cell,
        checkout: "a commit".into(),
        started_unix_seconds: 0,
        effort: Effort::FULL,
        warm_up: None,
        entries,
    }
}

fn results(run: Run) -> Results {
    let disk = [Measurement { per_second: 1.0, latency: Summary::default() }; 2];
    Results { format: FORMAT, machine: Machine::detect(Path::new(".")), disk, runs: vec![run] }
}

fn small(kafka: &[f64], malachi: &[f64]) -> Run {
    run(Cell::Small, &[(Arm::Kafka, kafka), (Arm::Malachi, malachi)])
}

#[track_caller]
fn assert_has(results: &Results, expected: &str) {
    let page = page(results);
    assert!(page.contains(expected), "{expected}\nis not in\n{page}");
}

#[test]
fn targets_and_losses_follow_the_direction_of_each_metric() {
    let slower = results(small(&[500.0], &[400.0]));
    assert_has(&slower, "| Small records: rate, over Kafka's | ≥ 1.00 | **missed**: 0.80 (");
    assert_has(&slower, "| Large batches: rate, over Kafka's | ≥ 1.00 | not run |");
    assert_has(&slower, "- Small records: rate, p99, end-to-end, CPU, written, memory\n");
    assert_has(&slower, "| Malachi | **400** | 400 | **2.50** |");
    assert_has(&slower, "Only 1 of");
    assert_has(&results(small(&[300.0], &[400.0])), "None among");
    let paced = results(run(Cell::Paced, &[(Arm::Kafka, &[100.0]), (Arm::Malachi, &[400.0])]));
    assert_has(&paced, "| 10 MB/s: CPU, over Kafka's | ≤ 0.50 | met: 0.25 (");
    assert_has(&paced, "| 10 MB/s: written, B/B | ≤ 2.20 | **missed**: 2.50 (");
}

#[test]
fn ratios_are_taken_within_each_round() {
    let results = results(small(&[100.0, 800.0, 500.0], &[200.0, 400.0, 1000.0]));
    assert_has(&results, "met: 2.00 (0.50 to 2.00)");
    assert_has(&results, "| Kafka | 500 ±70% |");
}

#[test]
fn each_client_is_judged_against_the_same_client_on_the_baseline() {
    let arms: [(Arm, &[f64]); 4] = [
        (Arm::Baseline, &[500.0]),
        (Arm::Malachi, &[400.0]),
        (Arm::NativeBaseline, &[250.0]),
        (Arm::Native, &[600.0]),
    ];
    let results = results(run(Cell::Keys64, &arms));
    assert_has(&results, "over the Java client's | ≥ 1.00 | met: 1.50 (1.50 to 1.50) | 0.50 (");
    assert_has(&results, "| 64 partitions | Malachi | 0.80 (");
    assert_has(&results, "| 64 partitions | Malachi, native | 2.40 (");
}

#[test]
fn no_ratio_spans_two_runs() {
    let mut results = results(small(&[100.0], &[200.0]));
    results.insert(run(Cell::Small, &[(Arm::Malachi, &[300.0])]));
    assert_has(&results, "| Small records: rate, over Kafka's | ≥ 1.00 | not run |");
}

#[test]
fn a_failure_meets_no_target_counts_as_a_loss_and_is_repeated() {
    let results = results(small(&[100.0], &[]));
    assert_has(&results, "| Small records: rate, over Kafka's | ≥ 1.00 | failed |");
    assert_has(&results, "- Small records: rate");
    assert_has(&results, "Small records (Malachi): `1 missing`");
    assert!(!results.runs[0].covers(&small(&[1.0], &[1.0])));
}

#[test]
fn the_page_says_why_a_figure_is_missing_or_doubtful() {
    let mut throttled = run(Cell::PacedQuarter, &[(Arm::Malachi, &[])]);
    throttled.entries[0].rounds = Err(Missing::NotMeasured("no root".into()));
    let throttled = results(throttled);
    assert_has(&throttled, "**Not measured:** 10 MB/s, quarter volume (Malachi): `no root`");
    assert_has(&throttled, "| ≤ 115 | not measured |");
    let warm_up = Some(WarmUp { rounds: 6, has_settled: false });
    assert_has(&results(Run { warm_up, ..small(&[1.0], &[1.0]) }), "not have been warm:** Small records");
}

#[test]
fn a_shortened_run_is_marked_and_a_full_run_repeats_it() {
    let full = small(&[100.0], &[200.0]);
    assert!(!page(&results(small(&[100.0], &[200.0]))).contains('†'));
    for effort in [
        Effort { seconds: Some(3), ..Effort::FULL },
        Effort { rounds: 1, ..Effort::FULL },
        Effort { warm_up_rounds_max: 0, ..Effort::FULL },
    ] {
        let results = results(Run { effort, ..small(&[100.0], &[200.0]) });
        assert_has(&results, "met: 2.00 (2.00 to 2.00)†");
        assert!(charts::overview(&results).to_string().contains("Kafka†"));
        assert!(full.covers(&results.runs[0]) && !results.runs[0].covers(&full));
    }
}

#[test]
fn another_binary_is_measured_again() {
    let mut wanted = small(&[1.0], &[1.0]);
    wanted.entries[1].build = "another build".into();
    assert!(!small(&[1.0], &[1.0]).covers(&wanted));
}

#[test]
fn results_of_another_method_are_refused() {
    let saved = results(small(&[100.0], &[200.0]));
    let decoded = Results::decode(&serde_json::to_string(&saved).unwrap()).unwrap();
    assert_eq!(page(&decoded), page(&saved));
    let error = Results::decode(r#"{"entries":[]}"#).unwrap_err();
    assert!(error.to_string().contains("another method"), "{error}");
}
