//! The fetch of a ShareFetch: has offsets locked, reads them, and repeats that until it has records or time runs out.
//!
//! A partition whose offsets cannot be read is left out for the rest of the request. They would be locked first each
//! time, and keep the records of the other partitions from the client.
//!
//! A fetch that has too few bytes returns its offsets, and waits without locks. They would time out meanwhile, and
//! keep the records from members that want them at once.
//!
//! The reads wait for the consume quota, but only the bytes of the response count toward it.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use interface::api::kafka::fetch::{self, Fetch, Idle, PartitionData, PartitionFetch};
use interface::api::kafka::share::{
    Acquire, Acquired, Error, Locked, Partition, Readable, Reply, Request, Settlement, Stretch, Wanted,
};
use interface::budget::{Account, Charge};
use interface::payload::Frames;
use types::collections::{SortedMap, SortedSet};
use types::quota::Client;
use types::{Instant, KeySpan, TopicId};

use super::Call;
use super::divide::{Division, Scan, divide};
use super::failure::{Failure, error_of};
use super::member;
use super::narrow::Narrowing;
use super::session::Session;
use super::topics::Topics;

/// How long a request goes on after an error. A client that got a transient one at once would retry without a pause.
pub(super) const ERROR_WAIT: Duration = Duration::from_millis(500);
/// How long a read waits for a download or an unavailable range. Without any wait, it would need a read barrier.
const READ_WAIT: Duration = Duration::from_millis(500);
/// The shortest lock. A fetch always has this long to deliver what it has locked.
const DELIVERY_TIME_MIN: Duration = Duration::from_secs(1);
/// What one round may decompress to find the gaps in its batches. The client must acknowledge any further ones.
const GAP_SEARCH_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Locked offsets that are at most this far apart share a read.
const READ_GAP_MAX: u64 = 16;
/// Each round that finds only holes reads this many times further beyond its locks than the one before.
const LOOKAHEAD_GROWTH: u64 = 8;

pub(super) type Deliveries = SortedMap<Partition, Result<Delivery, Failure>>;

#[derive(Default)]
pub(super) struct Delivery {
    pub(super) records: Bytes,
    pub(super) acquired: Vec<Stretch>,
}

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) records_max: u32,
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) deadline: Instant,
}

pub(super) struct Fetching<'a> {
    cx: &'a Call,
    topics: &'a Topics,
    limits: Limits,
    wanted: SortedSet<Partition>,
    failed: SortedMap<Partition, Failure>,
    /// Whether something has gone wrong that a retry may cure.
    needs_pause: bool,
    /// In offsets. Aborted batches and the other half of a split are known to be a hole only once they are read.
    lookahead: u64,
    /// The round that has found records.
    found: Option<Round>,
}

/// What has become of the offsets of one [`Acquired`].
#[derive(Default)]
struct Round {
    divisions: SortedMap<Partition, Division>,
    spans: SortedMap<Partition, KeySpan>,
    /// See [`Acquired::locked_after`].
    locked_after: Option<Instant>,
    memory: Charge,
    /// Whether the consume quota was used up when its read ended.
    is_throttled: bool,
    /// See [`fetch::Fetched::payer`].
    payer: Option<Client>,
}

impl<'a> Fetching<'a> {
    pub(super) fn new(cx: &'a Call, topics: &'a Topics, limits: Limits, partitions: Vec<Partition>) -> Self {
        let mut fetching = Self {
            cx,
            topics,
            limits,
            wanted: partitions.iter().copied().collect(),
            failed: SortedMap::new(),
            needs_pause: partitions.is_empty() && limits.records_max > 0,
            lookahead: 0,
            found: None,
        };
        for partition in partitions {
            if let Err(failure) = topics.get(partition) {
                fetching.set_aside(partition, Some(failure));
            }
        }
        fetching
    }

