//! One small append to each of many segments, compared with the same load on one segment.
//!
//! The baseline writes to as many files as there are appends in flight, then fsyncs each of them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use load::baseline::{RawFile, sync_file_system};
use storage::store::{Config, RequestId};

use super::{Case, Context, Outcome, rate, timed};
use crate::check;
use crate::engine::Engine;
use crate::replica::BenchReplica;
use crate::report::Row;

/// Payload bytes of one append.
pub(super) const PAYLOAD_BYTES: usize = 1000;
/// The numbers of in-flight appends to measure.
const IN_FLIGHT: [usize; 2] = [1, 64];

/// No new round starts after this time, because fsyncs may be slow.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// The results for one number of in-flight appends.
#[derive(Debug, Default)]
struct Series {
    raw: Vec<f64>,
    many: Vec<f64>,
    one: Vec<f64>,
    many_syncs: u64,
    one_syncs: u64,
}

pub(super) fn run(context: &Context<'_>) -> anyhow::Result<Outcome> {
    let count = context.amount(1000, 6);
    let dir = context.dir.join("store");
    let open_limit = usize::try_from(count)? * 2;
    let mut rows = Vec::new();
    let mut engine = Engine::open(&dir, Config { open_replicas_max: open_limit, ..Config::default() })?;
    let mut replicas: Vec<_> = (0..count).map(|number| BenchReplica::new(number, PAYLOAD_BYTES)).collect();
    let mut single = [BenchReplica::new(count, PAYLOAD_BYTES)];
    single[0].create(&mut engine, false)?;
    let before = engine.counters().syncs;
    let (elapsed, ()) = timed(|| replicas.iter().try_for_each(|replica| replica.create(&mut engine, false)))?;
    let syncs = engine.counters().syncs - before;
    let row =
        Row::new(Case::Many, format!("creating {count}, one by one"), "replicas/s", &[rate(count, elapsed)]);
    rows.push(row.syncs(syncs, count));

    let (elapsed, syncs) = append_to_each(context, &mut engine, &mut replicas, IN_FLIGHT[1])?;
    let name = format!("first append to each of {count}, {} in flight", IN_FLIGHT[1]);
    rows.push(Row::new(Case::Many, name, "appends/s", &[rate(count, elapsed)]).syncs(syncs, count));

    let mut raw_files = raw_files(context, count)?;
    let mut all_series = IN_FLIGHT.map(|_| Series::default());
    let started = Instant::now();
    let mut rounds = 0;
    // A round of single appends to a thousand segments takes as long as a thousand syncs.
    while rounds < context.rounds.min(3) && (rounds == 0 || started.elapsed() < TIME_LIMIT) {
        rounds += 1;
        for (series, in_flight) in all_series.iter_mut().zip(IN_FLIGHT) {
            let (elapsed, ()) = timed(|| write_raw(context, &mut raw_files, in_flight))?;
            series.raw.push(rate(count, elapsed));
            let (elapsed, syncs) = append_to_each(context, &mut engine, &mut replicas, in_flight)?;
            series.many.push(rate(count, elapsed));
            series.many_syncs += syncs;
            let before = engine.counters().syncs;
            let (elapsed, ()) = timed(|| {
                let end = single[0].acknowledged + count;
                single[0].fill_with(&mut engine, context.payloads, end, in_flight as u64)
            })?;
            series.one.push(rate(count, elapsed));
            series.one_syncs += engine.counters().syncs - before;
        }
    }
    rows.extend(append_during_idle_checkpoint(context, &mut engine, &mut replicas, &mut raw_files[0])?);
    drop(raw_files);
    drop(engine);
    let operations = count * rounds as u64;
    for (series, in_flight) in all_series.iter().zip(IN_FLIGHT) {
        let row = Row::new(Case::Many, format!("1 segment, {in_flight} in flight"), "appends/s", &series.one);
        rows.push(row.syncs(series.one_syncs, operations));
        let row = Row::new(
            Case::Many,
            format!("{count} segments, {in_flight} in flight"),
            "appends/s",
            &series.many,
        );
        rows.push(row.with_baseline(&series.many, &series.raw).syncs(series.many_syncs, operations));
        let ratios: Vec<_> = series.many.iter().zip(&series.one).map(|(many, one)| many / one).collect();
        rows.push(Row::new(
            Case::Many,
            format!("{count} segments vs. 1, {in_flight} in flight"),
            "times",
            &ratios,
        ));
    }
    rows.extend(with_open_file_limit(context, &dir, &mut replicas)?);
    let replicas: Vec<_> = replicas.into_iter().chain(single).collect();
    let verified = vec![check::read_back(&dir, context.payloads, &replicas)?];
    Ok(Outcome { rows, verified })
}

