//! ListOffsets, DeleteRecords and the start of a replay, for one topic. Each confirms its metadata, and then finds
//! the partitions' ends.

use std::task::{Poll, ready};
use std::time::Duration;

use metadata::vnode::{Chain, Command, Link, Live, Replay, Segment};
use types::collections::SortedMap;
use types::settings::CLEANUP_POLICY;
use types::{Instant, Offset, RangeSeq, TopicId};
use wire::Reason;

use super::start_of;
use super::time_search::{Cache, TimeSearch};
use crate::api::event::RequestId;
use crate::api::kafka::fetch::{Error, Listed, Reply, Target};
use crate::api::session::Session;
use crate::context::Context;
use crate::kafka::Deps;
use crate::read::{Caller, Gap, Search};
use crate::runtime::start_watches::{Partition, Start};
use crate::runtime::tags::read::{KafkaRead, LookupProposal, ReadOutcome, ReadTag, TimeOffset};

/// Partitions that are searched concurrently.
const SEARCHES_MAX: usize = 16;
/// Less than the clients' request timeout, so that they keep the results so far. A retry continues the rest.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) type Outcome = Result<Option<Listed>, Error>;

#[derive(Debug)]
pub(super) struct Lookup {
    id: RequestId,
    client: types::quota::Client,
    topic: TopicId,
    ticket: u64,
    started_at: Instant,
    targets: Vec<(u32, Target)>,
    /// Whether a partition ends at its last stable offset.
    is_committed: bool,
    /// Set for an importer, which would take the offsets that a seal has skipped for copied ones.
    pub(super) fails_after_loss: bool,
    change: Option<Change>,
    /// One for each target that has been started.
    results: Vec<Outcome>,
    searches: SortedMap<usize, Step>,
}

/// What is proposed once the ends are known, with the offset that was given for each target.
#[derive(Debug)]
pub(super) enum Change {
    Delete(Vec<Option<u64>>),
    /// Has no effect once the import is finished.
    DeleteImported(Vec<Option<u64>>),
    Replay(Vec<u64>),
}

#[derive(Debug)]
enum Step {
    /// Finds the end of this range, the last of the partition.
    End(Link),
    Time {
        search: Box<TimeSearch>,
        /// The last stable offset, for `read_committed`.
        limit: Option<u64>,
    },
}

impl Lookup {
    pub(super) fn start(
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        topic: TopicId,
        targets: Vec<(u32, Target)>,
    ) -> Self {
        let live = deps.ctx.meta.resolve(topic).ok();
        let ticket = deps.reader.next_ticket();
        let need_end = targets.iter().filter(|(_, target)| *target != Target::Start);
        let tails: Vec<_> = need_end.filter_map(|(it, _)| Some(live?.chain(*it)?.tail().range.seq)).collect();
        deps.reader.confirm_end(deps.ctx, topic, tails, ticket, ReadTag::Kafka(id, KafkaRead::End(0)));
        let client = session.client();
        let (is_committed, fails_after_loss, change, results, searches) = Default::default();
        Self {
            id,
            client,
            topic,
            ticket,
            started_at: deps.ctx.rt.now,
            targets,
            is_committed,
            fails_after_loss,
            change,
            results,
            searches,
        }
    }

    pub(super) fn with_isolation(self, is_committed: bool) -> Self {
        Self { is_committed, ..self }
    }

    pub(super) fn start_change<T>(
        deps: &mut Deps<'_>,
        (id, session): (RequestId, &Session),
        topic: TopicId,
        partitions: Vec<(u32, T)>,
        change: fn(Vec<T>) -> Change,
    ) -> Self {
        let (targets, offsets) = partitions.into_iter().map(|(it, at)| ((it, Target::End), at)).unzip();
        Self { change: Some(change(offsets)), ..Self::start(deps, id, session, topic, targets) }
    }

    fn tag(&self, index: usize) -> ReadTag {
        ReadTag::Kafka(self.id, KafkaRead::Partition(index))
    }

    pub(super) fn cancel(&self, deps: &mut Deps<'_>) {
        self.searches.keys().for_each(|index| deps.reader.cancel(deps.ctx, self.tag(*index)));
    }

    /// Returns `Ready` once it has replied.
    pub(super) fn on_read(
        &mut self,
        deps: &mut Deps<'_>,
        cache: &mut Cache,
        tag: KafkaRead,
        outcome: ReadOutcome,
    ) -> Poll<()> {
        if let KafkaRead::Partition(index) = tag {
            let progress = self.resume(deps, cache, index, outcome);
            self.record(index, progress);
        } else if !matches!(outcome, ReadOutcome::Confirmed(Ok(()))) {
            deps.ctx.reply(self.id, Err(Reason::Unavailable));
            return Poll::Ready(());
        }
        while self.searches.len() < SEARCHES_MAX && self.results.len() < self.targets.len() {
            let index = self.results.len();
            self.results.push(Err(Error::Unavailable));
            let progress = self.begin(deps, cache, index);
            self.record(index, progress);
        }
        if !self.searches.is_empty() || self.propose(deps.ctx) {
            return Poll::Pending;
        }
        self.reply(deps.ctx, true);
        Poll::Ready(())
    }

