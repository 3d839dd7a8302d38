//! Serves Kafka's Fetch, ListOffsets and DeleteRecords, by mapping partitions to the ranges that `read` knows.

mod consumers;
mod idle;
mod lookup;
mod partition;
mod request;
mod sessions;
mod stragglers;
mod time_search;

use metadata::vnode::{Chain, Link, Live, LossState};
use types::collections::SortedMap;
use types::{Offset, TopicId, TopicName};
use wire::Reason;

use self::lookup::{Change, Lookup};
use self::request::ActiveFetch;
use self::sessions::Sessions;
use self::stragglers::Stragglers;
use super::Deps;
use crate::api::event::{RequestId, requests_of};
use crate::api::kafka::fetch::{Error, Fetch, Reply, Request, SessionStats, Target};
use crate::api::session::Session;
use crate::budget::Limits;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::payload::Projection;
use crate::read::{Gap, Metering};
use crate::runtime::tags::read::{KafkaRead, ReadError, ReadOutcome};
use crate::runtime::{InternalEvent, VnodeResult};
use crate::skips::SkipTracker;

/// The requests in progress, and the fetch sessions.
#[derive(Debug)]
pub(crate) struct Fetches {
    fetches: SortedMap<RequestId, Box<ActiveFetch>>,
    lookups: SortedMap<RequestId, Box<Lookup>>,
    searches: time_search::Cache,
    skips: SkipTracker,
    sessions: Sessions,
    stragglers: Stragglers,
    fetched_partitions: u64,
}

impl Fetches {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            fetches: SortedMap::new(),
            lookups: SortedMap::new(),
            searches: time_search::Cache::default(),
            skips: SkipTracker::default(),
            sessions: Sessions::new(limits.fetch_session_bytes),
            stragglers: Stragglers::default(),
            fetched_partitions: 0,
        }
    }

    pub(crate) fn session_stats(&self) -> SessionStats {
        self.sessions.stats()
    }

    pub(crate) fn fetched_partitions(&self) -> u64 {
        self.fetched_partitions
    }

    pub(crate) fn on_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        let lookup = match request {
            Request::Session(request) => {
                let reply = self.sessions.on_request(deps.ctx, id.connection, session, request);
                return deps.ctx.reply(id, Reply::Session(reply));
            }
            Request::Fetch(fetch) => return self.start_fetch(deps, id, session, &fetch, Metering::Counted),
            Request::Consume(fetch) => {
                consumers::note_fetch(deps.ctx, id.connection, session, &fetch);
                return self.start_fetch(deps, id, session, &fetch, Metering::Counted);
            }
            Request::FetchUncounted(fetch) => {
                return self.start_fetch(deps, id, session, &fetch, Metering::Deferred);
            }
            Request::Count { client, bytes } => {
                deps.reader.count_sent(deps.ctx, &client, bytes);
                let throttle = deps.reader.throttle(deps.ctx, &client);
                return deps.ctx.reply(id, Reply::Counted { throttle });
            }
            Request::Resolve { topic: name, .. } => {
                let found = deps.ctx.meta.resolve_for_kafka(&name).ok();
                deps.ctx.rt.kafka_readers.record(
                    id.connection,
                    &session.user,
                    &name,
                    found.map(|topic| topic.id()),
                );
                if let Some(topic) = found {
                    let reply = Reply::Resolved {
                        topic: topic.id(),
                        partition_count: topic.partition_count(),
                        leader_epoch: topic.name_epoch,
                    };
                    return deps.ctx.reply(id, reply);
                }
                None
            }
            Request::DescribeProducers { topic, partitions } => match resolve(&deps.ctx.meta, &topic) {
                Some(topic) => {
                    let found =
                        partitions.iter().map(|it| super::ledgers::producers(deps, topic, *it)).collect();
                    return deps.ctx.reply(id, Reply::Producers(found));
                }
                None => None,
            },
            Request::ListOffsets { topic, partitions, is_committed } => {
                resolve(&deps.ctx.meta, &topic).map(|topic| {
                    Lookup::start(deps, id, session, topic, partitions).with_isolation(is_committed)
                })
            }
            Request::DeleteRecords { topic, partitions } => resolve(&deps.ctx.meta, &topic)
                .map(|topic| Lookup::start_change(deps, (id, session), topic, partitions, Change::Delete)),
            Request::BeginReplay { topic, partitions } => resolve(&deps.ctx.meta, &topic)
                .map(|topic| Lookup::start_change(deps, (id, session), topic, partitions, Change::Replay)),
        };
        match lookup {
            Some(lookup) => _ = self.lookups.insert(id, Box::new(lookup)),
            None => deps.ctx.reply(id, Err(Reason::NoSuchTopic)),
        }
    }

    fn start_fetch(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        fetch: &Fetch,
        metering: Metering,
    ) {
        self.sessions.on_fetch(deps.ctx, id.connection);
        self.fetches.insert(id, Box::new(ActiveFetch::new(deps, id, session, fetch, metering)));
        self.advance_fetch(deps, id, |_, _| {});
    }

    /// Lists the ends of an imported topic's `count` partitions, unless offsets were lost below one of them.
    pub(super) fn list_checkpoints(
        &mut self,
        deps: &mut Deps<'_>,
        (id, session): (RequestId, &Session),
        topic: TopicId,
        count: u32,
    ) {
        let mut lookup =
            Lookup::start(deps, id, session, topic, (0..count).map(|it| (it, Target::End)).collect());
        lookup.fails_after_loss = true;
        self.lookups.insert(id, Box::new(lookup));
    }

    /// DeleteRecords for an importer.
    pub(super) fn trim_import(
        &mut self,
        deps: &mut Deps<'_>,
        (id, session): (RequestId, &Session),
        topic: TopicId,
        partitions: Vec<(u32, Option<u64>)>,
    ) {
        let lookup = Lookup::start_change(deps, (id, session), topic, partitions, Change::DeleteImported);
        self.lookups.insert(id, Box::new(lookup));
    }

    pub(crate) fn on_read(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        tag: KafkaRead,
        outcome: ReadOutcome,
    ) {
        let Some(lookup) = self.lookups.get_mut(&id) else {
            return self.advance_fetch(deps, id, |fetch, deps| fetch.on_read(deps, tag, outcome));
        };
        if lookup.on_read(deps, &mut self.searches, tag, outcome).is_ready() {
            self.lookups.remove(&id);
        }
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>, id: RequestId) {
        let Some(fetch) = self.fetches.get_mut(&id) else { return };
        fetch.on_timer(deps.ctx, &mut self.stragglers);
        self.advance_fetch(deps, id, |_, _| {});
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, id: RequestId, result: &VnodeResult) {
        if let Some(mut lookup) = self.lookups.remove(&id) {
            lookup.reply(ctx, result.is_ok());
        }
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        match *event {
            InternalEvent::ClientDisconnected(closed) => {
                deps.ctx.rt.kafka_readers.forget(closed);
                deps.ctx.rt.elastic_readers.forget(closed);
                self.sessions.on_disconnected(closed);
                self.stragglers.on_disconnected(closed);
                let fetches = self.fetches.range(requests_of(closed)).map(|(id, _)| *id);
                let lookups = self.lookups.range(requests_of(closed)).map(|(id, _)| *id);
                for id in fetches.chain(lookups).collect::<Vec<_>>() {
                    self.fetches.remove(&id).into_iter().for_each(|fetch| fetch.cancel(deps));
                    self.lookups.remove(&id).into_iter().for_each(|lookup| lookup.cancel(deps));
                }
            }
            // A partial view can lose a topic without an entry, and its journal must not stay behind.
            InternalEvent::TopicDeleted { topic, .. } | InternalEvent::TopicEvicted(topic) => {
                deps.ctx.rt.changes.on_topic_changed(topic);
            }
            InternalEvent::AccessChanged => {
                for id in self.fetches.keys().copied().collect::<Vec<_>>() {
                    self.advance_fetch(deps, id, |fetch, deps| fetch.check_access(deps.ctx, Error::Denied));
                }
            }
            _ => {}
        }
    }

    /// The fetch may have ended while its tag was queued.
    fn advance_fetch(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        update: impl FnOnce(&mut ActiveFetch, &Deps<'_>),
    ) {
        let Some(fetch) = self.fetches.get_mut(&id) else { return };
        update(fetch, deps);
        if fetch.advance(deps, &mut self.skips).is_ready() {
            self.fetched_partitions += fetch.partition_count() as u64;
            self.stragglers.forget(id.connection, fetch.read_in_time());
            self.fetches.remove(&id).expect("looked up above").reply(deps);
        }
    }
}

