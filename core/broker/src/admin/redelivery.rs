//! `redeliver`, on the node that receives it: looks for the letters' records, and tells the leader of their vnode.
//!
//! Only a read shows whether compaction has left a record, which key it has, and whether it is committed. The reads are
//! the caller's, and the records bypass the leader.

use std::time::Duration;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{Chain, Live};
use types::collections::{SortedMap, SortedSet};
use wire::redelivery::{Letter, Purpose, Redeliver};
use wire::{Payload, Reason};

use super::job::Job;
use super::{Outcome, ready};
use crate::api::kafka::fetch::{self, Fetch, Idle, PartitionFetch};
use crate::api::session::Session;
use crate::groups::GroupKey;
use crate::kafka::fetch::start_of;
use crate::payload::FoundRecord;
use crate::share_groups::calls::Refusal;
use crate::share_groups::redelivery::{Reopen, ReopenReply, Sought};

/// No read begins later than this.
const SEARCH_TIME: Duration = Duration::from_millis(500);
/// How long a read waits for records that are in the object store.
const DOWNLOAD_WAIT: Duration = Duration::from_secs(5);
/// Allows for a read barrier and a commit.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A read returns at least one batch in any case.
const READ_BYTES_MAX: usize = 1024 * 1024;
const READ_BYTES_PER_OFFSET: usize = 4096;
/// A read stops after the batch that reaches this size when decompressed.
const DECODED_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(crate) async fn serve(job: Job, session: Session, key: GroupKey, request: Redeliver) -> Outcome {
    let asked = key.clone();
    let checked = job.with(move |ctx| {
        if ctx.meta.cluster().version() < Version::RELEASE_0_7 {
            return Err(Reason::UpgradePending);
        }
        let vnode = ctx.meta.owner_of(asked.topic).ok_or(Reason::Unavailable)?;
        Ok((vnode, ctx.meta.share_config(&asked.group).is_committed))
    });
    let (vnode, reads_committed) = checked.await?;
    let Redeliver { purpose, dry_run, letters, key: wanted_key, .. } = request;
    let letters = if purpose == Purpose::Copy && !dry_run {
        letters.into_iter().map(|letter| Sought { letter, found: None }).collect()
    } else {
        let is_committed = reads_committed || purpose == Purpose::Copy;
        Search { job: &job, session, key: &key, wanted_key, is_committed }.run(&letters).await?
    };
    match job.call_leader(vnode, Reopen { key, purpose, dry_run, letters }, LEADER_TIMEOUT).await {
        Some((_, ReopenReply::Decided(verdicts))) => ready(Payload::Redelivered(verdicts)),
        Some((_, ReopenReply::Refused(Refusal::NoGroup))) => Err(Reason::NoSuchGroup),
        Some((_, ReopenReply::Refused(Refusal::WrongGroupKind))) => Err(Reason::WrongGroupKind),
        // The topic may only have moved to another vnode.
        Some((_, ReopenReply::Refused(_))) | None => Err(Reason::Unavailable),
    }
}

struct Search<'a> {
    job: &'a Job,
    session: Session,
    key: &'a GroupKey,
    wanted_key: Option<Bytes>,
    is_committed: bool,
}

/// The records that a partition has among some offsets, as far as `end`.
struct Read {
    records: Vec<(u64, FoundRecord)>,
    end: u64,
}

/// Where the offsets from a given one up to `end` can be read.
struct Source {
    /// `None` if they have expired.
    partition: Option<u32>,
    end: u64,
}

impl Source {
    /// A split may have moved the record to another partition, which keeps it after the letter's own has passed it.
    fn of(topic: Live<'_>, partition: u32, offset: u64) -> Option<Self> {
        let chain = topic.chain(partition)?;
        let start = start_of(topic, chain);
        if start <= offset {
            return Some(Self { partition: Some(partition), end: u64::MAX });
        }
        let Some(link) = chain.locate(offset) else {
            let end = chain.links().map(|link| link.base).find(|base| *base > offset).unwrap_or(start);
            return Some(Self { partition: None, end });
        };
        let shares_link =
            |other: &Chain<'_>| other.link(link.range.seq).is_some_and(|own| own.base == link.base);
        let mut end = link.end.map_or(start, |end| end.min(start));
        for other in topic.row().partitions_in(topic.range(link.range.seq)?.span) {
            let Some(chain) = topic.chain(other.number).filter(shares_link) else { continue };
            let start = start_of(topic, chain);
            if start <= offset {
                return Some(Self { partition: Some(other.number), end });
            }
            end = end.min(start);
        }
        Some(Self { partition: None, end })
    }
}