    pub(super) async fn run(&mut self, session: &mut Session) {
        if !self.wanted.is_empty() && !member::await_own_jobs(self.cx, session, self.limits.deadline).await {
            return;
        }
        while !self.wanted.is_empty() {
            let acquired = self.acquire(session).await;
            if acquired.locked.is_empty() {
                break;
            }
            let rivals = member::rivals(self.cx, session, &acquired).await;
            if !rivals.is_empty() {
                if member::give_way(self.cx, session, &acquired, rivals, self.limits.deadline).await {
                    continue;
                }
                return;
            }
            let mut round = self.read(session, &acquired).await;
            if round.divisions.values().any(|division| !division.acquired.is_empty()) {
                let missing_bytes = self.missing_bytes(&acquired, &round);
                if missing_bytes == 0 {
                    return self.keep(session, round).await;
                }
                round.divisions.values_mut().for_each(Division::give_back_all);
                let conclusion = round.conclusion(session);
                drop(round);
                if self.cx.send(conclusion).await != Ok(Reply::Done)
                    || !self.await_bytes(&acquired, missing_bytes).await
                {
                    self.limits.bytes_min = 0;
                }
                continue;
            }
            // Until a hole is committed, its offsets beyond the locks would be locked next.
            if self.cx.send(round.conclusion(session)).await != Ok(Reply::Done) {
                for partition in round.divisions.keys() {
                    self.set_aside(*partition, None);
                }
            }
            if self.cx.now() >= self.limits.deadline {
                return;
            }
        }
        if self.needs_pause && self.wanted.is_empty() {
            self.cx.sleep_until(self.limits.deadline.min(self.cx.now().plus(ERROR_WAIT))).await;
        }
    }

    /// The lock time to announce. A worker of an ordered group must not count on time that has already passed.
    pub(super) fn lock_time_left(&self, session: &Session) -> Duration {
        let found = self.found.as_ref().filter(|_| session.is_ordered);
        let now = self.cx.now();
        let sent = found.filter(|round| !round.is_too_late(now, session));
        session.lock_duration.saturating_sub(sent.map_or(Duration::ZERO, |round| round.lock_age(now)))
    }

    /// The response must follow at once, because its records count as delivered from now on.
    pub(super) fn conclude(self, session: &mut Session) -> Deliveries {
        let mut deliveries: Deliveries =
            self.failed.into_iter().map(|(it, failure)| (it, Err(failure))).collect();
        let Some(mut round) = self.found else { return deliveries };
        if round.is_too_late(self.cx.now(), session) {
            for division in round.divisions.values_mut() {
                division.give_back_all();
            }
        }
        drop(self.cx.send(round.conclusion(session)));
        self.cx.hold(round.memory);
        let mut counts: SortedMap<Partition, u64> = SortedMap::new();
        for (partition, Division { batches, acquired, count, .. }) in round.divisions {
            let Some(last) = acquired.last() else { continue };
            let parts = batches.into_iter().flat_map(|batch| batch.parts).collect();
            let topic = self.topics.get(partition).expect("only resolved partitions are wanted");
            let records = Bytes::from(kafka::batch::with_leader_epoch(parts, topic.leader_epoch).concat());
            session.on_delivered(partition, round.spans[&partition], last.end);
            self.cx.count_consumed(&topic.name, count, records.len() as u64);
            counts.insert(partition, acquired.iter().map(|it| it.end - it.start).sum());
            deliveries.insert(partition, Ok(Delivery { records, acquired }));
        }
        if !counts.is_empty() {
            session.expect_acknowledgements(counts, self.cx.now());
        }
        deliveries
    }

    /// Makes `round` that of the response, or returns its offsets if they must not be sent.
    async fn keep(&mut self, session: &Session, round: Round) {
        let mut round = round.narrowed(self.cx).await;
        if !round.may_leave(self.cx, session).await || !round.pay(self.cx).await {
            for (partition, division) in &mut round.divisions {
                division.give_back_all();
                self.failed.insert(*partition, Failure::of_fetch(Error::Unavailable));
            }
        }
        self.found = Some(round);
    }

