//! Reads keys and times for the leader, on the node that serves a fetch. So the records still bypass the leader.

use std::time::Duration;

use super::calls::{Keys, KeysReply, ReadKeys};
use crate::api::kafka::fetch::{self, Fetch, Idle, PartitionData, PartitionFetch};
use crate::api::kafka::share::Partition;
use crate::api::kafka::share_config::ShareConfig;
use crate::api::session::Session;
use crate::payload::{RecordKey, RecordTime};
use crate::share_groups::Job;

/// How long a read waits for a download or an unavailable range.
pub(super) const READ_WAIT: Duration = Duration::from_secs(1);
/// A read returns at least one batch in any case.
const READ_BYTES_MAX: usize = 1024 * 1024;
const READ_BYTES_PER_KEY: usize = 4096;
/// A read stops after the batch that reaches this size when decompressed.
const DECODED_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) async fn read_keys(job: &Job, request: ReadKeys) -> KeysReply {
    let key = request.key.clone();
    let holder = request.holder.clone();
    let found = job.with_env(move |env| {
        let login = env.share.sessions.login_of(&key.group, &holder)?;
        Some((login, env.deps.ctx.meta.share_config(&key.group)))
    });
    let Some((login, config)) = found.await else { return KeysReply::NoSession };
    read(job, &request, login, &config).await.map_or(KeysReply::Unreadable, KeysReply::Keys)
}

async fn read(job: &Job, request: &ReadKeys, login: Session, config: &ShareConfig) -> Option<Keys> {
    let count_max = request.count_max as usize;
    let bytes_max = count_max.saturating_mul(READ_BYTES_PER_KEY).min(READ_BYTES_MAX);
    let partition = PartitionFetch {
        topic: request.key.topic,
        partition: request.partition,
        offset: request.start,
        until: request.end,
        bytes_max,
        span: Some(request.span),
        // The leader has confirmed the span, and this node has named the end.
        continues: true,
        turn: 0,
    };
    let fetch = Fetch {
        partitions: vec![partition],
        idle: Idle::default(),
        wait: READ_WAIT,
        bytes_min: 1,
        bytes_max,
        accepts_zstd: true,
        is_committed: config.is_committed,
        // The user pays for these records when they are delivered.
        is_metered: false,
        // Its records have unknown keys, and a restored replica would bring them back.
        stops_at_corruption: config.is_ordered,
    };
    let Ok(fetch::Reply::Fetched(mut fetched)) = job.request(login, fetch::Request::Fetch(fetch)).await
    else {
        return None;
    };
    let result = fetched.partitions.pop()?;
    if matches!(result, Err(fetch::Error::Lost)) {
        let ReadKeys { key, holder, partition: number, .. } = request.clone();
        let partition = Partition { topic: key.topic, number };
        job.with_env(move |env| env.share.sessions.on_keys_lost(&key.group, &holder, partition)).await;
    }
    let PartitionData { frames, next, bounds, span, .. } = result.ok()?;
    let start = request.start.max(bounds.start);
    let end = next.min(request.end).min(frames.end_within(DECODED_BYTES_MAX));
    if span != request.span || end <= request.start || count_max == 0 {
        return None;
    }
    let offsets = start.min(end)..end;
    fetched.memory.resize(fetched.memory.amount() + frames.decoded_bytes_max());
    let delay = request.delay.clone();
    let list = move || match delay {
        Some(delay) => {
            Some(frames.record_times(offsets, count_max, delay.header.as_deref()).ok()?.into_iter().unzip())
        }
        None => Some((frames.record_keys(offsets, count_max).ok()?, Vec::new())),
    };
    let (records, times): (Vec<RecordKey>, Vec<RecordTime>) = job.compute(list).await?;
    drop(fetched.memory);
    let last_of_full = records.last().filter(|_| records.len() == count_max);
    Some(Keys { start, end: last_of_full.map_or(end, |last| last.offset + 1), records, times })
}
