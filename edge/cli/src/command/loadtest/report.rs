//! The final load test report, as text or JSON.

use std::sync::atomic::Ordering;

use load::{Summary, ms};
use serde_json::{Value, json};

use super::baseline::Baseline;
use super::stats::Tally;
use super::verify::ReadBack;
use super::{Run, Scenario};
use crate::failure::{self, Code};
use crate::print;

pub(super) struct Report<'a> {
    pub(super) run: &'a Run,
    pub(super) tally: Tally,
    pub(super) verification: Option<ReadBack>,
    pub(super) baseline: Option<Baseline>,
}

impl Report<'_> {
    fn mode(&self) -> &'static str {
        match self.run.args.scenario {
            Scenario::Stream => "stream",
            Scenario::Produce | Scenario::Fetch | Scenario::Mixed | Scenario::Tail => {
                if self.is_open_loop() {
                    "open-loop"
                } else {
                    "closed-loop"
                }
            }
        }
    }

    fn is_open_loop(&self) -> bool {
        self.run.args.rate > 0 && self.run.args.scenario != Scenario::Stream
    }

    /// Fails if verification failed, if a connection was lost in an unverified run, or if errors exceeded
    /// `--max-errors`.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let failed =
            self.verification.map_or(self.tally.lost_connections > 0, |verification| !verification.passed());
        let errors = self.run.args.max_errors.is_some_and(|max| self.tally.error_count() > max);
        let cause = match (failed, errors) {
            (true, _) if self.verification.is_some() => "the records read back did not pass verification",
            (true, _) => "connections were lost during the run",
            (false, true) => "more requests failed than --max-errors allows",
            (false, false) => return Ok(()),
        };
        Err(failure::error(Code::LOADTEST_FAILED, cause))
    }

    /// Explains why the results do not represent the requested load, if that is the case.
    fn warning(&self) -> Option<String> {
        match (self.tally.operations, self.tally.lost_connections) {
            (0, _) => Some("no request succeeded".to_owned()),
            (_, lost @ 1..) => Some(format!("{lost} connections were lost during the run")),
            _ if self.run.saturated.load(Ordering::Relaxed) => {
                Some("sending stopped at --max-inflight; rates are over the whole duration".to_owned())
            }
            _ => None,
        }
    }

    pub(super) fn print(&self) -> std::io::Result<()> {
        if self.run.args.json {
            return print::line(&self.json());
        }
        self.print_text()?;
        self.warning().map_or(Ok(()), |warning| print::line(&format_args!("warning: {warning}")))
    }

    fn per_s(&self, count: u64) -> f64 {
        count as f64 / (self.run.args.duration as f64 + self.tally.overtime.as_secs_f64())
    }

    fn json(&self) -> Value {
        let args = &self.run.args;
        let latency = match self.run.latencies.summary() {
            Summary { count: 0, .. } => Value::Null,
            summary => {
                let mut latency = milliseconds(&summary);
                latency["coordinated_omission_corrected"] = self.is_open_loop().into();
                latency
            }
        };
        let open = self.is_open_loop();
        json!({
            "scenario": clap::ValueEnum::to_possible_value(&args.scenario).map(|value| value.get_name().to_owned()),
            "mode": self.mode(),
            "connections": args.connections,
            "duration_s": args.duration,
            "topic": self.run.topics[0],
            "topics": args.topics,
            "ranges": args.ranges,
            "compression": args.compression.name(),
            "in_flight": (!open && self.mode() != "stream").then_some(args.in_flight),
            "target_rate_per_s": open.then_some(args.rate),
            "warning": self.warning(),
            "saturated": open.then(|| self.run.saturated.load(Ordering::Relaxed)),
            "operations": self.tally.operations,
            "ops_per_s": self.per_s(self.tally.operations),
            "records": self.tally.records,
            "records_per_s": self.per_s(self.tally.records),
            "bytes": self.tally.bytes,
            "mb_per_s": self.per_s(self.tally.bytes) / 1e6,
            "errors": self.tally.error_count(),
            "errors_by_reason": self.tally.errors,
            "latency_ms": latency,
            "verified": self.verification.map(|verification| verification_json(&verification)),
            "baseline": self.baseline.map(|baseline| baseline_json(&baseline)),
            "utilization": self.baseline.map(|baseline| self.utilization(&baseline).json()),
        })
    }

    fn print_text(&self) -> std::io::Result<()> {
        let args = &self.run.args;
        let heading = format!("{:?}, {}", args.scenario, self.mode()).to_lowercase();
        print::styled_line(print::Style::Heading, &heading, &heading)?;
        match self.run.topics.as_slice() {
            [topic] => print::line(&format_args!("  topic        {topic}"))?,
            topics => print::line(&format_args!("  topics       {} ({}, ...)", topics.len(), topics[0]))?,
        }
        let depth = if self.is_open_loop() || args.in_flight == 1 {
            String::new()
        } else {
            format!(" with {} requests in flight each", args.in_flight)
        };
        print::line(&format_args!(
            "  load         {} connections{depth}, {} s",
            args.connections, args.duration
        ))?;
        if self.is_open_loop() {
            let saturated = self.run.saturated.load(Ordering::Relaxed);
            let saturated = if saturated { ", saturated" } else { "" };
            print::line(&format_args!("  target       {} requests/s{saturated}", args.rate))?;
        }
        let operations = self.tally.operations;
        let records = self.tally.records;
        print::line(&format_args!("  operations   {operations}  ({:.0}/s)", self.per_s(operations)))?;
        print::line(&format_args!("  records      {records}  ({:.0}/s)", self.per_s(records)))?;
        let megabytes = self.tally.bytes as f64 / 1e6;
        let per_s = self.per_s(self.tally.bytes) / 1e6;
        print::line(&format_args!("  values       {megabytes:.1} MB  ({per_s:.1} MB/s)"))?;
        print::line(&format_args!("  errors       {}", self.tally.error_count()))?;
        for (error, count) in &self.tally.errors {
            print::line(&format_args!("    {count} x {}", print::printable(error)))?;
        }
        let latency = self.run.latencies.summary();
        if latency.count > 0 {
            print::line(&format_args!("  latency      {latency}"))?;
        }
        if let Some(verification) = &self.verification {
            print_verification(verification)?;
        }
        if let Some(baseline) = &self.baseline {
            self.print_baseline(baseline, &latency)?;
        }
        Ok(())
    }

    fn print_baseline(&self, baseline: &Baseline, latency: &Summary) -> std::io::Result<()> {
        let Baseline { block_bytes, sync, loopback, loopback_per_s, .. } = baseline;
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        print::line(&format_args!("hardware baseline ({block_bytes}-byte blocks)"))?;
        print::line(&format_args!("  disk fsync   {sync}"))?;
        print::line(&format_args!(
            "  disk         {:.1} MB/s with fsync per MiB ({:.1} MB/s on a growing file), {:.1} MB/s \
             without fsync",
            megabytes(baseline.disk_bytes_per_s),
            megabytes(baseline.grow_bytes_per_s),
            megabytes(baseline.write_bytes_per_s)
        ))?;
        print::line(&format_args!(
            "  memory       {:.1} MB/s copied",
            megabytes(baseline.memcpy_bytes_per_s)
        ))?;
        print::line(&format_args!("  loopback     {loopback}  ({loopback_per_s}/s)"))?;
        let utilization = self.utilization(baseline);
        for (resource, fraction) in utilization.fractions() {
            print::line(&format_args!("  utilization  {:.1} % of {resource}", fraction * 100.0))?;
        }
        if let Some(ratio) = utilization.p50_fsync_ratio.filter(|_| latency.count > 0) {
            print::line(&format_args!("  p50 latency  {ratio:.2} x fsync p50"))?;
        }
        Ok(())
    }

    /// Compares the run with the hardware baseline.
    fn utilization(&self, baseline: &Baseline) -> Utilization {
        let fraction = |part: f64, total: u64| if total == 0 { 0.0 } else { part / total as f64 };
        let bytes_per_s = self.per_s(self.tally.bytes);
        let appends = matches!(self.run.args.scenario, Scenario::Produce | Scenario::Tail);
        let requests = self.run.args.scenario == Scenario::Produce;
        let p50 = self.run.latencies.summary().p50;
        let median =
            (appends && p50 > 0 && baseline.sync.p50 > 0).then(|| fraction(p50 as f64, baseline.sync.p50));
        Utilization {
            disk: appends.then(|| fraction(bytes_per_s, baseline.disk_bytes_per_s)),
            loopback: requests.then(|| fraction(self.per_s(self.tally.operations), baseline.loopback_per_s)),
            memory: fraction(bytes_per_s, baseline.memcpy_bytes_per_s),
            p50_fsync_ratio: median,
        }
    }
}