impl Search<'_> {
    /// Returns as many of the first letters as it has time for, and at least one.
    async fn run(&self, letters: &[Letter]) -> Result<Vec<Sought>, Reason> {
        let until = self.job.with(|ctx| ctx.rt.now.plus(SEARCH_TIME)).await;
        let mut unread: SortedSet<(u32, u64)> = letters.iter().map(|it| (it.partition, it.offset)).collect();
        let mut records = SortedMap::new();
        let mut sought = Vec::new();
        for &letter in letters {
            let Letter { partition, offset, .. } = letter;
            if unread.contains(&(partition, offset)) {
                if !sought.is_empty() && self.job.with(move |ctx| ctx.rt.now > until).await {
                    break;
                }
                let later = unread.range((partition, offset)..=(partition, u64::MAX));
                let offsets: Vec<u64> = later.map(|(_, offset)| *offset).collect();
                let read = match self.read(partition, &offsets).await {
                    Ok(read) => read,
                    Err(reason) if sought.is_empty() => return Err(reason),
                    Err(_) => break,
                };
                for &passed in offsets.iter().take_while(|it| **it < read.end) {
                    unread.remove(&(partition, passed));
                }
                for (offset, record) in read.records {
                    records.insert((partition, offset), record);
                }
            }
            sought.push(Sought { letter, found: records.get(&(partition, offset)).copied() });
        }
        Ok(sought)
    }

    /// `offsets` are sorted, and the result covers at least the first.
    async fn read(&self, partition: u32, offsets: &[u64]) -> Result<Read, Reason> {
        let topic = self.key.topic;
        let first = offsets[0];
        let nothing_below = |end: u64| Ok(Read { records: Vec::new(), end });
        let source = self.job.with(move |ctx| Source::of(ctx.meta.resolve(topic).ok()?, partition, first));
        let source = source.await.unwrap_or(Source { partition: Some(partition), end: u64::MAX });
        let Some(partition) = source.partition else { return nothing_below(source.end) };
        // Kafka's offsets are signed.
        if i64::try_from(first).is_err() {
            return nothing_below(u64::MAX);
        }
        let bytes_max = (offsets.len() * READ_BYTES_PER_OFFSET).min(READ_BYTES_MAX);
        let until = offsets[offsets.len() - 1].saturating_add(1).min(source.end);
        let part = PartitionFetch {
            topic,
            partition,
            offset: first,
            until,
            bytes_max,
            span: None,
            continues: false,
            turn: 0,
        };
        // The first fetch only starts a download.
        for wait in [Duration::ZERO, DOWNLOAD_WAIT] {
            let request = fetch::Request::Fetch(Fetch {
                partitions: vec![part],
                idle: Idle::default(),
                wait,
                bytes_min: 1,
                bytes_max,
                accepts_zstd: true,
                is_committed: self.is_committed,
                is_metered: false,
                stops_at_corruption: true,
            });
            let fetch::Reply::Fetched(mut fetched) = self.job.request(self.session.clone(), request).await?
            else {
                break;
            };
            let data = match fetched.partitions.pop() {
                Some(Ok(data)) => data,
                Some(Err(fetch::Error::OutOfRange | fetch::Error::Lost)) => return nothing_below(first + 1),
                Some(Err(fetch::Error::NoSuchPartition)) => return nothing_below(u64::MAX),
                Some(Err(_)) | None => break,
            };
            let end = data.next.min(data.frames.end_within(DECODED_BYTES_MAX)).min(source.end);
            if end > first {
                fetched.memory.resize(fetched.memory.amount() + data.frames.decoded_bytes_max());
                let within: Vec<u64> = offsets.iter().copied().take_while(|it| *it < end).collect();
                let frames = data.frames;
                let wanted_key = self.wanted_key.clone();
                let found =
                    self.job.compute(move || frames.find_records(&within, wanted_key.as_deref())).await;
                drop(fetched.memory);
                return Ok(Read { records: found.map_err(|_| Reason::Unavailable)?, end });
            }
            let is_undecided = self.is_committed && (data.stable..data.bounds.end).contains(&first);
            // This node may only be behind, unless it has waited.
            if is_undecided || (first >= data.bounds.end && !wait.is_zero()) {
                return nothing_below(first + 1);
            }
        }
        Err(Reason::Unavailable)
    }
}