    fn record(&mut self, index: usize, progress: Poll<Outcome>) {
        if let Poll::Ready(result) = progress {
            self.searches.remove(&index);
            self.results[index] = result;
        }
    }

    fn begin(&mut self, deps: &mut Deps<'_>, cache: &mut Cache, index: usize) -> Poll<Outcome> {
        if deps.ctx.rt.now >= self.started_at.plus(TIMEOUT) {
            return Poll::Ready(Err(Error::Unavailable));
        }
        let (partition, target) = self.targets[index];
        let topic = deps.ctx.meta.resolve(self.topic).map_err(|_| Error::Unavailable)?;
        let chain = topic.chain(partition).ok_or(Error::NoSuchPartition)?;
        let is_start = match target {
            Target::Start => true,
            Target::EndUnlessExpired(offset) => offset < start_of(topic, chain),
            Target::EndOfEpoch(epoch) => epoch != topic.name_epoch,
            _ => false,
        };
        if is_start {
            return Poll::Ready(listed(start_of(topic, chain)));
        }
        self.searches.insert(index, Step::End(chain.tail()));
        let search =
            Search::new(chain.tail().range, Search::END, self.ticket).of_request_since(self.started_at);
        let found = ready!(deps.reader.search(deps.ctx, deps.writer, search, self.tag(index)));
        self.resume(deps, cache, index, ReadOutcome::Searched(found))
    }

    fn resume(
        &mut self,
        deps: &mut Deps<'_>,
        cache: &mut Cache,
        index: usize,
        outcome: ReadOutcome,
    ) -> Poll<Outcome> {
        let tag = self.tag(index);
        let (partition, target) = self.targets[index];
        if deps.ctx.rt.now >= self.started_at.plus(TIMEOUT) {
            deps.reader.cancel(deps.ctx, tag);
            return Poll::Ready(Err(Error::Unavailable));
        }
        let found = if let ReadOutcome::Searched(found) = outcome { Some(found?) } else { None };
        let step = self.searches.get_mut(&index).expect("a search waits for its tag");
        let (tail, end) = match (&mut *step, found) {
            (Step::Time { search, limit }, _) => return below(*limit, search.advance(deps, cache, found)),
            (Step::End(tail), Some(TimeOffset::At(end))) => (*tail, end),
            (Step::End(_), _) => return Poll::Ready(Err(Error::Unavailable)),
        };
        let topic = deps.ctx.meta.resolve(self.topic).map_err(|_| Error::Unavailable)?;
        let start = topic.start_of(tail.range.seq);
        let visible_end =
            match deps.reader.stable(deps.ctx, deps.writer, tail.range).filter(|_| self.is_committed) {
                Some(stable) if !stable.is_current => return Poll::Ready(Err(Error::Unavailable)),
                Some(stable) => tail.partition_offset(stable.end.max(start).min(end)),
                None => tail.partition_offset(end),
            };
        let end = tail.partition_offset(end);
        let chain = topic.chain(partition).ok_or(Error::NoSuchPartition)?;
        let at = match target {
            Target::LocalStart => {
                let evicted_end = end_of_run(topic, chain, Segment::is_evicted);
                return Poll::Ready(listed(evicted_end.unwrap_or_else(|| start_of(topic, chain))));
            }
            Target::LastUploaded | Target::FirstPendingUpload => {
                let Some(pending) = end_of_run(topic, chain, Segment::is_uploaded) else {
                    return Poll::Ready(Ok(None));
                };
                return Poll::Ready(listed(if target == Target::LastUploaded {
                    pending - 1
                } else {
                    pending
                }));
            }
            Target::Start | Target::End | Target::EndUnlessExpired(_) | Target::EndOfEpoch(_) => {
                return Poll::Ready(listed(visible_end));
            }
            Target::Time(at) => Some(at),
            Target::MaxTimestamp => None,
        };
        let mut caller = Caller::new(tag, self.client.clone(), usize::MAX);
        caller.ticket = self.ticket;
        caller.reads_uncommitted = true;
        let mut search = Box::new(TimeSearch::new(deps, cache, ((self.topic, partition), at), end, caller)?);
        let progress = search.advance(deps, cache, None);
        let limit = self.is_committed.then_some(visible_end);
        *step = Step::Time { search, limit };
        below(limit, progress)
    }

