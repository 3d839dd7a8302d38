//! The mechanisms that every owner shares: clocks, randomness, the timer queue, the RPC table and the queue
//! that `node` drains.
//!
//! Nothing here calls an owner. One that waits for something leaves a [tag](tags), and `node` returns it
//! together with the result.

pub(crate) mod abandonment;
pub(crate) mod awaited;
pub(crate) mod changes;
pub(crate) mod concurrency;
pub(crate) mod elastic_readers;
mod event;
mod full_tables;
mod kafka_readers;
pub(crate) mod liveness;
pub(crate) mod loads;
pub(crate) mod pace;
mod rpc;
pub(crate) mod scan;
mod space;
pub(crate) mod start_watches;
pub(crate) mod tags;
mod timers;
mod topic_traffic;
pub(crate) mod traffic;

use std::collections::VecDeque;
use std::time::Duration;

use peer::Message;
use types::collections::SortedMap;
use types::{Instant, NodeId, Rng, TopicId, WallTime};

use crate::api::action::{Action, Actions, LogEvent, StopReason};
use crate::api::config::Config;
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::api::maintenance_config;
use crate::api::reply::Reply;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::api::task::{Output, Priority, Task};
use crate::api::trace::TraceEvent;
use crate::budget::Table;
use crate::cluster_clock::{ClockStatus, FUTURE_MS};

pub(crate) use event::{
    CallError, CallResult, ClusterResult, Completion, InternalEvent, Lifecycle, ProposalError,
    ProposalFailure, ReplicaResponse, VnodeResult,
};
pub(crate) use timers::Timers;

/// The connections from this one on belong to jobs. A driver never counts that far.
const FIRST_JOB_CONNECTION: ConnectionId = ConnectionId(1 << 63);

/// The node's lifecycle phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// `replicas` is their number once the store has started.
    Recovering {
        replicas: Option<usize>,
        metadata: bool,
    },
    Serving,
    /// The metadata upgraded to a version that this build does not support.
    Suspended,
    Stopped,
}

#[derive(Debug)]
pub(crate) struct Runtime {
    pub(crate) config: Config,
    pub(crate) now: Instant,
    pub(crate) wall: WallTime,
    pub(crate) clock: Option<ClockStatus>,
    pub(crate) phase: Phase,
    pub(crate) liveness: liveness::Liveness,
    pub(crate) loads: loads::Loads,
    pub(crate) traffic: traffic::Traffic,
    pub(crate) topic_traffic: topic_traffic::TopicTraffic,
    /// When this process began to serve.
    pub(crate) serving_since: Option<Instant>,
    pub(crate) abandonment: abandonment::Abandonment,
    pub(crate) awaited_failovers: awaited::AwaitedFailovers,
    pub(crate) space: space::Space,
    pub(crate) changes: changes::Changes,
    pub(crate) kafka_readers: kafka_readers::KafkaReaders,
    pub(crate) elastic_readers: elastic_readers::ElasticReaders,
    pub(crate) start_watches: start_watches::StartWatches,
    pub(crate) tier_stats: crate::api::tier::TierStats,
    /// The topics that a backup keeps from being compacted, and until when.
    pub(crate) compaction_pauses: SortedMap<TopicId, Instant>,
    pub(crate) timers: Timers<tags::Timer>,
    pub(crate) rpcs: rpc::RpcTable<tags::Rpc>,
    /// The requests to a location that are in flight.
    objects: SortedMap<u64, (tags::Object, crate::api::tier::Operation)>,
    last_object: u64,
    next_job_connection: ConnectionId,
    refusals: [full_tables::Refusals; Table::ALL.len()],
    /// Actions for the driver.
    pub(crate) out: Actions,
    /// `None` unless the driver collects traces.
    pub(crate) trace_events: Option<Vec<TraceEvent>>,
    /// One generator for each half of the 128-bit seed.
    rng: [Rng; 2],
    shutting_down: bool,
    has_metadata_work: bool,
    has_metadata_advanced: bool,
    events: VecDeque<Completion>,
    completions: VecDeque<Completion>,
}

