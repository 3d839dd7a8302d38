//! The node: holds the owners, and hands each event, completion and timer to the one that handles it.
//!
//! - A step runs to completion. When the following flush returns, every reply that can be produced is in the
//!   actions.
//! - Client requests are served only after both data directories are recovered and user seeding has finished
//!   or failed.
//! - New metadata is bootstrapped only if the log directory holds no replicas.

use std::any::Any;
use std::time::Duration;

use peer::Message;
use storage::store::{SegmentStore, Store};
use types::{Instant, NodeId};

use crate::admin::{self, Admin};
use crate::api::action::{Action, Actions, LogEvent, StopReason};
use crate::api::config::Config;
use crate::api::event::{CallId, Event, PeerEvent, RequestId, RpcId, Volume};
use crate::api::health_log::HealthLogEvent;
use crate::api::reply::Reply;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::api::trace::Requester;
use crate::auth::Auth;
use crate::balancer::{self, Balancer};
use crate::context::Context;
use crate::control::Control;
use crate::control::recovery::Recovery;
use crate::diagnosis::Diagnosis;
use crate::groups::{self, Groups};
use crate::health::Health;
use crate::jobs::Host;
use crate::jobs::calls::FIRST_ADMIN_KIND;
use crate::kafka::{self, Kafka};
use crate::kafka_groups::KafkaGroups;
use crate::maintenance::{self, Maintenance};
use crate::metadata::group_name;
use crate::native::consume::{self, Consumers};
use crate::native::produce;
use crate::observations::Observations;
use crate::read::Reader;
use crate::runtime::tags::read::ReadTag;
use crate::runtime::tags::{Barrier, Call, ClusterProposal, Io, JobTag, Object, Proposal, Rpc, Timer};
use crate::runtime::{Completion, InternalEvent, Lifecycle, Phase};
use crate::share_groups::{self, ShareGroups};
use crate::tier::Tier;
use crate::transactions::Transactions;
use crate::write::{ForwardedAppend, Writer};
use gate::Inbound;
use intake::Intake;

mod calls;
mod freshness;
mod gate;
mod intake;
mod operations;
mod queries;
mod questions;
mod recheck;
mod requests;
mod stats;
mod stop;
#[cfg(any(test, feature = "test-hooks"))]
pub mod test_hooks;

const TIMER_DELAY_MIN: Duration = Duration::from_millis(1);

/// One broker node. Drive it with [`step`](Self::step) and [`flush`](Self::flush).
#[derive(Debug)]
pub struct Node {
    // Lowest layer first. Only this module and the tests can name a `Node`.
    pub(crate) ctx: Context,
    pub(crate) auth: Auth,
    pub(crate) writer: Writer,
    pub(crate) reader: Reader,
    consumers: Consumers,
    id_requests: produce::IdRequests,
    pub(crate) kafka: Kafka,
    pub(crate) health: Health,
    observations: Observations,
    pub(crate) groups: Groups,
    pub(crate) maintenance: Maintenance,
    pub(crate) control: Control,
    recovery: Recovery,
    pub(crate) share_groups: ShareGroups,
    pub(crate) kafka_groups: KafkaGroups,
    pub(crate) transactions: Transactions,
    pub(crate) tier: Tier,
    pub(crate) balancer: Balancer,
    pub(crate) admin: Admin,
    diagnosis: Diagnosis,
    intake: Intake,
    waiting: freshness::Waiting,
    stop: stop::Stop,
    wake_at: Option<Instant>,
}

/// Borrows the lower owners that a module may call.
macro_rules! deps {
    ($node:ident, admin) => {
        &mut deps!($node, admin by value)
    };
    ($node:ident, admin by value) => {
        admin::Deps {
            ctx: &mut $node.ctx,
            writer: &$node.writer,
            reader: &mut $node.reader,
            ledgers: &$node.kafka.ledgers,
            health: &$node.health,
            observations: &$node.observations,
            groups: &mut $node.groups,
            control: &mut $node.control,
            maintenance: &$node.maintenance,
            kafka_groups: &$node.kafka_groups,
            transactions: &mut $node.transactions,
            tier: &mut $node.tier,
            balancer: &$node.balancer,
        }
    };
    ($node:ident, $module:ident) => {
        &mut deps!($node, $module by value)
    };
    ($node:ident, $module:ident by value) => {
        $module::Deps { ctx: &mut $node.ctx, writer: &mut $node.writer, reader: &mut $node.reader }
    };
}
use deps;

impl Node {
    /// Creates a node that keeps its replicas on disk. Recovery begins with [`Event::Start`].
    pub fn new(config: Config) -> Self {
        let store = Store::new(config.store.clone());
        Self::with_store(config, Box::new(store))
    }