fn resolve(meta: &Catalog, name: &TopicName) -> Option<TopicId> {
    meta.resolve_for_kafka(name).ok().map(|topic| topic.id())
}

/// The partition's first retained offset.
pub(crate) fn start_of(topic: Live<'_>, chain: Chain<'_>) -> u64 {
    let retained = |link: Link| {
        let start = link.partition_offset(topic.start_of_keys(link.range.seq, chain.span()));
        link.end.is_none_or(|end| start < end).then_some(start)
    };
    chain.links().find_map(retained).expect("the tail has no end")
}

fn projection(topic: Live<'_>, chain: Chain<'_>, link: Link, from: Offset) -> Projection {
    let range = topic.range(link.range.seq).expect("a link has its row");
    Projection { base: link.base, from, selected: chain.span(), stored: range.span, hash: topic.key_hash }
}

/// The error of a Kafka reader that has reached `gap`, unless it may pass.
fn error_at(ctx: &Context, gap: Gap) -> Option<Error> {
    match gap.state {
        Some(state) => error_of(state),
        None => (gap.is_loss() && ctx.rt.config.settings().stop_at_loss).then_some(Error::Storage),
    }
}

fn error_of(state: LossState) -> Option<Error> {
    match state {
        LossState::Accepted => None,
        LossState::Suspected => Some(Error::Storage),
        LossState::Certain => Some(Error::Lost),
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Unavailable | ReadError::Overloaded | ReadError::Downloading => Self::Unavailable,
            ReadError::Storage | ReadError::ObjectStoreUnavailable | ReadError::ObjectUnreadable => {
                Self::Storage
            }
            ReadError::BeyondEnd => Self::OutOfRange,
        }
    }
}