/// The run's performance relative to the hardware baseline, where 1.0 matches it.
struct Utilization {
    /// Fraction of fsynced disk throughput. `None` if the run counts reads.
    disk: Option<f64>,
    /// Fraction of the loopback round-trip rate. Set only for the produce scenario.
    loopback: Option<f64>,
    /// Fraction of memory copy bandwidth.
    memory: f64,
    /// The run's median latency divided by the median fsync latency.
    p50_fsync_ratio: Option<f64>,
}

impl Utilization {
    fn fractions(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let disk = self.disk.map(|fraction| ("fsynced disk throughput", fraction));
        let loopback = self.loopback.map(|fraction| ("the loopback round-trip rate", fraction));
        disk.into_iter().chain(loopback).chain([("memory bandwidth", self.memory)])
    }

    fn json(&self) -> Value {
        json!({
            "disk": self.disk,
            "loopback": self.loopback,
            "memory": self.memory,
            "p50_fsync_ratio": self.p50_fsync_ratio,
        })
    }
}

fn milliseconds(summary: &Summary) -> Value {
    json!({
        "min": ms(summary.min),
        "mean": ms(summary.mean),
        "p50": ms(summary.p50),
        "p90": ms(summary.p90),
        "p95": ms(summary.p95),
        "p99": ms(summary.p99),
        "p999": ms(summary.p999),
        "max": ms(summary.max),
        "samples": summary.count,
    })
}