    /// Returns whether anything has to change.
    fn propose(&mut self, ctx: &mut Context) -> bool {
        let topic = self.topic;
        let Ok(live) = ctx.meta.resolve(topic) else { return false };
        let user = self.client.user.clone();
        let ends = self
            .results
            .iter_mut()
            .zip(&self.targets)
            .map(|(result, (partition, _))| Some((*partition, (*result).ok()??.offset, result)));
        let command = match &self.change {
            None => None,
            Some(Change::Delete(offsets) | Change::DeleteImported(offsets)) => {
                let mut starts = Vec::new();
                for (found, below) in ends.zip(offsets) {
                    let Some((partition, end, result)) = found else { continue };
                    match plan_trim(live, partition, below.unwrap_or(end), end) {
                        Ok(planned) => starts.extend(planned),
                        Err(error) => *result = Err(error),
                    }
                }
                match self.change {
                    _ if starts.is_empty() => None,
                    Some(Change::DeleteImported(_)) => Some(Command::TrimImport { topic, starts }),
                    _ => Some(Command::TrimRanges { topic, starts }),
                }
            }
            Some(Change::Replay(starts)) => {
                let partitions = Vec::from_iter(ends.zip(starts).filter_map(|(found, &start)| {
                    let (partition, end, _) = found?;
                    let is_known = |chain| live.vnode().is_replayed(chain, &user, start..end);
                    (start < end && !live.chain(partition).is_some_and(is_known))
                        .then_some((partition, Replay { start, end }))
                }));
                (!partitions.is_empty()).then_some(Command::BeginReplay { topic, user, partitions })
            }
        };
        command.map(|command| ctx.propose(&command, LookupProposal(self.id))).is_some()
    }

    /// The result of a deletion is the partition's start.
    pub(super) fn reply(&mut self, ctx: &mut Context, succeeded: bool) {
        let Ok(topic) = ctx.meta.resolve(self.topic) else {
            let results = vec![Err(Error::Unavailable); self.targets.len()];
            return ctx.reply(self.id, Reply::Offsets { results, leader_epoch: 0 });
        };
        let has_gap = |range| Gap::absent(topic.vnode(), range, Offset::ZERO..Offset(u64::MAX)).is_loss();
        if self.fails_after_loss && topic.ranges().any(|(range, _)| has_gap(range)) {
            return ctx.reply(self.id, Err(Reason::DataLoss));
        }
        for (result, (partition, _)) in self.results.iter_mut().zip(&self.targets) {
            if !succeeded {
                *result = result.and(Err(Error::Unavailable));
            } else if matches!(self.change, Some(Change::Delete(_) | Change::DeleteImported(_))) {
                let chain = topic.chain(*partition).ok_or(Error::Unavailable);
                *result = result.and(chain).and_then(|chain| listed(start_of(topic, chain)));
            }
        }
        for (result, &(number, target)) in self.results.iter().zip(&self.targets) {
            if let (None, Target::Start | Target::End | Target::EndUnlessExpired(_) | Target::Time(_)) =
                (&self.change, target)
                && let (Ok(Some(listed)), Some(chain)) = (result, topic.chain(number))
            {
                let partition = Partition { topic: self.topic, number };
                let is_from_end = matches!(target, Target::End | Target::EndUnlessExpired(_));
                let start = Start { span: chain.span(), offset: listed.offset, is_from_end };
                ctx.rt.start_watches.on_listed(self.id.connection, &self.client, partition, start);
            }
        }
        let leader_epoch = topic.name_epoch;
        ctx.reply(self.id, Reply::Offsets { results: std::mem::take(&mut self.results), leader_epoch });
    }
}

/// As in Kafka, a search covers the whole partition, and has no result if it ends at an unstable record.
fn below(limit: Option<u64>, progress: Poll<Outcome>) -> Poll<Outcome> {
    progress.map_ok(|found| found.filter(|listed| limit.is_none_or(|limit| listed.offset < limit)))
}

/// The end of the partition's oldest retained segments that all pass `test`. `None` if the first one does not.
fn end_of_run(topic: Live<'_>, chain: Chain<'_>, test: fn(&Segment) -> bool) -> Option<u64> {
    let start = start_of(topic, chain);
    let mut run_end = None;
    for link in chain.links() {
        for (_, segment) in topic.segments_of(link.range.seq) {
            let end = segment.end().map(|end| link.partition_offset(end));
            if end.is_some_and(|end| end <= start) || segment.end() == Some(segment.start) {
                continue;
            }
            if !test(segment) {
                return run_end;
            }
            run_end = end;
        }
    }
    run_end
}

fn listed(offset: u64) -> Outcome {
    Ok(Some(Listed { offset, timestamp: None }))
}

/// The range whose start offset must rise, and to where. That also expires the partition's keys in earlier ranges.
fn plan_trim(
    topic: Live<'_>,
    partition: u32,
    below: u64,
    end: u64,
) -> Result<Option<(RangeSeq, Offset)>, Error> {
    let chain = topic.chain(partition).ok_or(Error::Unavailable)?;
    let settings = &topic.settings;
    if settings.is_compacted() && settings.get(CLEANUP_POLICY).is_some_and(|it| !it.contains("delete")) {
        return Err(Error::NotDeletable);
    } else if below > end {
        return Err(Error::OutOfRange);
    }
    if below <= start_of(topic, chain) {
        return Ok(None);
    }
    let link = chain.locate(below - 1).ok_or(Error::Unavailable)?;
    if link.is_shared {
        return Err(Error::NotDeletable);
    }
    Ok(Some((link.range.seq, link.range_offset(below))))
}
