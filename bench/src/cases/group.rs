//! Group commit: one appender compared with many concurrent appenders on one segment.
//!
//! The baseline puts all appenders' frames in one write and one fsync, which is optimal for any design that
//! syncs before acknowledging.

use load::baseline::RawFile;
use storage::store::Config;

use super::{Case, Context, Outcome, rate, timed};
use crate::check;
use crate::engine::Engine;
use crate::replica::BenchReplica;
use crate::report::{Goal, Row};

/// Payload bytes of one record.
pub(super) const PAYLOAD_BYTES: usize = 100;
/// Number of concurrent appenders.
const APPENDERS: u64 = 64;

/// The results for one number of appenders.
#[derive(Debug)]
struct Series {
    appenders: u64,
    raw: Vec<f64>,
    ours: Vec<f64>,
    syncs: u64,
}

impl Series {
    fn new(appenders: u64) -> Self {
        Self { appenders, raw: Vec::new(), ours: Vec::new(), syncs: 0 }
    }

    fn row(&self, acks: u64) -> Row {
        let plural = if self.appenders == 1 { "appender" } else { "appenders" };
        let row = Row::new(Case::Group, format!("{} {plural}", self.appenders), "acks/s", &self.ours);
        row.with_baseline(&self.ours, &self.raw).syncs(self.syncs, acks)
    }
}

pub(super) fn run(context: &Context<'_>) -> anyhow::Result<Outcome> {
    let flushes = context.amount(60, 3);
    let dir = context.dir.join("store");
    let mut engine = Engine::open(&dir, Config::default())?;
    let mut replica = BenchReplica::new(0, PAYLOAD_BYTES);
    replica.create(&mut engine, false)?;
    let frame = replica.frame(context.payloads, 0);
    let raw_bytes = flushes * APPENDERS * replica.frame_bytes() as u64;
    let mut raw_file = RawFile::new(&context.dir, raw_bytes)?;
    let mut all_series = [Series::new(1), Series::new(APPENDERS)];
    for _ in 0..context.rounds {
        for series in &mut all_series {
            let frames: Vec<_> = (0..series.appenders).flat_map(|_| frame.clone()).collect();
            let (elapsed, ()) = timed(|| {
                for _ in 0..flushes {
                    raw_file.store(&frames)?;
                }
                Ok(())
            })?;
            let acks = flushes * series.appenders;
            series.raw.push(rate(acks, elapsed));
            let before = engine.counters().syncs;
            let end = replica.acknowledged + acks;
            let (elapsed, ()) =
                timed(|| replica.fill_with(&mut engine, context.payloads, end, series.appenders))?;
            series.ours.push(rate(acks, elapsed));
            series.syncs += engine.counters().syncs - before;
        }
    }
    drop(raw_file);
    drop(engine);
    let verified = vec![check::read_back(&dir, context.payloads, &[replica])?];
    let rounds = context.rounds as u64;
    let mut rows: Vec<_> =
        all_series.iter().map(|series| series.row(rounds * flushes * series.appenders)).collect();
    let [one, many] = &all_series;
    let gain =
        |many: &[f64], one: &[f64]| many.iter().zip(one).map(|(many, one)| many / one).collect::<Vec<_>>();
    let (ours, raw) = (gain(&many.ours, &one.ours), gain(&many.raw, &one.raw));
    let row = Row::new(Case::Group, format!("{APPENDERS} appenders vs. 1"), "times", &ours);
    rows.push(row.with_baseline(&ours, &raw).goal(Goal::AtLeast(20.0)));
    Ok(Outcome { rows, verified })
}