    pub fn with_store(config: Config, store: Box<dyn SegmentStore>) -> Self {
        Self {
            auth: Auth::new(),
            writer: Writer::new(&config),
            reader: Reader::new(&config),
            consumers: Consumers::new(),
            id_requests: produce::IdRequests::default(),
            kafka: Kafka::new(&config),
            health: Health::new(&config),
            observations: Observations::default(),
            groups: Groups::new(&config),
            maintenance: Maintenance::default(),
            control: Control::new(&config),
            recovery: Recovery::default(),
            share_groups: ShareGroups::default(),
            kafka_groups: KafkaGroups::default(),
            transactions: Transactions::default(),
            tier: Tier::default(),
            balancer: Balancer::default(),
            admin: Admin::new(questions::decode),
            diagnosis: Diagnosis::default(),
            intake: Intake::new(),
            waiting: freshness::Waiting::new(),
            stop: stop::Stop::default(),
            wake_at: None,
            ctx: Context::new(config, store),
        }
    }

    /// Processes one event and appends the resulting actions. Timers and batched writes wait for
    /// [`flush`](Self::flush).
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Actions) {
        let before = std::mem::replace(&mut self.ctx.rt.now, now);
        self.run(actions, |node| {
            node.notice_pause(before);
            node.on_event(event);
        });
    }

    fn notice_pause(&mut self, previous_step: Instant) {
        let rt = &mut self.ctx.rt;
        if rt.is_serving()
            && let Some(length) = rt.abandonment.on_step(previous_step, rt.now)
        {
            rt.log(LogEvent::Health(HealthLogEvent::Paused { length }));
        }
    }

    /// Submits the writes batched since the last call to the disk and to peers, then runs any due timers.
    ///
    /// The driver calls this after each batch of events, so that the appends in the batch share one fsync.
    pub fn flush(&mut self, actions: &mut Actions) {
        self.run(actions, |node| {
            node.flush_writes();
            node.run_timers();
        });
    }

    fn run(&mut self, actions: &mut Actions, work: impl FnOnce(&mut Self)) {
        if self.ctx.rt.phase != Phase::Stopped {
            let earlier = actions.len();
            std::mem::swap(&mut self.ctx.rt.out, actions);
            work(self);
            self.drain();
            std::mem::swap(&mut self.ctx.rt.out, actions);
            self.health.volumes_mut().on_actions(&actions[earlier..]);
        }
    }

    /// Handles the queue until it is empty. Returns whether it held anything.
    fn drain(&mut self) -> bool {
        let mut any = false;
        loop {
            if let Some(completion) = self.ctx.next_completion().or_else(|| self.try_start_serving()) {
                self.on_completion(completion);
            } else if self.share_groups.jobs.is_runnable() {
                self.share_groups.run_jobs(deps!(self, share_groups by value));
            } else if self.balancer.jobs.is_runnable() {
                self.balancer.run_jobs(&mut self.ctx, &self.maintenance);
            } else if self.admin.jobs.is_runnable() {
                self.admin.run_jobs(deps!(self, admin by value));
            } else if !self.tier.run(
                &mut self.ctx,
                &mut self.writer,
                &mut self.reader,
                &mut self.transactions,
            ) {
                return any;
            }
            any = true;
        }
    }

    fn complete_job(&mut self, tag: JobTag, result: impl Any) {
        self.resume_job(tag, Box::new(result));
    }

    fn resume_job(&mut self, tag: JobTag, result: Box<dyn Any>) {
        if tag >= Balancer::FIRST_TAG {
            self.balancer.jobs.complete(tag, result);
        } else if tag >= Admin::FIRST_TAG {
            self.admin.jobs.complete(tag, result);
        } else if tag >= ShareGroups::FIRST_TAG {
            self.share_groups.jobs.complete(tag, result);
        } else {
            self.tier.jobs.complete(tag, result);
        }
    }

    fn flush_writes(&mut self) {
        loop {
            self.writer.flush(&mut self.ctx);
            self.ctx.replicas.flush(&mut self.ctx.rt, &self.ctx.meta);
            if !self.drain() {
                return;
            }
        }
    }

    fn run_timers(&mut self) {
        let now = self.ctx.rt.now;
        let due = self.ctx.rt.timers.due(now);
        if !due.is_empty() {
            for timer in due {
                if self.ctx.rt.timers.claim(&timer, now) {
                    self.on_timer(timer);
                    self.drain();
                }
            }
            self.flush_writes();
        }
        // Move an overdue deadline into the future. Otherwise it could equal the timer that just fired and
        // never be rearmed.
        let next = self.ctx.rt.timers.next_deadline().map(|at| at.max(now.plus(TIMER_DELAY_MIN)));
        if std::mem::replace(&mut self.wake_at, next) != next {
            self.ctx.rt.out.extend(next.map(Action::WakeAt));
        }
    }

    fn on_event(&mut self, event: Event) {
        let ctx = &mut self.ctx;
        let observations = &mut self.observations;
        match event {
            Event::Start => {
                ctx.emit(InternalEvent::Started);
                ctx.replicas.start(&mut ctx.rt);
                ctx.dispatcher().start();
            }
            Event::WallClock(wall) => ctx.rt.wall = wall,
            Event::Clock(status) => {
                ctx.rt.clock = Some(status);
                ctx.emit(InternalEvent::ClockChecked);
            }
            Event::Request { id, session, request } => self.on_request_received(id, session, request),
            Event::Login { id, login } => self.auth.logins.on_step(ctx, id, login),
            Event::Pushed { stream } => self.groups.on_push_written(deps!(self, groups), stream),
            Event::ProducePending { connection, user } => {
                self.kafka.produces.switches.expect_batches(ctx, connection, user)
            }
            Event::InputFlushed { connection, before } => {
                let is_waiting =
                    self.intake.batch_senders(&self.waiting, &self.admin).any(|sender| sender == connection);
                self.kafka.produces.switches.on_flushed(connection, (!is_waiting).then_some(before));
            }
            Event::ClientClosed(connection) => ctx.rt.abandonment.on_closed(connection),
            Event::Disconnected(connection) => {
                ctx.rt.abandonment.on_closed(connection);
                ctx.emit(InternalEvent::ClientDisconnected(connection));
            }
            Event::Disk(volume, completion) => {
                self.health.on_disk_completed(ctx, volume, &completion);
                match volume {
                    Volume::Log => ctx.replicas.on_disk_completion(&mut ctx.rt, completion),
                    Volume::Raft => ctx.dispatcher().on_disk_completion(completion),
                }
            }
            Event::Computed(output) => match *output.0 {
                crate::api::task::Output::Compaction(pass, work) => {
                    self.maintenance.on_computed(ctx, pass, work)
                }
                crate::api::task::Output::Batches(batches) => self.reader.on_decoded(ctx, batches),
                crate::api::task::Output::Download(number, output) => {
                    ctx.replicas.remote.on_decoded(&mut ctx.rt, &ctx.meta, number, output);
                }
                crate::api::task::Output::Job(tag, output) => self.complete_job(JobTag(tag), output),
                output => ctx.dispatcher().on_computed(output),
            },
            Event::Object { id, result } => match ctx.rt.finish_object(id, &result) {
                Some(Object::Read(tag)) => ctx.on_download(tag, result),
                Some(Object::Job(tag)) => self.complete_job(tag, result),
                None => {}
            },
            Event::VolumeMeasured(volume, space) => {
                self.maintenance.trash_mut().on_volume_measured(volume, space);
                ctx.rt.tier_stats.on_volume_measured(ctx.rt.now, volume, space.free_bytes);
                if volume == Volume::Log {
                    ctx.rt.space.log_volume = Some(space);
                }
                observations.on_volume_measured(volume, space);
            }
            Event::VolumeTested(volume, problem) => self.health.volumes_mut().on_tested(volume, problem),
            Event::FsyncsTimed(times) => self.health.on_fsyncs_timed(times),
            Event::TailCacheResized(bytes) => ctx.replicas.set_tail_cache_bytes(bytes),
            Event::BadPath(address) => observations.on_bad_path(ctx, &address),
            Event::ForeignCluster(address) => observations.on_foreign_cluster(&ctx.rt, address),
            Event::PeerRelayed(node, is_relayed) => observations.on_peer_relayed(&ctx.rt, node, is_relayed),
            Event::Peer(node, event) => {
                let Some(event) = self.recovery.screen(ctx, node, event) else { return };
                for event in self.health.screen_peer_event(ctx, node, event).into_iter().flatten() {
                    self.on_peer_event(node, event);
                }
            }
            Event::Shutdown => stop::begin(self),
            Event::Timer => {}
        }
    }

    /// A request whose barrier passes at once does not wait for the end of the batch.
    fn admit(&mut self, request: Inbound) {
        if let Some(request) = self.intake.admit(&mut self.ctx, request) {
            self.on_request(request);
        } else if self.drain() && self.ctx.rt.timers.claim(&Timer::Gate, self.ctx.rt.now) {
            self.on_timer(Timer::Gate);
        }
    }

    /// Unlike [`admit`](Self::admit), this does not drain the queue, which would nest once for each request.
    fn admit_from_job(&mut self, request: Inbound) {
        if let Some(request) = self.intake.admit(&mut self.ctx, request) {
            self.dispatch(request);
        }
    }

    fn on_request(&mut self, request: Inbound) {
        self.dispatch(request);
        self.drain();
    }

    fn dispatch(&mut self, request: Inbound) {
        match request {
            Inbound::Client(id, session, request) => {
                match intake::check(&self.ctx, &session, &request.needs()) {
                    Ok(()) => requests::start(self, id, &session, request),
                    Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
                }
            }
            Inbound::Peer(node, call, message) => self.on_peer_request(node, call, message),
            Inbound::Forwarded(request) => self.writer.on_forwarded_append(&mut self.ctx, request),
        }
    }

    fn on_request_received(&mut self, id: RequestId, mut session: Session, mut request: Request) {
        self.stop.on_request(self.ctx.rt.now, id.connection, &request);
        for arrival in request.arrivals_mut() {
            self.ctx.rt.abandonment.on_arrival(self.ctx.rt.now, id.connection, arrival);
        }
        session.may_send_other_name =
            self.ctx.meta.cluster().version() >= ::metadata::machine::Version::RELEASE_0_6;
        let passes = self.intake.passes(&mut self.ctx, &session, &request);
        if intake::precedes_batches(&request) || (!passes && intake::has_batches(&request)) {
            let user = types::UserTag::of(&session.user);
            self.kafka.produces.switches.expect_batches(&mut self.ctx, id.connection, user);
        }
        if passes {
            requests::start(self, id, &session, request);
        } else {
            self.admit(Inbound::Client(id, session, request));
        }
    }

    fn on_peer_event(&mut self, node: NodeId, event: PeerEvent) {
        let ctx = &mut self.ctx;
        if matches!(event, PeerEvent::Message(Message::ReplicasAudited)) && !ctx.rt.liveness.is_audited(node)
        {
            ctx.emit(InternalEvent::PeerRecovered);
        }
        ctx.rt.liveness.on_event(node, &event, ctx.rt.now);
        match event {
            // A new connection also means that the previous one is gone.
            PeerEvent::Up | PeerEvent::Down => {
                let is_up = matches!(event, PeerEvent::Up);
                let lost = ctx.rt.rpcs.sent_to(node);
                ctx.rt.abandonment.on_link_ended(node);
                ctx.dispatcher().on_peer_connection(node, is_up);
                for rpc in lost {
                    self.on_rpc(node, rpc, None);
                    self.drain();
                }
                self.ctx.emit(InternalEvent::PeerConnection { node, is_up });
            }
            PeerEvent::Request { call, message: Message::Append(append) } => {
                let receipt = ctx.rt.abandonment.on_forwarded(ctx.rt.now, node);
                self.admit(Inbound::Forwarded(ForwardedAppend { node, call, append, receipt }));
            }
            PeerEvent::Request { call, message } => self.admit(Inbound::Peer(node, call, message)),
            PeerEvent::Response { rpc, message } => self.on_rpc(node, rpc, Some(message)),
            PeerEvent::RpcFailed { rpc } => self.on_rpc(node, rpc, None),
            PeerEvent::Message(Message::Raft(messages)) => ctx.dispatcher().on_raft_messages(node, messages),
            PeerEvent::Message(Message::RaftBulk(message)) => {
                ctx.dispatcher().on_raft_messages(node, [message])
            }
            PeerEvent::Message(Message::AssignmentChanged(changed)) => {
                self.groups.on_assignment_notification(deps!(self, groups), node, &changed)
            }
            PeerEvent::Message(Message::FollowDropped) => ctx.follower.on_polls_dropped(node),
            PeerEvent::Message(Message::Loads(loads)) => self.maintenance.on_load_report(&self.ctx, loads),
            PeerEvent::Message(_) | PeerEvent::StatusChanged { .. } => {}
        }
        self.drain();
    }

    fn on_peer_request(&mut self, node: NodeId, call: CallId, message: Message) {
        let ctx = &mut self.ctx;
        match message {
            Message::Replica(request) => {
                ctx.replicas.on_peer_request(&mut ctx.rt, &ctx.meta, node, call, request)
            }
            Message::Copy(order) => self.maintenance.repair_mut().on_order(ctx, node, call, order),
            Message::CopyCharge { bytes } => self.maintenance.repair_mut().on_charge(ctx, node, call, bytes),
            Message::Newcomer(question) => ctx.rt.respond(node, call, self.writer.confirm_newcomer(question)),
            Message::SwitchBarrier(barrier) => {
                self.kafka.produces.switches.on_barrier(ctx, node, call, barrier)
            }
            Message::Watermark(poll) => self.reader.on_watermark_request(ctx, &self.writer, node, call, poll),
            Message::MemberHeartbeats(_)
            | Message::MemberCommit(_)
            | Message::OffsetCommit(_)
            | Message::Members(_)
            | Message::Evict { .. }
            | Message::Positions(_)
            | Message::Readers(_) => {
                self.groups.on_peer_request(deps!(self, groups), node, call, message);
            }
            Message::KafkaGroup { group, topic } => {
                ctx.rt.respond(node, call, self.kafka_groups.report(ctx, &group, &topic))
            }
            Message::ConfirmClosed { topic, undeletes } => {
                ctx.rt.respond(node, call, crate::maintenance::confirm_closed(ctx, topic, undeletes))
            }
            Message::Transaction(question) => self.transactions.on_question(ctx, node, call, question),
            Message::Job { kind, .. } if balancer::calls::KINDS.contains(&kind) => {
                self.balancer.on_request(ctx, node, call, message)
            }
            Message::Job { kind, .. } if kind >= FIRST_ADMIN_KIND => {
                calls::on_request(&mut self.admin, ctx, node, call, message)
            }
            Message::Job { kind, .. } if share_groups::calls::KINDS.contains(&kind) => {
                self.share_groups.on_job_request(ctx, node, call, message)
            }
            Message::Job { .. } => self.tier.on_request(ctx, node, call, message),
            Message::Survey(survey) => self.recovery.on_survey(ctx, node, call, &survey),
            _ => ctx.dispatcher().on_request(node, call, message),
        }
    }

    /// `response` is `None` if the RPC failed.
    fn on_rpc(&mut self, node: NodeId, rpc: RpcId, response: Option<Message>) {
        let ctx = &mut self.ctx;
        match ctx.rt.rpcs.take(node, rpc) {
            Some(Rpc::Metadata(tag)) => ctx.dispatcher().on_rpc(node, rpc, tag, response),
            Some(Rpc::Replica(tag)) => ctx.replicas.on_rpc(&mut ctx.rt, node, tag, response),
            Some(Rpc::Write(tag)) => self.writer.on_rpc(ctx, rpc, tag, response),
            Some(Rpc::Newcomer(tag)) => self.writer.on_newcomer_rpc(ctx, tag, response),
            Some(Rpc::Switch(tag)) => {
                self.kafka.produces.on_switch_answer(deps!(self, kafka), node, tag, response.as_ref())
            }
            Some(Rpc::Read(tag)) => self.reader.on_rpc(ctx, &self.writer, rpc, tag, response),
            Some(Rpc::Groups(tag)) => self.groups.on_rpc(deps!(self, groups), tag, response),
            Some(Rpc::Close(tag)) => self.maintenance.closer_mut().on_rpc(ctx, node, tag, response),
            Some(Rpc::Copy(tag)) => self.maintenance.repair_mut().on_rpc(ctx, node, tag, response),
            Some(Rpc::Recovery) => self.recovery.on_rpc(ctx, node, rpc, response),
            Some(Rpc::Job(tag)) => self.complete_job(tag, response),
            None => {}
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        let ctx = &mut self.ctx;
        match timer {
            Timer::Metadata(tag) => ctx.dispatcher().on_timer(tag),
            Timer::Replica(tag) => ctx.replicas.on_timer(&mut ctx.rt, &ctx.meta, tag),
            Timer::Auth => self.auth.on_timer(ctx),
            Timer::SeedUsers => self.auth.seeder.propose_missing(ctx),
            Timer::Write(tag) => self.writer.on_timer(ctx, tag),
            Timer::Read(tag) => self.reader.on_timer(ctx, &self.writer, tag),
            Timer::KafkaProduce => self.kafka.produces.on_timer(deps!(self, kafka)),
            Timer::Switch(tag) => {
                self.kafka.produces.switches.on_timer(ctx, tag, self.auth.logins.oldest_implicit())
            }
            Timer::Ledgers => self.kafka.ledgers.on_timer(deps!(self, kafka)),
            Timer::KafkaFetch(tag) => self.kafka.fetches.on_timer(deps!(self, kafka), tag.0),
            Timer::Health => {
                self.health.on_timer(ctx).into_iter().for_each(|(node, it)| self.on_peer_event(node, it))
            }
            Timer::KafkaGroups(tag) => self.kafka_groups.on_timer(ctx, tag),
            Timer::Share(tag) => self.share_groups.on_timer(deps!(self, share_groups), tag),
            Timer::Transactions(tag) => self.transactions.on_timer(ctx, &mut self.writer, tag),
            Timer::Groups(tag) => self.groups.on_timer(deps!(self, groups), tag),
            // Nothing may be sealed or deleted because of metadata that no longer advances.
            Timer::Maintenance(_) if ctx.rt.is_suspended() => {}
            Timer::Maintenance(tag) => self.maintenance.on_timer(deps!(self, maintenance), tag),
            Timer::Job(tag) => self.complete_job(tag, ()),
            Timer::Admin(tag) => self.admin.on_timer(deps!(self, admin), tag),
            Timer::Violations => self.diagnosis.on_timer(ctx),
            Timer::Stop => stop::advance(self),
            Timer::Control => self.control.on_timer(ctx),
            Timer::Recovery(tag) => self.recovery.on_timer(ctx, tag),
            Timer::Gate => self.intake.release(ctx).into_iter().for_each(|request| self.on_request(request)),
            Timer::EvictTopics | Timer::RestrictVnode => {
                gate::evict(ctx, &self.writer, &self.reader, &self.groups, &timer)
            }
        }
    }

    fn on_completion(&mut self, completion: Completion) {
        let ctx = &mut self.ctx;
        match completion {
            Completion::Event(event) => self.broadcast(&event),
            Completion::Lifecycle(report) => self.on_lifecycle(report),
            Completion::Replica { source, tag, response } => match tag {
                Io::Replica(tag) => {
                    ctx.replicas.finish_peer_request(&mut ctx.rt, tag, response.into_store_reply())
                }
                Io::Write(tag) => self.writer.on_replica(ctx, source, tag, response),
                Io::Read(tag) => self.reader.on_replica(ctx, &self.writer, source, tag, response),
                Io::Groups(tag) => self.groups.on_replica(deps!(self, groups), source, tag, response),
                Io::Maintenance(tag) => {
                    self.maintenance.on_replica(deps!(self, maintenance), source, tag, response)
                }
                Io::Recovery(segment) => self.recovery.on_replica(ctx, segment, &response.into_store_reply()),
                Io::Job(tag) => self.complete_job(tag, response),
                Io::Admin(tag) => self.admin.on_replica(ctx, source.expect_node(), tag, response),
            },
            Completion::Append(Requester::Client(id), result) => {
                produce::on_appended(ctx, &mut self.id_requests, id, result)
            }
            Completion::Append(Requester::Kafka { id, index }, result) => {
                self.kafka.produces.on_appended(ctx, (id, index), result)
            }
            // If the transaction stays open, its coordinator is asked again.
            Completion::Append(Requester::Overdue(_), _) => {}
            Completion::Append(Requester::Marker(number), result) => {
                self.transactions.on_marker(ctx, number, result.is_ok())
            }
            Completion::Append(Requester::Peer { node, call, index }, result) => {
                self.writer.on_forwarded_result(ctx, (node, call), index, result)
            }
            Completion::Proposal(tag, result) => match tag {
                Proposal::Ignore => {}
                Proposal::Write(tag) => self.writer.on_proposal(ctx, tag, result),
                Proposal::KafkaGroups(tag) => self.kafka_groups.on_proposal(ctx, tag, result),
                Proposal::Transactions(tag) => self.transactions.on_proposal(ctx, tag, result),
                Proposal::Lookup(tag) => self.kafka.fetches.on_proposal(ctx, tag.0, &result),
                Proposal::Ledger(tag) => {
                    self.kafka.ledgers.scans.on_proposal(deps!(self, kafka), tag.0, result.is_ok())
                }
                Proposal::ProducerSnapshot(tag) => {
                    self.writer.on_snapshot_proposal(ctx, tag.0, result.is_ok())
                }
                Proposal::Mark(tag) => self.kafka.produces.kinds.on_proposal(ctx, tag, result),
                Proposal::Groups(tag) => self.groups.on_proposal(deps!(self, groups), tag, result),
                Proposal::OffsetsExpiry(tag) => crate::groups::on_offsets_expired(ctx, tag, &result),
                Proposal::Maintenance(tag) => {
                    self.maintenance.on_proposal(deps!(self, maintenance), tag, result)
                }
                Proposal::Control(tag) => self.control.on_proposal(ctx, tag, result),
                Proposal::Job(tag) => self.complete_job(tag, result),
                Proposal::Admin(tag) => self.admin.on_proposal(ctx, tag, result),
            },
            Completion::ClusterProposal(tag, result) => match tag {
                ClusterProposal::Ignore => {}
                ClusterProposal::Auth(tag) => self.auth.on_cluster_proposal(ctx, tag, result),
                ClusterProposal::Control(tag) => self.control.on_cluster_proposal(ctx, tag, result),
                ClusterProposal::Job(tag) => self.complete_job(tag, result),
                ClusterProposal::Admin(tag) => admin::on_cluster_proposal(ctx, tag, result),
            },
            Completion::LocalRequest(call, it) => self.on_peer_request(self.ctx.rt.config.node, call, *it),
            Completion::LocalResponse(rpc, it) => self.on_rpc(self.ctx.rt.config.node, rpc, Some(*it)),
            Completion::JobRequest(id, session, request) => {
                self.admit_from_job(Inbound::Client(id, *session, *request))
            }
            Completion::Call(call) => match *call {
                (Call::Metadata(tag), result) => ctx.dispatcher().on_call(tag, result),
                (Call::KafkaGroups(tag), result) => self.kafka_groups.on_call(ctx, tag, result),
                (Call::Confirm(tag), result) => self.writer.on_call(ctx, tag, result),
                (Call::HeldBatch(tag), result) => self.kafka.produces.on_confirmation(ctx, tag, result),
                (Call::Overdue(tag), result) => self.kafka.ledgers.on_call(deps!(self, kafka), tag, result),
                (Call::Transactions(tag), result) => self.transactions.on_call(ctx, tag, result),
                (Call::Groups(tag), result) => self.groups.on_call(deps!(self, groups), tag, result),
                (Call::Job(call), result) => self.complete_job(call.tag, result),
                (Call::Admin(tag), result) => self.admin.on_call(deps!(self, admin), tag, result),
            },
            Completion::Read(tag, outcome) => match tag {
                ReadTag::Native(tag) => self.consumers.on_read(deps!(self, consume), tag, outcome),
                ReadTag::Kafka(id, tag) => self.kafka.fetches.on_read(deps!(self, kafka), id, tag, outcome),
                ReadTag::Ledger(range) => self.kafka.ledgers.scans.on_read(deps!(self, kafka), range),
                ReadTag::Share(line) => self.share_groups.on_woken(deps!(self, share_groups), line),
                ReadTag::Groups(tag) => self.groups.on_read(deps!(self, groups), tag, outcome),
            },
            Completion::Job(tag, result) => self.resume_job(tag, result),
            Completion::Commit(id, result) => self.groups.on_commit(deps!(self, groups), id, result),
            Completion::Barrier { tag, confirmed } => match tag {
                Barrier::Quorum(_) | Barrier::Permissions => {}
                Barrier::ProducerState(range) => self.writer.on_barrier(ctx, range, confirmed),
                Barrier::KafkaProducers(range, ticket) => {
                    self.writer.on_kafka_barrier(ctx, range, ticket, confirmed)
                }
                Barrier::Access(scope) => self.intake.access.on_barrier(ctx, scope, confirmed),
                Barrier::KafkaCommit(scope) => self.kafka_groups.on_commit_barrier(ctx, scope, confirmed),
                Barrier::KafkaSequence(scope) => self.kafka.produces.on_barrier(ctx, scope, confirmed),
                Barrier::KafkaGroupAccess(scope) => self.kafka_groups.on_barrier(ctx, scope, confirmed),
                Barrier::Transactions(scope) => self.transactions.on_barrier(ctx, scope, confirmed),
                Barrier::LostTransaction(scope) => {
                    self.kafka.ledgers.on_barrier(deps!(self, kafka), scope, confirmed)
                }
                Barrier::Name(scope) => self.intake.names.on_barrier(ctx, scope, confirmed),
                Barrier::Switch(vnode) => {
                    self.kafka.produces.switches.on_metadata_refreshed(vnode, confirmed)
                }
                Barrier::Login(scope) => self.auth.logins.on_barrier(ctx, scope, confirmed),
                Barrier::Report(scope) => requests::on_report_barrier(self, scope, confirmed),
                Barrier::DeferredFetch(scope) => {
                    self.consumers.on_barrier(deps!(self, consume), scope, confirmed)
                }
                Barrier::DeferredGroupFetch(scope) => {
                    self.groups.on_fetch_barrier(deps!(self, groups), scope, confirmed)
                }
                Barrier::ReplicaLookup | Barrier::Download(_) | Barrier::TopicEnd(_) => {
                    self.reader.on_barrier(ctx, &self.writer, tag, confirmed)
                }
                Barrier::DeferredGroups(scope) => {
                    self.groups.on_barrier(deps!(self, groups), scope, confirmed)
                }
                Barrier::Retention | Barrier::OrphanGc => self.maintenance.on_barrier(ctx, tag, confirmed),
                Barrier::Job(tag) | Barrier::Census(tag) => self.complete_job(tag, confirmed),
                Barrier::DeferredAdmin(scope) => requests::on_required_barrier(self, scope, confirmed),
            },
        }
    }

    fn broadcast(&mut self, event: &InternalEvent) {
        self.auth.on_event(&mut self.ctx, event);
        self.writer.on_event(&mut self.ctx, event);
        self.reader.on_event(&mut self.ctx, &self.writer, event);
        self.consumers.on_event(deps!(self, consume), event);
        self.kafka.on_event(deps!(self, kafka), event);
        self.health.on_event(&mut self.ctx, event);
        self.groups.on_event(deps!(self, groups), event);
        self.maintenance.on_event(deps!(self, maintenance), event);
        self.control.on_event(&mut self.ctx, event);
        self.share_groups.on_event(deps!(self, share_groups), event);
        self.kafka_groups.on_event(&mut self.ctx, event);
        self.transactions.on_event(&mut self.ctx, event);
        self.tier.on_event(&mut self.ctx, event);
        self.balancer.on_event(&mut self.ctx, event);
        self.admin.on_event(deps!(self, admin), event);
        Diagnosis::on_event(&mut self.ctx, event);
        self.intake.on_event(&mut self.ctx, event);
        if let InternalEvent::ClientDisconnected(connection) = event {
            self.waiting.forget(*connection);
            self.stop.forget(*connection);
        }
    }

    fn on_lifecycle(&mut self, report: Lifecycle) {
        let ctx = &mut self.ctx;
        match (report, &mut ctx.rt.phase) {
            (Lifecycle::StoreStarted(count), Phase::Recovering { replicas, .. }) => *replicas = Some(count),
            (Lifecycle::MetadataRecovered, Phase::Recovering { metadata, .. }) => *metadata = true,
            (Lifecycle::VnodeRecovered { vnode, is_untouched }, Phase::Serving) => {
                // A replica that is being written may rightly be ahead of the local metadata.
                if is_untouched && let Some(reason) = maintenance::check_stale_metadata(ctx, Some(vnode)) {
                    return ctx.rt.stop(reason);
                }
                ctx.log(LogEvent::Health(HealthLogEvent::VnodeLoaded { vnode }));
                ctx.emit(InternalEvent::VnodeLoaded);
                ctx.emit(InternalEvent::SnapshotInstalled(vnode));
            }
            (Lifecycle::UnsupportedVersion { group, version }, Phase::Recovering { .. } | Phase::Serving) => {
                ctx.rt.phase = Phase::Suspended;
                let version = version.0;
                let build = ctx.rt.config.build.version().0;
                ctx.log(LogEvent::UnsupportedVersion { group: group_name(group), version, build });
                ctx.rt.out.push(Action::Suspended);
                ctx.emit(InternalEvent::Suspended);
            }
            (Lifecycle::Stop(reason), _) => ctx.rt.stop(reason),
            _ => {}
        }
        // Replicas on disk show that earlier metadata was lost. This check must precede the first Raft vote,
        // because a persisted vote would make the new directory look established.
        if let Phase::Recovering { replicas: Some(replicas), .. } = ctx.rt.phase
            && ctx.bootstrap.awaits_approval()
        {
            match replicas {
                0 => ctx.bootstrap.approve(&mut ctx.rt, &mut ctx.meta, &mut ctx.raft),
                _ => ctx.rt.stop(StopReason::Orphans { replicas }),
            }
        }
    }

    /// Ends recovery if everything is ready, and returns the event that announces it.
    fn try_start_serving(&mut self) -> Option<Completion> {
        let ctx = &mut self.ctx;
        if !matches!(ctx.rt.phase, Phase::Recovering { replicas: Some(_), metadata: true })
            || !self.auth.seeder.may_serve(ctx)
        {
            return None;
        }
        if let Some(reason) = maintenance::check_stale_metadata(ctx, None) {
            ctx.rt.stop(reason);
            return None;
        }
        if !ctx.meta.is_fully_loaded() {
            let unloaded = ctx.meta.unloaded_vnodes().count();
            ctx.log(LogEvent::Health(HealthLogEvent::StartedPartially { unloaded }));
        }
        ctx.rt.phase = Phase::Serving;
        ctx.rt.serving_since = Some(ctx.rt.now);
        ctx.rt.out.push(Action::Ready);
        Some(Completion::Event(InternalEvent::Serving))
    }
}