fn verification_json(verification: &ReadBack) -> Value {
    json!({
        "ok": verification.passed(),
        "acknowledged": verification.records.acknowledged,
        "found": verification.records.found,
        "missing": verification.records.missing,
        "corrupt": verification.records.corrupt,
        "duplicates": verification.records.duplicates,
        "out_of_order": verification.records.out_of_order,
        "unacknowledged": verification.records.unacknowledged,
        "aborted": verification.aborted,
        "elapsed_ms": u64::try_from(verification.elapsed.as_millis()).unwrap_or(u64::MAX),
        "mb_per_s": verification.bytes as f64 / 1e6 / verification.elapsed.as_secs_f64(),
    })
}

fn print_verification(verification: &ReadBack) -> std::io::Result<()> {
    let (style, verdict) = if verification.passed() {
        (print::Style::Success, "passed")
    } else {
        (print::Style::Failure, "FAILED")
    };
    print::styled_line(style, verdict, &format_args!("  verification {verdict}: {}", verification.records))?;
    let per_s = verification.bytes as f64 / 1e6 / verification.elapsed.as_secs_f64();
    print::line(&format_args!("               at {per_s:.1} MB/s"))
}

fn baseline_json(baseline: &Baseline) -> Value {
    json!({
        "block_bytes": baseline.block_bytes,
        "disk_sync_ms": milliseconds(&baseline.sync),
        "disk_mb_per_s": baseline.disk_bytes_per_s as f64 / 1e6,
        "grow_mb_per_s": baseline.grow_bytes_per_s as f64 / 1e6,
        "write_mb_per_s": baseline.write_bytes_per_s as f64 / 1e6,
        "memory_mb_per_s": baseline.memcpy_bytes_per_s as f64 / 1e6,
        "loopback_ms": milliseconds(&baseline.loopback),
        "loopback_per_s": baseline.loopback_per_s,
    })
}