    fn set_aside(&mut self, partition: Partition, failure: Option<Failure>) {
        self.wanted.remove(&partition);
        self.failed.extend(failure.map(|failure| (partition, failure)));
        // A client repeats its fetch at once, and a loss lasts until an operator acts.
        self.needs_pause |= failure.is_none_or(|it| it.is_transient() || it == Failure::LOST);
        self.limits.deadline = self.limits.deadline.min(self.cx.now().plus(ERROR_WAIT));
    }

    async fn acquire(&mut self, session: &mut Session) -> Acquired {
        let partitions: Vec<Partition> = self.wanted.iter().copied().collect();
        let mut topics = Vec::new();
        for of_topic in partitions.chunk_by(|a, b| a.topic == b.topic) {
            topics.push(Wanted {
                topic: of_topic[0].topic,
                partitions: of_topic.iter().map(|it| it.number).collect(),
            });
        }
        session.turn = (session.turn + 1) % topics.len();
        topics.rotate_left(session.turn);
        let request = Acquire {
            member: session.member.clone(),
            topics,
            records_max: self.limits.records_max,
            wait: self.limits.deadline.since(self.cx.now()),
            sharing: member::sharing(self.cx, session),
        };
        let acquired = match self.cx.send(Request::Acquire(request)).await {
            Ok(Reply::Acquired(acquired)) => acquired,
            refusal => {
                let error = refusal.map_or_else(error_of, |_| Error::Unavailable);
                Acquired {
                    failed: partitions.into_iter().map(|it| (it, error)).collect(),
                    ..Acquired::default()
                }
            }
        };
        for (partition, error) in &acquired.failed {
            self.set_aside(*partition, Some(Failure::of_fetch(*error)));
        }
        acquired
    }

    /// What a round with records lacks of `MinBytes`. That is 0 if a later one would get no more.
    fn missing_bytes(&self, acquired: &Acquired, round: &Round) -> usize {
        let stretches = acquired.locked.iter().flat_map(|locked| &locked.stretches);
        let count: u64 = stretches.map(|it| it.end - it.start).sum();
        // Then a limit has withheld the later offsets, or these are redeliveries.
        let stops_early = |it: &Locked| it.stretches.last().is_some_and(|last| last.end < it.readable.end);
        let is_full = count >= u64::from(self.limits.records_max)
            || acquired.locked.iter().any(stops_early)
            || round.divisions.values().any(Division::has_returns);
        // A second read would have to wait for the quota, with its offsets locked.
        if is_full || round.is_throttled || self.cx.now() >= self.limits.deadline {
            return 0;
        }
        let bytes = round.divisions.values().map(Division::bytes).sum();
        self.limits.bytes_min.min(self.limits.bytes_max).saturating_sub(bytes)
    }

    /// Waits for `bytes` after the ends that `acquired` has seen. Returns whether any have come, and no error.
    async fn await_bytes(&self, acquired: &Acquired, bytes: usize) -> bool {
        let mut partitions = Vec::new();
        for &(topic, readable) in &acquired.asked {
            if self.wanted.contains(&Partition { topic, number: readable.partition }) {
                partitions.push(self.read_of(topic, readable, readable.end..u64::MAX));
            }
        }
        let starts: Vec<u64> = partitions.iter().map(|read| read.offset).collect();
        let wait = self.limits.deadline.since(self.cx.now());
        let request =
            Fetch { wait, bytes_min: bytes, is_metered: false, ..self.fetch_of(acquired, partitions) };
        let Ok(fetch::Reply::Fetched(fetched)) = self.cx.send(fetch::Request::Fetch(request)).await else {
            return false;
        };
        fetched.partitions.iter().all(Result::is_ok)
            && fetched.partitions.iter().flatten().zip(starts).any(|(data, start)| data.next > start)
    }

