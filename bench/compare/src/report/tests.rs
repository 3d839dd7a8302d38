use super::*;
use crate::logs::CreateFailure;
use crate::plan::{Measurement, SyncCount};
use crate::raw::DiskBaseline;

fn metrics(records_per_s: f64) -> Metrics {
    let latency = Latency { p50_ms: 1e3 / records_per_s, p99_ms: 1e4 / records_per_s, max_ms: 1.0 };
    Metrics { records_per_s, mb_per_s: records_per_s / 1e3, latency: Some(latency) }
}

fn machine() -> Machine {
    Machine {
        cores: 2,
        processor: "Abacus".to_owned(),
        kernel: "6.1".to_owned(),
        memory_bytes: 4 << 30,
        file_system: "ext4 (rw)".to_owned(),
        load: "0.10".to_owned(),
    }
}

/// Renders three rounds, including a failed server and one that is not installed.
fn document() -> String {
    let mut measurements = Vec::new();
    for (round, malachi, other) in [(0, 10_000.0, 5_000.0), (1, 12_000.0, 18_000.0), (2, 8_000.0, 2_000.0)] {
        let rates = [(Server::Malachi, malachi), (Server::RedisAlways, other), (Server::Echo, 50_000.0)];
        for (server, rate) in rates {
            measurements.push(Measurement {
                round,
                workload: Workload::Many,
                server,
                metrics: Ok(metrics(rate)),
            });
        }
        let outcome = if round == 1 {
            Err("reading back: verification failed: 1 missing".to_owned())
        } else {
            Ok(metrics(1.0))
        };
        measurements.push(Measurement {
            round,
            workload: Workload::Many,
            server: Server::RabbitQuorum,
            metrics: outcome,
        });
        measurements.push(Measurement {
            round,
            workload: Workload::Tail,
            server: Server::Malachi,
            metrics: Ok(metrics(1e4)),
        });
        let read = Metrics { latency: None, ..metrics(1_234_567.0) };
        measurements.push(Measurement {
            round,
            workload: Workload::CatchUp,
            server: Server::Malachi,
            metrics: Ok(read),
        });
    }
    // The report must not depend on measurement order.
    measurements.reverse();
    let raw =
        [0.1, 0.3, 0.2].map(|sync_ms| DiskBaseline { sync_ms, sync_p99_ms: 1.0, mb_per_s: 900.0 }).to_vec();
    let sync_counts =
        vec![SyncCount { workload: Workload::Many, server: Server::RedisAlways, per_record: Ok(0.25) }];
    let creation_failures =
        [((Workload::Spread, Server::RabbitStream), (0, CreateFailure::Slow { created: 80 }))].into();
    let results = Results { raw, measurements, sync_counts, creation_failures };
    let version = |server| (server, if server == Server::Nats { String::new() } else { "1.2".to_owned() });
    let servers: Vec<_> = Server::ALL.into_iter().map(version).collect();
    let report = Report {
        machine: &machine(),
        results: &results,
        rounds: 3,
        seconds: [2.0, 0.5],
        seed: 7,
        workloads: &[Workload::Many, Workload::Spread, Workload::Tail, Workload::CatchUp],
        servers: &servers,
        minutes: 1.0,
    };
    report.markdown()
}

#[test]
fn reports_medians_and_per_round_ratios() {
    let text = document();
    for expected in [
        "| 1,024 B written and synced, p50 | 0.20 ms | 0.10 to 0.30 |",
        "## P2: 64 connections",
        "| malachi | 10,000 | 8,000 to 12,000 | 10.0 | 0.10, 1.00, 1.00 | 1 |  |",
        "| redis always | 5,000 | 2,000 to 18,000 | 5.00 | 0.20, 2.00, 1.00 | 0.50 (0.25 to 1.50) | 0.25 |",
        "| malachi (durable) | 10,000 |",
        "| malachi | 10,000 | 10,000 to 10,000 | 10.0 | 0.10, 1.00, 1.00 |\n",
        "| echo | 50,000 | 50,000 to 50,000 |",
        "| malachi | 1,234,567 | 1,234,567 to 1,234,567 | 1,235 | 1 |",
    ] {
        assert!(text.contains(expected), "{expected}\nis not in\n{text}");
    }
    assert!(!text.contains("mean little"), "three rounds are enough");
    assert_eq!(text.matches("Durable:").count(), 4, "one in each load");
}

#[test]
fn missing_results_show_a_reason() {
    let text = document();
    assert!(
        text.contains(
            "| rabbitmq quorum | invalid in round 2: reading back: verification failed: 1 missing | | | \
             | | |"
        ),
        "{text}"
    );
    assert!(text.contains("| nats jetstream | not installed | | | | | |"), "{text}");
    assert!(text.contains("| nats jetstream | not installed | before fsync |"), "{text}");
    assert!(text.contains("| rabbitmq stream | created only 80 of the logs in 10 s (round 1, not"), "{text}");
    assert!(text.contains("| malachi again | not run | | | | | |"), "{text}");
}

#[test]
fn table_rows_have_equal_column_counts() {
    let text = document();
    for table in text.split("\n\n").filter(|block| block.starts_with('|')) {
        let cells: Vec<usize> = table.lines().map(|line| line.matches('|').count()).collect();
        assert!(cells.windows(2).all(|pair| pair[0] == pair[1]), "{table}");
    }
    assert!(text.split("\n\n").filter(|block| block.starts_with('|')).count() >= 6, "{text}");
}

#[test]
fn numbers_keep_their_digits() {
    let numbers = [0.0, 0.000_012, 0.012, 0.5, 12.34, 123.4, 1234.5, 1_234_567.0].map(number);
    assert_eq!(numbers, ["0", "0.000012", "0.0120", "0.50", "12.3", "123", "1,234", "1,234,567"]);
}