/// Measures one append's latency while all idle replicas checkpoint their ends.
fn append_during_idle_checkpoint(
    context: &Context<'_>,
    engine: &mut Engine,
    replicas: &mut [BenchReplica],
    raw_file: &mut RawFile,
) -> anyhow::Result<Vec<Row>> {
    let count = replicas.len();
    let frame = replicas[0].frame(context.payloads, 0);
    let (mut raw, mut ours) = (Vec::new(), Vec::new());
    for _ in 0..context.rounds.min(3) {
        let (elapsed, ()) = timed(|| {
            raw_file.write(&frame)?;
            Ok(raw_file.sync()?)
        })?;
        raw.push(elapsed.as_secs_f64() * 1e3);
        append_to_each(context, engine, replicas, IN_FLIGHT[1])?;
        engine.wait_idle()?;
        engine.tick_idle()?;
        let (elapsed, reply) = timed(|| engine.call(replicas[0].append(context.payloads)))?;
        replicas[0].on_append_reply(&reply)?;
        engine.wait_idle()?;
        ours.push(elapsed.as_secs_f64() * 1e3);
    }
    let name = format!("one append while {count} idle segments checkpoint");
    Ok(vec![Row::new(Case::Many, name, "ms", &ours).with_baseline(&ours, &raw)])
}

/// Appends to every replica when only half of the log files may be open at once.
fn with_open_file_limit(
    context: &Context<'_>,
    dir: &std::path::Path,
    replicas: &mut [BenchReplica],
) -> anyhow::Result<Vec<Row>> {
    let (count, in_flight) = (replicas.len() as u64, IN_FLIGHT[1]);
    let config = Config { open_replicas_max: replicas.len() / 2, ..Config::default() };
    let mut engine = Engine::open(dir, config)?;
    let names = [
        format!("first append to each of {count} after a restart, half the files open"),
        format!("{count} segments, {in_flight} in flight, half the files open"),
    ];
    let mut rows = Vec::new();
    for name in names {
        let (elapsed, syncs) = append_to_each(context, &mut engine, replicas, in_flight)?;
        rows.push(Row::new(Case::Many, name, "appends/s", &[rate(count, elapsed)]).syncs(syncs, count));
    }
    Ok(rows)
}

/// Appends once to each replica. Returns the elapsed time and the number of fsyncs.
pub(super) fn append_to_each(
    context: &Context<'_>,
    engine: &mut Engine,
    replicas: &mut [BenchReplica],
    in_flight: usize,
) -> anyhow::Result<(Duration, u64)> {
    let before = engine.counters().syncs;
    let (elapsed, ()) = timed(|| round_robin(context, engine, replicas, in_flight))?;
    Ok((elapsed, engine.counters().syncs - before))
}

fn round_robin(
    context: &Context<'_>,
    engine: &mut Engine,
    replicas: &mut [BenchReplica],
    in_flight: usize,
) -> anyhow::Result<()> {
    let mut waiting: BTreeMap<RequestId, usize> = BTreeMap::new();
    let mut next = 0;
    while next < replicas.len() || !waiting.is_empty() {
        while next < replicas.len() && waiting.len() < in_flight {
            waiting.insert(engine.request(replicas[next].append(context.payloads))?, next);
            next += 1;
        }
        let (id, reply) = engine.reply()?;
        let index = waiting.remove(&id).context("a reply to an unknown request")?;
        replicas[index].on_append_reply(&reply)?;
    }
    Ok(())
}

fn raw_files(context: &Context<'_>, count: u64) -> anyhow::Result<Vec<RawFile>> {
    let new = |_| RawFile::unsynced(&context.dir, 64 * 1024);
    let files = (0..count).map(new).collect::<Result<Vec<_>, _>>()?;
    sync_file_system(&context.dir)?;
    Ok(files)
}

fn write_raw(context: &Context<'_>, files: &mut [RawFile], in_flight: usize) -> anyhow::Result<()> {
    let frame = BenchReplica::new(0, PAYLOAD_BYTES).frame(context.payloads, 0);
    for group in files.chunks_mut(in_flight) {
        group.iter_mut().try_for_each(|file| file.write(&frame))?;
        group.iter().try_for_each(RawFile::sync)?;
    }
    Ok(())
}