    async fn read(&mut self, session: &Session, acquired: &Acquired) -> Round {
        let reads: Vec<Vec<PartitionFetch>> =
            acquired.locked.iter().map(|locked| self.reads_of(session, locked)).collect();
        let request =
            Fetch { stops_at_corruption: session.is_ordered, ..self.fetch_of(acquired, reads.concat()) };
        let mut round = Round { locked_after: acquired.locked_after, ..Round::default() };
        let mut results = scan(self.cx, request, &mut round).await.into_iter();
        for (locked, reads) in acquired.locked.iter().zip(reads) {
            let mut scans = Vec::new();
            let mut failure = None;
            for result in results.by_ref().take(reads.len()) {
                match result {
                    Ok(scan) => scans.push(scan),
                    Err(error) => failure = failure.or(Failure::of_read(error)),
                }
            }
            let mut division = divide(&locked.stretches, scans);
            if session.is_ordered {
                division.limit_holes_to(&locked.stretches);
            }
            if division.acquired.is_empty() && !division.has_holes() {
                self.set_aside(locked.partition(), failure);
            }
            round.divisions.insert(locked.partition(), division);
            round.spans.insert(locked.partition(), locked.readable.span);
        }
        if round.divisions.values().any(Division::has_holes) {
            self.lookahead = self.lookahead.saturating_add(1).saturating_mul(LOOKAHEAD_GROWTH);
        }
        round
    }

    fn reads_of(&self, session: &Session, locked: &Locked) -> Vec<PartitionFetch> {
        let turn = session.delivered(locked.partition()).turn;
        let mut reads = Vec::new();
        for near in locked.stretches.chunk_by(|a, b| b.start <= a.end.saturating_add(READ_GAP_MAX)) {
            let offsets = near[0].start..near[near.len() - 1].end;
            reads.push(PartitionFetch { turn, ..self.read_of(locked.topic, locked.readable, offsets) });
        }
        if let Some(last) = reads.last_mut() {
            last.until = last.until.saturating_add(self.lookahead).min(locked.readable.end);
        }
        reads
    }

    fn read_of(&self, topic: TopicId, readable: Readable, offsets: Range<u64>) -> PartitionFetch {
        PartitionFetch {
            topic,
            partition: readable.partition,
            offset: offsets.start,
            until: offsets.end,
            bytes_max: self.limits.bytes_max,
            span: Some(readable.span),
            // The leader has confirmed the span, and this node has named the end.
            continues: true,
            turn: 0,
        }
    }

    fn fetch_of(&self, acquired: &Acquired, partitions: Vec<PartitionFetch>) -> Fetch {
        Fetch {
            partitions,
            idle: Idle::default(),
            wait: READ_WAIT,
            bytes_min: 1,
            bytes_max: self.limits.bytes_max,
            accepts_zstd: true,
            is_committed: acquired.is_committed,
            is_metered: true,
            stops_at_corruption: false,
        }
    }
}

impl Round {
    /// Whether so much of its locks' time has passed, as on a node that was paused, that another worker could get the
    /// same keys while this one has them.
    fn is_too_late(&self, now: Instant, session: &Session) -> bool {
        session.is_ordered && self.lock_age(now) >= (session.lock_duration / 2).max(DELIVERY_TIME_MIN)
    }

