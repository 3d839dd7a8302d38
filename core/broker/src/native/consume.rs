//! Serves the consumers that name no group: their fetches and seeks.

use bytes::Bytes;
use types::TopicId;
use wire::Reason;
use wire::partitions::PartitionPage;

use super::fetch::{ActiveFetch, Fetches, Resumed, Start};
use super::lookup::{self, Address, Lookup};
use super::partition_ends::PartitionEnds;
use super::seek::Seeks;
use crate::api::event::RequestId;
use crate::api::request::Fetch;
use crate::api::session::Session;
use crate::context::Context;
use crate::read::Reader;
use crate::runtime::InternalEvent;
use crate::runtime::tags::read::{NativeRead, ReadError, ReadOutcome, ReadTag};
use crate::runtime::tags::{Barrier, Scope};
use crate::write::Writer;

/// The lower owners that consumers need.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a Writer,
    pub(crate) reader: &'a mut Reader,
}

#[derive(Debug)]
pub(crate) struct Consumers {
    fetches: Fetches,
    seeks: Seeks,
    partition_ends: PartitionEnds,
}

impl Consumers {
    pub(crate) fn new() -> Self {
        let fetches = Fetches::new(|id| ReadTag::Native(NativeRead::Fetch(id)), Barrier::DeferredFetch);
        Self { fetches, seeks: Seeks::default(), partition_ends: PartitionEnds::default() }
    }

    /// The reply follows when there are records or the wait time expires.
    pub(crate) fn fetch(&mut self, deps: &mut Deps<'_>, id: RequestId, session: &Session, request: Fetch) {
        let deadline = self.fetches.register(deps.ctx, id, session, &request);
        self.start(deps, Start { id, request, deadline, is_fresh: false });
    }

    pub(crate) fn seek(&mut self, deps: &mut Deps<'_>, id: RequestId, topic: &Bytes, at_ms: u64) {
        self.seeks.start(deps, id, topic, at_ms);
    }

    /// Replies with `page` once it has the ends of its partitions.
    pub(crate) fn find_ends(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        topic: TopicId,
        page: PartitionPage,
    ) {
        self.partition_ends.start(deps, id, topic, page);
    }

    /// The topic's metadata must be fresh.
    pub(crate) fn look_up(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        (topic, record): (&Bytes, Address<'_>),
        lookup: Lookup,
    ) -> Result<(), Reason> {
        let request = lookup::fetch_of(&deps.ctx.meta, topic, record)?;
        let deadline = self.fetches.register(deps.ctx, id, session, &request);
        if let Some(mut fetch) = self.fetches.start(deps, Start { id, request, deadline, is_fresh: true }) {
            fetch.read.lookup = Some(lookup);
            self.run(deps, fetch);
        }
        Ok(())
    }

    fn start(&mut self, deps: &mut Deps<'_>, start: Start) {
        if let Some(fetch) = self.fetches.start(deps, start) {
            self.run(deps, fetch);
        }
    }

    fn run(&mut self, deps: &mut Deps<'_>, fetch: Box<ActiveFetch>) {
        let Some((fetch, next)) = self.fetches.read(deps, fetch) else { return };
        if let Some(Lookup::Seek(bound)) = fetch.read.lookup
            && let Some((position, at)) = fetch.read.first_record()
        {
            deps.reader.cancel(deps.ctx, fetch.read.caller.tag);
            return self.seeks.begin(deps, fetch.id, fetch.read.topic, at, bound, Some(position));
        }
        self.fetches.proceed(deps, fetch, next);
    }

    pub(crate) fn on_read(&mut self, deps: &mut Deps<'_>, tag: NativeRead, outcome: ReadOutcome) {
        match (tag, outcome) {
            (NativeRead::Fetch(id), _) => match self.fetches.resume(deps, id, outcome) {
                Some(Resumed::Start(start)) => self.start(deps, *start),
                Some(Resumed::Read(fetch)) => self.run(deps, fetch),
                None => {}
            },
            (NativeRead::Seek(id), ReadOutcome::Confirmed(result)) => {
                self.seeks.on_confirmed(deps, id, result)
            }
            (NativeRead::Search(id, range, keys), ReadOutcome::Searched(result)) => {
                self.seeks.on_searched(deps, id, (range, keys), result);
            }
            (NativeRead::Partitions(id), ReadOutcome::Confirmed(result)) => {
                self.partition_ends.on_confirmed(deps, id, result.is_ok());
            }
            (NativeRead::PartitionEnd(id, index, range), ReadOutcome::Searched(result)) => {
                self.partition_ends.on_searched(deps, id, index, range, result);
            }
            _ => unreachable!("{tag:?} does not wait for {outcome:?}"),
        }
    }

    pub(crate) fn on_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        for start in self.fetches.on_barrier(deps.ctx, scope, confirmed) {
            self.start(deps, start);
        }
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        match event {
            InternalEvent::ClientDisconnected(connection) => drop(self.fetches.forget(deps, *connection)),
            InternalEvent::AccessChanged if deps.ctx.rt.is_serving() => drop(self.fetches.fail_denied(deps)),
            _ => {}
        }
    }
}

pub(crate) fn reason_of(error: ReadError) -> Reason {
    match error {
        ReadError::Unavailable | ReadError::Downloading => Reason::Unavailable,
        ReadError::ObjectStoreUnavailable => Reason::ObjectStoreUnavailable,
        ReadError::ObjectUnreadable => Reason::ObjectUnreadable,
        ReadError::Overloaded => Reason::Overloaded,
        ReadError::Storage => Reason::Storage,
        ReadError::BeyondEnd => Reason::PositionBeyondEnd,
    }
}