impl Runtime {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            now: Instant(0),
            wall: WallTime(0),
            clock: None,
            phase: Phase::Recovering { replicas: None, metadata: false },
            liveness: liveness::Liveness::new(config.node),
            loads: loads::Loads::default(),
            traffic: traffic::Traffic::default(),
            topic_traffic: topic_traffic::TopicTraffic::default(),
            serving_since: None,
            abandonment: abandonment::Abandonment::default(),
            awaited_failovers: awaited::AwaitedFailovers::default(),
            space: space::Space::default(),
            changes: changes::Changes::default(),
            kafka_readers: kafka_readers::KafkaReaders::default(),
            elastic_readers: elastic_readers::ElasticReaders::default(),
            start_watches: start_watches::StartWatches::default(),
            tier_stats: crate::api::tier::TierStats::default(),
            compaction_pauses: SortedMap::new(),
            timers: Timers::default(),
            rpcs: rpc::RpcTable::default(),
            objects: SortedMap::new(),
            last_object: 0,
            next_job_connection: FIRST_JOB_CONNECTION,
            refusals: Default::default(),
            out: Vec::new(),
            trace_events: None,
            rng: [Rng::new(config.seed as u64), Rng::new((config.seed >> 64) as u64)],
            shutting_down: false,
            has_metadata_work: false,
            has_metadata_advanced: false,
            events: VecDeque::new(),
            completions: VecDeque::new(),
            config,
        }
    }

    /// A number for ids that must be unique but need not be hard to guess.
    pub(crate) fn random(&mut self) -> u128 {
        let [low, high] = self.rng.each_mut().map(Rng::u64);
        // Mix both halves, so that a weak half of the seed does not weaken the output.
        u128::from(low.rotate_left(32) ^ high) << 64 | u128::from(low.wrapping_add(high))
    }

    /// Whether `at` must have come from a wrong clock. Only a time that was confirmed can show that.
    pub(crate) fn is_future(&self, at: WallTime) -> bool {
        at.0 > self.wall.0.saturating_add(FUTURE_MS)
            && self.clock.as_ref().is_some_and(|clock| clock.was_confirmed)
    }

    /// The highest timestamp that a topic takes from a producer now.
    ///
    /// The cluster time follows a jump of the clocks only after a while, as when a laptop wakes up. Producers follow
    /// at once, so the local clock counts too.
    pub(crate) fn timestamp_max(&self, topic: &types::settings::TopicConfig) -> i64 {
        let local_lead_ms = self.clock.as_ref().map_or(0, |clock| clock.skew_ms.max(0));
        let now = self.wall.0.cast_signed().saturating_add(local_lead_ms);
        let after_ms = topic.timestamp_after_ms_max.filter(|_| !topic.uses_append_time);
        after_ms.map_or(i64::MAX, |ms| now.saturating_add(ms))
    }

    /// Reports that `table` has no room for an entry of `user`. The caller answers the request.
    pub(crate) fn refuse_entry(&mut self, table: Table, user: &str) {
        if let Some(suppressed) = self.refusals[table as usize].count(self.now) {
            self.log(LogEvent::TableFull { table, user: user.to_owned(), suppressed });
        }
    }

    pub(crate) fn table_refusals(&self) -> [u64; Table::ALL.len()] {
        self.refusals.map(full_tables::Refusals::total)
    }

    /// Announces `event` to every owner once the current handler has returned.
    pub(crate) fn emit(&mut self, event: InternalEvent) {
        self.continue_with(Completion::Event(event));
    }

    /// Queues a consequence of the current handler, which precedes the other completions as an event does.
    pub(crate) fn continue_with(&mut self, completion: Completion) {
        self.events.push_back(completion);
    }

    /// Queues a result for the owner that waits for it.
    pub(crate) fn complete(&mut self, completion: Completion) {
        self.completions.push_back(completion);
    }

    /// Queues a result for a job, which must be waiting for exactly this type.
    pub(crate) fn complete_job(&mut self, tag: tags::JobTag, result: impl std::any::Any + Send + Sync) {
        self.complete(Completion::Job(tag, Box::new(result)));
    }

    /// Has the metadata layer run a step once the current handler has returned.
    pub(crate) fn wake_metadata(&mut self) {
        self.has_metadata_work = true;
    }

    pub(crate) fn has_metadata_work(&self) -> bool {
        self.has_metadata_work
    }

    /// Queues an event or a result of the metadata layer. They stay in log order.
    pub(crate) fn report_metadata(&mut self, completion: impl Into<Completion>) {
        self.complete(completion.into());
        self.announce_metadata_step();
    }

    /// Emits `MetadataAdvanced` after that layer's next step, even if it applies only entries without events.
    pub(crate) fn announce_metadata_step(&mut self) {
        self.has_metadata_advanced = true;
    }

    pub(crate) fn finish_metadata_step(&mut self) {
        self.has_metadata_work = false;
        if std::mem::take(&mut self.has_metadata_advanced) {
            self.complete(InternalEvent::MetadataAdvanced.into());
        }
    }

    /// Emitted events come first, so that all consequences of one completion precede the next completion.
    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        self.events.pop_front().or_else(|| self.completions.pop_front())
    }

    /// Sets `timer` to fire after `delay`, replacing its deadline if it has one.
    pub(crate) fn after(&mut self, delay: Duration, timer: impl Into<tags::Timer>) {
        self.timers.set(timer, self.now.plus(delay));
    }

    /// Sends an RPC. `tag` comes back exactly once: with the response, or with none after a timeout or a
    /// disconnect. If `to` is this node, it handles the request within this step, and there is no timeout.
    pub(crate) fn call(
        &mut self,
        to: NodeId,
        tag: impl Into<tags::Rpc>,
        message: Message,
        timeout: Duration,
    ) -> RpcId {
        let rpc = self.rpcs.register(to, tag.into());
        if to == self.config.node {
            self.continue_with(Completion::LocalRequest(CallId(rpc.0), Box::new(message)));
        } else {
            self.out.push(Action::SendRequest { to, rpc, message, timeout, send_by: None });
        }
        rpc
    }

    /// Sends a request to a location. `tag` comes back exactly once.
    pub(crate) fn object(
        &mut self,
        tag: impl Into<tags::Object>,
        location: std::sync::Arc<str>,
        request: archive::Request,
    ) {
        self.last_object += 1;
        self.objects.insert(self.last_object, (tag.into(), self.tier_stats.on_request(&request)));
        self.out.push(Action::Object { id: self.last_object, location, request });
    }

    pub(crate) fn finish_object(
        &mut self,
        id: u64,
        result: &Result<archive::Reply, archive::StoreError>,
    ) -> Option<tags::Object> {
        let (tag, operation) = self.objects.remove(&id)?;
        if let Some(event) = self.tier_stats.on_reply(operation, result, self.now) {
            self.log(LogEvent::Tier(event));
        }
        Some(tag)
    }

    /// Answers an RPC.
    pub(crate) fn respond(&mut self, to: NodeId, call: CallId, message: Message) {
        if to == self.config.node {
            self.continue_with(Completion::LocalResponse(RpcId(call.0), Box::new(message)));
        } else {
            self.out.push(Action::SendResponse { to, call, message });
        }
    }

    /// Makes a client request of this node, on a new connection. `tag` comes back with the [`Reply`].
    pub(crate) fn request(&mut self, tag: tags::JobTag, session: Session, request: Request) {
        let id = RequestId { connection: self.next_job_connection, number: tag.0 };
        self.next_job_connection.0 += 1;
        self.continue_with(Completion::JobRequest(id, Box::new(session), Box::new(request)));
    }

    /// Answers a client's request.
    pub(crate) fn reply(&mut self, id: RequestId, reply: impl Into<Reply>) {
        let reply: Reply = reply.into();
        if (FIRST_JOB_CONNECTION..self.next_job_connection).contains(&id.connection) {
            self.emit(InternalEvent::ClientDisconnected(id.connection));
            self.complete_job(tags::JobTag(id.number), reply);
        } else {
            self.out.push(Action::Reply { id, reply });
        }
    }

    pub(crate) fn log(&mut self, event: LogEvent) {
        self.out.push(Action::Log(event));
    }

    /// The time that has certainly passed since `at`, or `None` while the clock is in doubt.
    pub(crate) fn confirmed_age_ms(&self, at: WallTime) -> Option<u64> {
        let Some(clock) = &self.clock else { return Some(self.wall.0.saturating_sub(at.0)) };
        clock.is_confirmed.then(|| clock.history.age_ms(at, self.wall))
    }

    /// Runs `work` off the core thread.
    pub(crate) fn compute(
        &mut self,
        priority: Priority,
        work: impl FnOnce() -> Output + Clone + Send + Sync + 'static,
    ) {
        self.out.push(Action::Compute { task: Task::new(work), priority });
    }

    /// Frees a large value off the core thread, after this step.
    pub(crate) fn discard(&mut self, value: impl Send + Sync + 'static) {
        let value = std::sync::Arc::new(value);
        self.compute(Priority::Background, move || {
            let _owned = &value;
            Output::Nothing
        });
    }

    pub(crate) fn log_maintenance(&mut self, event: maintenance_config::LogEvent) {
        self.log(LogEvent::Maintenance(event));
    }

    #[inline]
    pub(crate) fn trace(&mut self, event: impl FnOnce() -> TraceEvent) {
        if let Some(events) = &mut self.trace_events {
            events.push(event());
        }
    }

    pub(crate) fn set_log_volume_full(&mut self, is_full: bool) {
        if !std::mem::replace(&mut self.space.is_log_volume_full, is_full) && is_full {
            self.emit(InternalEvent::LogVolumeFull);
        }
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.phase == Phase::Serving
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.phase == Phase::Suspended
    }

    /// Whether the node can coordinate consumer groups, which needs only the metadata. A restarted node may
    /// regain a vnode's leadership long before it has recovered its replicas.
    pub(crate) fn can_coordinate(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::Recovering { metadata: true, .. })
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutting_down
    }

    pub(crate) fn begin_shutdown(&mut self) {
        self.shutting_down = true;
        self.emit(InternalEvent::ShuttingDown);
    }

    /// Asks the driver to end the process. The node ignores all further events.
    pub(crate) fn stop(&mut self, reason: StopReason) {
        if self.phase != Phase::Stopped {
            self.phase = Phase::Stopped;
            self.out.push(Action::Stop(reason));
        }
    }
}
