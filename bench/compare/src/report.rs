//! What a run found, as the document that people read. Every cell is printed, whoever comes first in it.

use std::fmt::Write as _;

use bench::{Machine, Stat};

use crate::cell::Cell;
use crate::host::Server;
use crate::plan::{Figures, Found, Latency};

/// What a document tells.
#[derive(Debug)]
pub(crate) struct Report<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) found: &'a Found,
    pub(crate) rounds: usize,
    /// Seconds measured of each cell, and of warm-up before it.
    pub(crate) seconds: [f64; 2],
    pub(crate) seed: u64,
    pub(crate) cells: &'a [Cell],
    /// Each with its version; those without one are not installed.
    pub(crate) servers: &'a [(Server, String)],
    /// Of the whole run.
    pub(crate) minutes: f64,
}

impl Report<'_> {
    /// The document.
    pub(crate) fn markdown(&self) -> String {
        let mut out = String::new();
        self.head(&mut out);
        self.setting(&mut out);
        self.limits(&mut out);
        for cell in self.cells {
            self.cell(*cell, &mut out);
        }
        out
    }

    fn head(&self, out: &mut String) {
        let [seconds, warm_up] = self.seconds;
        let (rounds, seed, minutes) = (self.rounds, self.seed, self.minutes);
        put(out, "# Benchmarks\n");
        put(
            out,
            "Malachi beside other servers that keep records, on one machine, in one run. Written by `make compare`, which installs the servers, runs all of them and writes this file; nothing here is edited by hand. Code: `bench/compare`.\n",
        );
        put(out, "## How\n");
        let times = if rounds == 1 { "round" } else { "rounds" };
        put(
            out,
            &format!(
                "- {rounds} {times}, {seconds} s measured for each cell after {warm_up} s of warm-up, seed {seed}; {minutes:.0} minutes in all. Figures are medians, with the least and the most beside them; latencies are of the round with the median p99."
            ),
        );
        if rounds < 3 {
            put(
                out,
                "- **Fewer than three rounds: this run was to try the command, and its figures mean little.**",
            );
        }
        put(
            out,
            "- In each round the loads come in another order, and the servers of each load too. Each time a server is started anew on an empty directory, on the same disk, once everything written before has reached it.\n\
             - All servers are spoken to by their own protocols over loopback, by the same loop around the same sockets; except in C1, batches are sent closed loop, as many under way as the load says. Client and server share the machine.\n\
             - What was acknowledged is read back, each record once and every byte compared; else the cell is void and says so.\n\
             - P5: the logs are created before the load, one at a time on each of 8 connections. A server that refuses them, or needs more than 10 s, is said to and is not tried again. Each log is given one batch before the warm-up, since a server may put work off until the first write. Batches go to the logs in turn, and every log is read back.\n\
             - C1 is open loop: a batch is sent when it is due, and a record's latency runs from then until the consumer (long poll, `XREAD BLOCK`, push consumer, `basic.consume`) has compared it. Less than 10,000 records/s means that the last ones came late.\n\
             - To keep a run short, only C1's consumer waits at the end of a log (in C2 and in reading back, malachi's fetch returns at once, as `XRANGE` does), and servers are killed and their files removed by many threads before the next one starts. No server is used for two cells, however slowly it starts.\n\
             - C3, R1 and M1 are measured for malachi alone: `docs/speed.md`, `docs/scale.md`.\n\
             - *Durable* servers acknowledge what was synced. *Relaxed* ones acknowledge before; what the last moments before a power loss held is gone. Malachi knows no such mode: its durable figures stand in those tables for comparison.\n\
             - *Of malachi* is a server's records a second, divided by malachi's of the same round: below 1 malachi is faster, above 1 slower. *Malachi again* is the same program in the same shuffle: how far it lies from 1 is what to take for noise.\n\
             - Syncs are counted by the kernel (`perf stat`) in a second of the same load after the first round's, which is not timed: `fsync`, `fdatasync`, `sync_file_range`, `syncfs`, `sync`, `msync`, for each record acknowledged.\n",
        );
    }

    fn setting(&self, out: &mut String) {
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
        put(out, "| server | version | acknowledges | set |\n|---|---|---|---|");
        for (server, version) in self.servers.iter().filter(|(server, _)| *server != Server::MalachiAgain) {
            let version = match version.as_str() {
                _ if *server == Server::Echo => "of this run",
                "" => "not installed",
                version => version,
            };
            let when = if *server == Server::Echo {
                "what it read"
            } else if server.is_durable() {
                "what was synced"
            } else {
                "before a sync"
            };
            put(out, &format!("| {} | {version} | {when} | {} |", server.name(), server.settings()));
        }
        put(out, "");
    }

    fn limits(&self, out: &mut String) {
        put(out, "## What the machine does without a server\n");
        put(out, "| in the same run | median | least to most |\n|---|---:|---:|");
        let rounds = || self.found.raw.iter();
        let mut row = |what: &str, values: Vec<f64>, unit: &str| {
            let stat = Stat::of(&values);
            let (median, least, most) = (number(stat.median), number(stat.min), number(stat.max));
            put(out, &format!("| {what} | {median} {unit} | {least} to {most} |"));
        };
        row("1,024 B written and synced, p50", rounds().map(|raw| raw.sync_ms).collect(), "ms");
        row("the same, p99", rounds().map(|raw| raw.sync_p99_ms).collect(), "ms");
        row("1 MiB at a time written and synced", rounds().map(|raw| raw.mb_per_s).collect(), "MB/s");
        put(
            out,
            "\nWhat sockets and the load itself allow is the row *echo* of each load: a process that answers each batch by one byte.\n",
        );
    }

    fn cell(&self, cell: Cell, out: &mut String) {
        put(out, &format!("## {cell}: {}\n", cell.text()));
        let head = match cell {
            Cell::CatchUp => {
                "| server | records/s | least to most | MB/s | of malachi |\n|---|---:|---:|---:|---:|"
            }
            Cell::Tail => {
                "| server | records/s | least to most | MB/s | end to end p50, p99, max ms |\n|---|---:|---:|---:|---:|"
            }
            Cell::Single | Cell::Many | Cell::Batches | Cell::Large | Cell::Spread => {
                "| server | records/s | least to most | MB/s | p50, p99, max ms | of malachi | syncs a record |\n|---|---:|---:|---:|---:|---:|---:|"
            }
        };
        let all = || self.servers.iter().map(|(server, _)| *server);
        let is_malachi = |server: &Server| matches!(server, Server::Malachi | Server::MalachiAgain);
        for (title, is_in) in [("Durable", true), ("Relaxed", false)] {
            let listed = all().filter(|server| is_malachi(server) || server.is_durable() == is_in);
            let listed: Vec<Server> =
                listed.filter(|server| *server != Server::Echo || !cell.is_of_reading()).collect();
            // Those of malachi alone stand in the first table.
            if listed.is_empty() || (listed.iter().all(is_malachi) && !is_in) {
                continue;
            }
            put(out, &format!("{title}:\n\n{head}"));
            listed.iter().for_each(|server| put(out, &self.row(cell, *server, !is_in)));
            put(out, "");
        }
    }

    fn row(&self, cell: Cell, server: Server, is_beside_relaxed: bool) -> String {
        let is_malachi = matches!(server, Server::Malachi | Server::MalachiAgain);
        let kind = if is_beside_relaxed && is_malachi { " (durable)" } else { "" };
        let columns = if cell.is_of_reading() { 3 } else { 5 };
        let note = |text: &str| format!("| {}{kind} | {text} |{}", server.name(), " |".repeat(columns));
        if self.servers.iter().any(|(listed, version)| *listed == server && version.is_empty()) {
            return note("not installed");
        }
        let figures = match self.figures(cell, server) {
            Ok(figures) if figures.is_empty() => return note("not run"),
            Ok(figures) => figures,
            Err(error) => return note(&error.replace('|', "/").replace('\n', " ")),
        };
        let of = |value: fn(&Figures) -> f64| Stat::of(&figures.iter().map(value).collect::<Vec<_>>());
        let (records, mb) = (of(|figures| figures.records_per_s), of(|figures| figures.mb_per_s));
        let mut row = format!(
            "| {}{kind} | {} | {} to {} | {}",
            server.name(),
            number(records.median),
            number(records.min),
            number(records.max),
            number(mb.median)
        );
        if cell != Cell::CatchUp {
            let latency = median_latency(&figures)
                .map(|latency| [latency.p50_ms, latency.p99_ms, latency.max_ms].map(number).join(", "));
            // Writing to a string does not fail.
            let _ = write!(row, " | {}", latency.unwrap_or_default());
        }
        if cell != Cell::Tail {
            let _ = write!(row, " | {}", self.ratio(cell, server, &figures));
        }
        if !cell.is_of_reading() {
            let _ = write!(row, " | {}", self.syncs(cell, server));
        }
        row + " |"
    }

    /// Of every round; or what went wrong, when anything did.
    fn figures(&self, cell: Cell, server: Server) -> Result<Vec<Figures>, String> {
        if let Some((round, why)) = self.found.unmade.get(&(cell, server)) {
            return Err(format!("{why} (round {}, not tried again)", round + 1));
        }
        let measured = self.found.measured.iter();
        let mut of = measured.filter(|one| one.cell == cell && one.server == server).collect::<Vec<_>>();
        of.sort_by_key(|one| one.round);
        let told = |one: &&crate::plan::Measured| {
            let round = one.round + 1;
            one.figures.clone().map_err(|error| format!("void in round {round}: {error}"))
        };
        of.iter().map(told).collect()
    }

    fn ratio(&self, cell: Cell, server: Server, figures: &[Figures]) -> String {
        if server == Server::Malachi {
            return "1".to_owned();
        }
        let Ok(malachi) = self.figures(cell, Server::Malachi) else { return String::new() };
        if malachi.is_empty() {
            return String::new();
        }
        let rates = |figures: &[Figures]| figures.iter().map(|one| one.records_per_s).collect::<Vec<_>>();
        let ratio = Stat::of_ratios(&rates(figures), &rates(&malachi));
        format!("{} ({} to {})", number(ratio.median), number(ratio.min), number(ratio.max))
    }

    fn syncs(&self, cell: Cell, server: Server) -> String {
        let mut counted = self.found.counted.iter();
        let of = counted.find(|one| one.cell == cell && one.server == server);
        match of.map(|one| &one.per_record) {
            None => String::new(),
            Some(Ok(per_record)) => number(*per_record),
            Some(Err(error)) => error.replace('|', "/").replace('\n', " "),
        }
    }
}

/// That of the round with the median p99; the lower of two.
fn median_latency(figures: &[Figures]) -> Option<Latency> {
    let mut latencies: Vec<Latency> = figures.iter().filter_map(|figures| figures.latency).collect();
    latencies.sort_by(|one, two| one.p99_ms.total_cmp(&two.p99_ms));
    latencies.get(latencies.len().saturating_sub(1) / 2).copied()
}

fn put(out: &mut String, line: &str) {
    out.push_str(line);
    out.push('\n');
}

/// Three digits or more, thousands apart.
fn number(value: f64) -> String {
    let text = match value.abs() {
        size if size >= 100.0 || size == 0.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 0.1 => format!("{value:.2}"),
        size if size >= 0.001 => format!("{value:.4}"),
        _ => format!("{value:.6}"),
    };
    let whole = text.find('.').unwrap_or(text.len());
    let mut apart = String::new();
    for (at, digit) in text.char_indices() {
        if at > 0 && at < whole && (whole - at) % 3 == 0 {
            apart.push(',');
        }
        apart.push(digit);
    }
    apart
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
