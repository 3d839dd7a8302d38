//! Renders the results as Markdown. Every result is printed, whichever server wins.

use std::fmt::Write as _;

use bench::{Machine, Stat};

use crate::host::Server;
use crate::plan::{Latency, Metrics, Results};
use crate::workload::Workload;

#[derive(Debug)]
pub(crate) struct Report<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) results: &'a Results,
    pub(crate) rounds: usize,
    /// Measurement and warm-up durations, in that order.
    pub(crate) seconds: [f64; 2],
    pub(crate) seed: u64,
    pub(crate) workloads: &'a [Workload],
    /// Servers and their versions. An empty version means not installed.
    pub(crate) servers: &'a [(Server, String)],
    /// Duration of the entire run.
    pub(crate) minutes: f64,
}

impl Report<'_> {
    pub(crate) fn markdown(&self) -> String {
        let mut out = String::new();
        self.write_method(&mut out);
        self.write_setup(&mut out);
        self.write_baseline(&mut out);
        for workload in self.workloads {
            self.write_workload(*workload, &mut out);
        }
        out
    }

    fn write_method(&self, out: &mut String) {
        let [seconds, warm_up] = self.seconds;
        let (rounds, seed, minutes) = (self.rounds, self.seed, self.minutes);
        put(out, "# Benchmarks\n");
        put(
            out,
            "Malachi compared with other brokers on one machine, in one run. `make bench NAME=compare` installs the \
             servers, runs them and generates this file; do not edit it by hand. Code: `bench/compare`.\n",
        );
        put(out, "## Method\n");
        let times = if rounds == 1 { "round" } else { "rounds" };
        put(
            out,
            &format!(
                "- {rounds} {times}, {seconds} s per measurement after {warm_up} s of warm-up, seed \
                 {seed}; {minutes:.0} minutes in total. Figures are medians with minimum and maximum; \
                 latencies come from the round with the median p99."
            ),
        );
        if rounds < 3 {
            put(out, "- **Fewer than three rounds: this is a smoke test, and its figures mean little.**");
        }
        put(
            out,
            "- Workloads and servers are shuffled in each round. Each measurement starts a new server on \
             an empty directory on the same disk, after syncing the file system.\n- One I/O loop drives \
             all servers over loopback, using their native protocols. Except in C1, load is closed loop \
             with the stated number of batches in flight. Client and server share the machine.\n- Every \
             acknowledged record must be read back exactly once and match byte for byte; otherwise the \
             result is marked invalid.\n- P5 creates its logs in advance, one at a time on each of 8 \
             connections. A server that refuses or needs more than 10 s is reported and not retried. \
             Each log gets one batch before the warm-up, because servers may initialize lazily. Batches \
             are distributed round-robin, and every log is read back.\n- C1 is open loop: latency runs \
             from a batch's scheduled send time until the consumer (long poll, `XREAD BLOCK`, push \
             consumer, `basic.consume`) has verified the record. A rate below 10,000 records/s means the \
             last records arrived late.\n- To keep runs short, only C1's consumer waits at the end of a \
             log (elsewhere malachi's fetch returns immediately, like `XRANGE`). Servers are killed and \
             their files removed in parallel before the next one starts. No server process is reused.\n- \
             C3, R1 and M1 are measured for malachi only: `docs/performance/speed.md`, `docs/performance/scale.md`.\n- *Durable* \
             servers acknowledge after fsync. *Relaxed* servers acknowledge earlier and can lose recent \
             writes on power loss. Malachi has no relaxed mode, so those tables show its durable \
             results.\n- *vs malachi* is a server's throughput divided by malachi's in the same round: \
             below 1, malachi is faster. *Malachi again* is a second run of the same binary; its \
             distance from 1 shows the noise.\n- `perf stat` counts `fsync`, `fdatasync`, \
             `sync_file_range`, `syncfs`, `sync` and `msync` calls per acknowledged record, during an \
             extra untimed second of load in the first round.\n",
        );
    }

    fn write_setup(&self, out: &mut String) {
        let machine = self.machine;
        put(out, "## Machine and servers\n");
        put(
            out,
            &format!(
                "{} × {}, {} GiB, Linux {}, {}; load {} when the run began.\n",
                machine.cores,
                machine.processor,
                machine.memory_bytes >> 30,
                machine.kernel,
                machine.file_system,
                machine.load
            ),
        );
        put(out, "| server | version | acknowledges | settings |\n|---|---|---|---|");
        for (server, version) in self.servers.iter().filter(|(server, _)| *server != Server::MalachiAgain) {
            let version = match version.as_str() {
                _ if *server == Server::Echo => "built in",
                "" => "not installed",
                version => version,
            };
            let when = if *server == Server::Echo {
                "on receipt"
            } else if server.is_durable() {
                "after fsync"
            } else {
                "before fsync"
            };
            put(out, &format!("| {} | {version} | {when} | {} |", server.name(), server.settings()));
        }
        put(out, "");
    }

    fn write_baseline(&self, out: &mut String) {
        put(out, "## Hardware baseline\n");
        put(out, "| in the same run | median | min to max |\n|---|---:|---:|");
        let rounds = || self.results.raw.iter();
        let mut row = |label: &str, values: Vec<f64>, unit: &str| {
            let stat = Stat::of(&values);
            let (median, min, max) = (number(stat.median), number(stat.min), number(stat.max));
            put(out, &format!("| {label} | {median} {unit} | {min} to {max} |"));
        };
        row("1,024 B written and synced, p50", rounds().map(|raw| raw.sync_ms).collect(), "ms");
        row("1,024 B written and synced, p99", rounds().map(|raw| raw.sync_p99_ms).collect(), "ms");
        row("1 MiB at a time written and synced", rounds().map(|raw| raw.mb_per_s).collect(), "MB/s");
        put(
            out,
            "\nThe *echo* rows show the limit of the sockets and load generator: that server replies to \
             each batch with one byte.\n",
        );
    }

    fn write_workload(&self, workload: Workload, out: &mut String) {
        put(out, &format!("## {workload}: {}\n", workload.description()));
        let head = match workload {
            Workload::CatchUp => {
                "| server | records/s | min to max | MB/s | vs malachi |\n|---|---:|---:|---:|---:|"
            }
            Workload::Tail => {
                "| server | records/s | min to max | MB/s | end to end p50, p99, max ms \
                 |\n|---|---:|---:|---:|---:|"
            }
            Workload::Single | Workload::Many | Workload::Batches | Workload::Large | Workload::Spread => {
                "| server | records/s | min to max | MB/s | p50, p99, max ms | vs malachi | fsyncs per \
                 record |\n|---|---:|---:|---:|---:|---:|---:|"
            }
        };
        let all = || self.servers.iter().map(|(server, _)| *server);
        let is_malachi = |server: &Server| matches!(server, Server::Malachi | Server::MalachiAgain);
        for (title, durable) in [("Durable", true), ("Relaxed", false)] {
            let listed = all().filter(|server| is_malachi(server) || server.is_durable() == durable);
            let listed: Vec<Server> =
                listed.filter(|server| *server != Server::Echo || !workload.measures_reads()).collect();
            // Skip the relaxed table if it would only repeat Malachi's rows.
            if listed.is_empty() || (listed.iter().all(is_malachi) && !durable) {
                continue;
            }
            put(out, &format!("{title}:\n\n{head}"));
            listed.iter().for_each(|server| put(out, &self.row(workload, *server, !durable)));
            put(out, "");
        }
    }

    fn row(&self, workload: Workload, server: Server, in_relaxed_table: bool) -> String {
        let is_malachi = matches!(server, Server::Malachi | Server::MalachiAgain);
        let kind = if in_relaxed_table && is_malachi { " (durable)" } else { "" };
        let columns = if workload.measures_reads() { 3 } else { 5 };
        let note = |text: &str| format!("| {}{kind} | {text} |{}", server.name(), " |".repeat(columns));
        if self.servers.iter().any(|(listed, version)| *listed == server && version.is_empty()) {
            return note("not installed");
        }
        let metrics = match self.metrics(workload, server) {
            Ok(metrics) if metrics.is_empty() => return note("not run"),
            Ok(metrics) => metrics,
            Err(error) => return note(&error.replace('|', "/").replace('\n', " ")),
        };
        let stat_of = |value: fn(&Metrics) -> f64| Stat::of(&metrics.iter().map(value).collect::<Vec<_>>());
        let (records, mb) = (stat_of(|metrics| metrics.records_per_s), stat_of(|metrics| metrics.mb_per_s));
        let mut row = format!(
            "| {}{kind} | {} | {} to {} | {}",
            server.name(),
            number(records.median),
            number(records.min),
            number(records.max),
            number(mb.median)
        );
        if workload != Workload::CatchUp {
            let latency = median_latency(&metrics)
                .map(|latency| [latency.p50_ms, latency.p99_ms, latency.max_ms].map(number).join(", "));
            // Writing to a string does not fail.
            let _ = write!(row, " | {}", latency.unwrap_or_default());
        }
        if workload != Workload::Tail {
            let _ = write!(row, " | {}", self.ratio(workload, server, &metrics));
        }
        if !workload.measures_reads() {
            let _ = write!(row, " | {}", self.syncs(workload, server));
        }
        row + " |"
    }

    /// Returns the metrics of every round, or the first error.
    fn metrics(&self, workload: Workload, server: Server) -> Result<Vec<Metrics>, String> {
        if let Some((round, reason)) = self.results.creation_failures.get(&(workload, server)) {
            return Err(format!("{reason} (round {}, not tried again)", round + 1));
        }
        let measured = self.results.measurements.iter();
        let mut matching =
            measured.filter(|entry| entry.workload == workload && entry.server == server).collect::<Vec<_>>();
        matching.sort_by_key(|entry| entry.round);
        let to_metrics = |entry: &&crate::plan::Measurement| {
            let round = entry.round + 1;
            entry.metrics.clone().map_err(|error| format!("invalid in round {round}: {error}"))
        };
        matching.iter().map(to_metrics).collect()
    }

    fn ratio(&self, workload: Workload, server: Server, metrics: &[Metrics]) -> String {
        if server == Server::Malachi {
            return "1".to_owned();
        }
        let Ok(malachi) = self.metrics(workload, Server::Malachi) else { return String::new() };
        if malachi.is_empty() {
            return String::new();
        }
        let rates = |metrics: &[Metrics]| metrics.iter().map(|entry| entry.records_per_s).collect::<Vec<_>>();
        let ratio = Stat::of_ratios(&rates(metrics), &rates(&malachi));
        format!("{} ({} to {})", number(ratio.median), number(ratio.min), number(ratio.max))
    }

    fn syncs(&self, workload: Workload, server: Server) -> String {
        let mut counted = self.results.sync_counts.iter();
        let matching = counted.find(|entry| entry.workload == workload && entry.server == server);
        match matching.map(|entry| &entry.per_record) {
            None => String::new(),
            Some(Ok(per_record)) => number(*per_record),
            Some(Err(error)) => error.replace('|', "/").replace('\n', " "),
        }
    }
}

/// Returns the latency of the round with the (lower) median p99.
fn median_latency(metrics: &[Metrics]) -> Option<Latency> {
    let mut latencies: Vec<Latency> = metrics.iter().filter_map(|metrics| metrics.latency).collect();
    latencies.sort_by(|entry, other| entry.p99_ms.total_cmp(&other.p99_ms));
    latencies.get(latencies.len().saturating_sub(1) / 2).copied()
}

fn put(out: &mut String, line: &str) {
    out.push_str(line);
    out.push('\n');
}

/// Formats a number with thousands separators and a precision suited to its magnitude.
fn number(value: f64) -> String {
    let text = match value.abs() {
        size if size >= 100.0 || size == 0.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 0.1 => format!("{value:.2}"),
        size if size >= 0.001 => format!("{value:.4}"),
        _ => format!("{value:.6}"),
    };
    let integer_digits = text.find('.').unwrap_or(text.len());
    let mut grouped = String::new();
    for (at, digit) in text.char_indices() {
        if at > 0 && at < integer_digits && (integer_digits - at) % 3 == 0 {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