    /// At most this much of its locks' time has passed.
    fn lock_age(&self, now: Instant) -> Duration {
        self.locked_after.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// An ordered group's records may leave only once the node counts them as delivered. If it missed the final
    /// conclusion, the end of the session would free their keys while the worker has them.
    async fn may_leave(&self, cx: &Call, session: &Session) -> bool {
        if !session.is_ordered {
            return true;
        }
        let delivered = Request::Conclude { member: session.member.clone(), unused: SortedMap::new() };
        !self.is_too_late(cx.now(), session) && cx.send(delivered).await == Ok(Reply::Done)
    }

    async fn narrowed(mut self, cx: &Call) -> Self {
        let account = self.memory.account();
        let narrowing = Narrowing::plan(&self.divisions, account.map_or(usize::MAX, Account::room));
        if narrowing.is_empty() {
            return self;
        }
        // The job owns the charge, because it goes on if the connection closes.
        let scratch = account.map(|account| account.take(narrowing.scratch_bytes));
        let bytes = narrowing.work_bytes;
        let mut divisions = std::mem::take(&mut self.divisions);
        let narrow = move || {
            narrowing.run(&mut divisions);
            drop(scratch);
            divisions
        };
        self.divisions = cx.compute(bytes, narrow).await;
        self
    }

    /// Counts its batches toward the consume quota. They may be sent only if this succeeds.
    async fn pay(&self, cx: &Call) -> bool {
        let Some(client) = self.payer.clone() else { return true };
        let bytes = self.divisions.values().map(Division::bytes).sum();
        let Ok(fetch::Reply::Counted { throttle }) = cx.send(fetch::Request::Count { client, bytes }).await
        else {
            return false;
        };
        cx.throttle(throttle);
        true
    }

    fn conclusion(&mut self, session: &Session) -> Request {
        let mut unused: SortedMap<TopicId, Vec<Settlement>> = SortedMap::new();
        for (partition, division) in self.divisions.iter_mut().filter(|(_, it)| !it.unused.is_empty()) {
            let items = std::mem::take(&mut division.unused);
            unused.entry(partition.topic).or_default().push(Settlement {
                partition: partition.number,
                span: None,
                items,
            });
        }
        Request::Conclude { member: session.member.clone(), unused }
    }
}

/// Returns a result for each read of `request`, and leaves what their batches cost in `round`.
async fn scan(cx: &Call, request: Fetch, round: &mut Round) -> Vec<Result<Scan, fetch::Error>> {
    let starts: Vec<u64> = request.partitions.iter().map(|read| read.offset).collect();
    let Ok(fetch::Reply::Fetched(fetched)) = cx.send(fetch::Request::FetchUncounted(request)).await else {
        return starts.iter().map(|_| Err(fetch::Error::Unavailable)).collect();
    };
    round.memory = fetched.memory;
    round.is_throttled = !fetched.throttle.is_zero();
    round.payer = fetched.payer;
    cx.throttle(fetched.throttle);
    let results = fetched.partitions;
    let frames = || results.iter().flatten().map(|data| &data.frames);
    let bytes = frames().map(|it| it.work_bytes(true) + it.gap_search_bytes()).sum();
    let scratch_bytes = frames().map(Frames::gap_search_memory).max().unwrap_or(0);
    let scratch = round.memory.account().map(|account| account.take(scratch_bytes));
    let convert = move || {
        let mut bytes_left = GAP_SEARCH_BYTES_MAX;
        let mut scans = Vec::new();
        for (result, start) in results.into_iter().zip(starts) {
            scans.push(result.and_then(|data| scan_of(&data, start, &mut bytes_left)));
        }
        drop(scratch);
        scans
    };
    if bytes == 0 { convert() } else { cx.compute(bytes, convert).await }
}

/// Its gaps go beyond the offsets that the read was for, because a later read may want the same batch.
fn scan_of(data: &PartitionData, start: u64, gap_bytes_left: &mut usize) -> Result<Scan, fetch::Error> {
    let batches = data.frames.serve_each(true).map_err(|_| fetch::Error::Storage)?;
    // Expired offsets are returned, so that the leader passes them as such.
    let offsets = start.max(data.bounds.start)..data.next;
    let gaps = data.frames.gaps(offsets.clone(), gap_bytes_left).map_err(|_| fetch::Error::Storage)?;
    Ok(Scan { offsets, batches, gaps })
}
