//! Broker unit tests, and their harness: one node on two in-memory disks.

mod auto_split;
mod barriers;
mod bounded_steps;
mod budget;
mod certificates;
mod clocks;
mod cluster;
mod commit;
mod corruption;
mod disk;
mod erasure;
mod expiry_order;
mod fetch;
mod fixed_writes;
mod flush_interval;
mod group_states;
mod groups;
mod idempotence;
mod kafka_access;
mod kafka_fetch;
mod lag;
mod late_replies;
mod location;
mod long_history;
mod members;
mod misbehaving_consumers;
mod orphan_gc;
mod policies;
mod produce;
mod ranges;
mod readahead;
mod record_ids;
mod regressions;
mod retention;
mod revocation;
mod round_trip;
mod route_tables;
mod salvage;
mod scrub;
mod segment_lifecycle;
mod settings;
mod share_state;
mod sign_on;
mod split_merge_model;
mod streams;
mod topic_kinds;
mod users;
mod version_mismatch;

use std::any::Any;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use metadata::vnode::Command;
use storage::disk::ErrorKind;
use storage::store::MemoryStore;
use types::record::{Record, RecordScanner};
use types::{Instant, NodeId, WallTime};
use wire::request::{Commit, StreamAck};
use wire::{Payload, Reason};

use crate::api::event::{ConnectionId, Event, RequestId, Volume};
use crate::api::request::{Fetch, FetchFormat, Membership, Produce, Request};
use crate::runtime::tags::maintenance::MaintenanceIo;
use crate::runtime::tags::write::WriteProposal;
use crate::{
    Action, Actions, Config, Fetched, LogEvent, Node, Permissions, Reply, SeedUser, Session, StopReason,
};
use disk::Backend::{self, InMemory, OnDisk};
use disk::{Disk, LogDisk};

/// With the libc allocator, the cluster tests spend half of their time in page faults.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A node, its disks and its recorded outputs.
struct TestBroker {
    node: Node,
    config: Config,
    log: LogDisk,
    raft: Disk,
    now: Instant,
    wall: WallTime,
    last_request: u64,
    replies: Vec<(RequestId, Reply)>,
    log_events: Vec<LogEvent>,
    pushes: Vec<(RequestId, Fetched)>,
    ended_streams: Vec<(RequestId, Reason)>,
    seeded: Vec<String>,
    revoked: Vec<(String, u64)>,
    renewed: Vec<(ConnectionId, Session)>,
    ready: bool,
    has_handed_off: bool,
    stop: Option<StopReason>,
    suspended: bool,
    /// Tasks run at once, unless `holds_tasks` is set.
    tasks: Vec<crate::Task>,
    holds_tasks: bool,
    /// Requests to the location. They run with the disks, unless `holds_objects` is set.
    objects: std::collections::VecDeque<(u64, archive::Request)>,
    holds_objects: bool,
    /// The answers to [`Action::FlushInput`]. They come at once, unless their connection is in `unread`.
    flushes: Vec<(ConnectionId, Instant)>,
    /// The peers whose links the node has asked to keep fast.
    watched: types::collections::SortedSet<NodeId>,
    unread: Vec<ConnectionId>,
    wake_at: Option<Instant>,
    /// Actions addressed to other nodes.
    outgoing: Vec<Action>,
}

impl TestBroker {
    /// A single node that is ready to serve.
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(configure: impl FnOnce(&mut Config)) -> Self {
        Self::new_on(InMemory, configure)
    }

    fn new_on(backend: Backend, configure: impl FnOnce(&mut Config)) -> Self {
        let broker = Self::started(backend, configure);
        assert!(broker.ready, "{:?}", broker.stop);
        assert!(broker.outgoing.is_empty(), "a single node sent peer messages: {:?}", broker.outgoing);
        broker
    }

    /// Starts a node without requiring it to become ready.
    fn started(backend: Backend, configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::new(NodeId(1), 7);
        config.seed_users = test_users().collect();
        // Preallocating a megabyte per file would only slow the tests.
        config.store.preallocate_bytes = (0, 0);
        config.raft_log.file_bytes = 1024 * 1024;
        // Most tests name the vnode of their topics.
        config.automatic_vnodes_max = 1;
        configure(&mut config);
        let mut broker = Self {
            node: match backend {
                InMemory => Node::with_store(config.clone(), Box::<MemoryStore>::default()),
                OnDisk => Node::new(config.clone()),
            },
            config,
            log: LogDisk((backend == OnDisk).then(Disk::default)),
            raft: Disk::default(),
            now: Instant(1_000_000),
            wall: WallTime(1_700_000_000_000),
            last_request: 0,
            replies: Vec::new(),
            log_events: Vec::new(),
            pushes: Vec::new(),
            ended_streams: Vec::new(),
            seeded: Vec::new(),
            revoked: Vec::new(),
            renewed: Vec::new(),
            ready: false,
            has_handed_off: false,
            stop: None,
            suspended: false,
            tasks: Vec::new(),
            holds_tasks: false,
            objects: Default::default(),
            holds_objects: false,
            flushes: Vec::new(),
            watched: Default::default(),
            unread: Vec::new(),
            wake_at: None,
            outgoing: Vec::new(),
        };
        broker.step(Event::Start);
        broker.run_to_idle();
        broker
    }

    /// A ready node with a topic `t`.
    fn with_topic() -> Self {
        Self::with_topic_on(InMemory)
    }

    fn with_topic_on(backend: Backend) -> Self {
        let mut broker = Self::new_on(backend, |_| {});
        assert_eq!(broker.call(create("t")), Reply::DONE);
        broker
    }

    /// Makes deletions final until the node restarts.
    fn disable_trash(&mut self) {
        self.node.ctx.rt.config.set("trash.retention.ms", 0);
    }

    fn backend(&self) -> Backend {
        if self.log.0.is_some() { OnDisk } else { InMemory }
    }

    /// Restarts the node on the same disks. In-flight jobs and replies are lost.
    fn restart(&mut self) {
        self.restart_and_run_jobs(0);
        self.run_to_idle();
    }

    /// Restarts the node and runs at most `jobs` disk jobs.
    fn restart_and_run_jobs(&mut self, jobs: usize) {
        self.log.0.iter_mut().for_each(Disk::crash);
        self.raft.crash();
        self.config.seed += 1;
        self.node = match (self.node.ctx.replicas.store() as &dyn Any).downcast_ref::<MemoryStore>() {
            Some(store) => Node::with_store(self.config.clone(), Box::new(store.clone())),
            None => Node::new(self.config.clone()),
        };
        self.tasks.clear();
        self.objects.clear();
        self.replies.clear();
        self.ready = false;
        self.has_handed_off = false;
        self.step(Event::Start);
        self.run_jobs(jobs);
    }

    /// Runs at most `jobs` disk jobs and returns the unused budget.
    fn run_jobs(&mut self, mut jobs: usize) -> usize {
        while jobs > 0 {
            let raft = self.raft.run_one().map(|done| Event::Disk(Volume::Raft, done));
            let next =
                raft.or_else(|| self.log.0.as_mut()?.run_one().map(|done| Event::Disk(Volume::Log, done)));
            let Some(event) = next else { break };
            jobs -= 1;
            self.step(event);
        }
        jobs
    }

    fn step(&mut self, event: Event) {
        // Tests edit the configuration of running nodes.
        self.node.ctx.dispatcher().reload_defaults();
        let mut actions = std::mem::take(&mut self.node.ctx.rt.out);
        self.node.step(self.now, Event::WallClock(self.wall), &mut actions);
        self.node.step(self.now, event, &mut actions);
        self.node.flush(&mut actions);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Actions) {
        for action in actions {
            match action {
                Action::Reply { id, reply } => self.replies.push((id, reply)),
                Action::Disk(Volume::Log, job) => self.log.jobs.push_back(job),
                Action::Disk(Volume::Raft, job) => self.raft.jobs.push_back(job),
                Action::Compute { task, .. } => self.tasks.push(task),
                Action::Object { id, request, .. } => self.objects.push_back((id, request)),
                Action::WakeAt(at) => self.wake_at = Some(at),
                Action::Ready => self.ready = true,
                Action::Suspended => self.suspended = true,
                Action::RaiseFormat(format) => self.config.format = format,
                Action::Stop(stop) => self.stop = Some(stop),
                Action::Log(log_event) => self.log_events.push(log_event),
                Action::Push { stream, fetched } => self.pushes.push((stream, fetched)),
                Action::StreamEnded { stream, reason } => self.ended_streams.push((stream, reason)),
                Action::FlushInput { connection, before } => self.flushes.push((connection, before)),
                Action::WatchPeer(node) => _ = self.watched.insert(node),
                Action::UserSeeded { user } => self.seeded.push(user.to_string()),
                Action::SessionRenewed { connection, session } => self.renewed.push((connection, session)),
                Action::SessionsRevoked { user, revision } => self.revoked.push((user.to_string(), revision)),
                Action::HandoffComplete => self.has_handed_off = true,
                Action::Redirect { .. } | Action::SetQuotas(_) | Action::LimitConnections(_) => {}
                Action::Send { .. }
                | Action::SendRequest { .. }
                | Action::SendResponse { .. }
                | Action::SetPeers(_) => {
                    self.outgoing.push(action);
                }
            }
        }
        let is_read = |(connection, _): &mut (ConnectionId, Instant)| !self.unread.contains(connection);
        for (connection, before) in Vec::from_iter(self.flushes.extract_if(.., is_read)) {
            self.step(Event::InputFlushed { connection, before });
        }
        while !self.holds_tasks
            && let Some(task) = self.tasks.pop()
        {
            // This loop runs the tasks that follow too. A long chain of them would otherwise overflow the stack.
            self.holds_tasks = true;
            self.step(Event::Computed(task.run()));
            self.holds_tasks = false;
        }
    }

    /// Finishes the tasks that are held, newest first. Those that follow from them are held in turn.
    fn run_held_tasks(&mut self) {
        self.run_to_idle();
        for task in std::mem::take(&mut self.tasks).into_iter().rev() {
            self.step(Event::Computed(task.run()));
        }
        self.run_to_idle();
    }

    /// Runs both disks until they are idle.
    fn run_to_idle(&mut self) {
        loop {
            if let Some(completion) = self.raft.run_one() {
                self.step(Event::Disk(Volume::Raft, completion));
            } else if let Some(completion) = self.log.0.as_mut().and_then(Disk::run_one) {
                self.step(Event::Disk(Volume::Log, completion));
            } else if !self.holds_objects
                && let Some((id, request)) = self.objects.pop_front()
            {
                self.step(Event::Object { id, result: location::perform(request) });
            } else {
                return;
            }
        }
    }

    /// Advances the clock and fires every due timer.
    fn advance(&mut self, time: Duration) {
        let until = self.now.plus(time);
        while let Some(at) = self.wake_at
            && at <= until
        {
            self.now = self.now.max(at);
            self.step(Event::Timer);
            self.run_to_idle();
        }
        self.now = until;
    }

    /// Sends without waiting.
    fn send_as(&mut self, permissions: Permissions, request: Request) -> RequestId {
        self.last_request += 1;
        let id = RequestId { connection: ConnectionId(1), number: self.last_request };
        let session = self.session(&user_with(permissions));
        self.step(Event::Request { id, session, request });
        id
    }

    /// Sends a request as part of an event batch, which the next step flushes.
    fn send_without_flush(&mut self, request: Request) -> RequestId {
        self.last_request += 1;
        let id = RequestId { connection: ConnectionId(1), number: self.last_request };
        let session = self.session(&user_with(Permissions { admin: true, ..Permissions::default() }));
        let mut actions = Actions::new();
        self.node.step(self.now, Event::Request { id, session, request }, &mut actions);
        self.perform(actions);
        id
    }

    /// A session at the user's current revision, or an invalid one if the node does not know the user yet.
    fn session(&self, user: &str) -> Session {
        let revision = self.node.ctx.meta.cluster().user(user).map_or(0, |user| user.revision.0);
        Session::new(user.into(), revision)
    }

    fn send(&mut self, request: impl Into<Request>) -> RequestId {
        self.send_as(Permissions { admin: true, ..Permissions::default() }, request.into())
    }

    /// Takes the reply to `id`, if it has arrived.
    fn reply(&mut self, id: RequestId) -> Option<Reply> {
        let at = self.replies.iter().position(|(reply_id, _)| *reply_id == id)?;
        Some(self.replies.remove(at).1)
    }

    /// Sends a request as an admin, runs the disks and returns the reply.
    fn call(&mut self, request: impl Into<Request>) -> Reply {
        let id = self.send(request.into());
        self.run_to_idle();
        self.reply(id).expect("the reply arrives once the disks are idle")
    }

    /// Sends a request in `session`, runs the disks and returns the reply.
    fn call_in_session(&mut self, session: &Session, request: Request) -> Reply {
        self.last_request += 1;
        let id = RequestId { connection: ConnectionId(1), number: self.last_request };
        self.step(Event::Request { id, session: session.clone(), request });
        self.run_to_idle();
        self.reply(id).expect("the reply arrives once the disks are idle")
    }

    fn call_as(&mut self, permissions: Permissions, request: Request) -> Reply {
        let id = self.send_as(permissions, request);
        self.run_to_idle();
        self.reply(id).expect("the reply arrives once the disks are idle")
    }

    /// Commits a metadata command directly, without a client request.
    fn apply_command(&mut self, command: &Command) {
        let ctx = &mut self.node.ctx;
        ctx.propose_bytes(crate::metadata::FIRST_VNODE, None, &command.encode());
        ctx.dispatcher().drain();
        let actions = std::mem::take(&mut self.node.ctx.rt.out);
        self.perform(actions);
        self.run_to_idle();
    }

    /// The first range of the topic `t`.
    fn root_range(&self) -> types::RangeId {
        let (topic, _) = self.node.ctx.meta.topic_by_name(&types::TopicName::new(b"t").unwrap()).unwrap();
        types::RangeId { topic, seq: types::RangeSeq(0) }
    }

    /// Tells the writer that its registration succeeded, whatever the metadata says.
    fn report_registered(&mut self, segment: types::SegmentId) {
        let tag = WriteProposal::Register { segment, base: types::Offset::ZERO };
        self.node.writer.on_proposal(&mut self.node.ctx, tag, Ok(metadata::vnode::Reply::SegmentRegistered));
        self.step(Event::Timer);
    }

    /// Quarantines a replica, as the store would after a failure.
    fn quarantine(&mut self, segment: types::SegmentId, reason: storage::store::FailReason) {
        let quarantine = storage::store::Request::Quarantine { segment, reason };
        self.node.ctx.submit_to_store(MaintenanceIo::Quarantine(segment), quarantine);
        self.step(Event::Timer);
        self.run_to_idle();
    }

    fn fetch_page(&mut self, request: Fetch) -> Page {
        match self.call(Request::Fetch(request)) {
            Reply::Fetched(fetched) => Page::decode(fetched),
            reply => panic!("{reply:?}"),
        }
    }
}

/// A fetch reply with its record values decoded.
#[derive(Debug, PartialEq, Eq)]
struct Page {
    values: Vec<String>,
    cursor: Bytes,
}

impl Page {
    fn decode(fetched: Fetched) -> Self {
        let joined: Vec<u8> =
            fetched.slices.iter().flat_map(|slice| slice.batch.decompressed().unwrap().to_vec()).collect();
        let mut reader = types::codec::Reader::new(joined.clone().into());
        let values: Vec<String> = RecordScanner::new(&joined)
            .map(|_| Record::decode(&mut reader).unwrap())
            .map(|record| String::from_utf8(record.value.to_vec()).unwrap())
            .collect();
        assert_eq!(values.len(), fetched.count as usize);
        Self { values, cursor: fetched.cursor }
    }
}

/// One user for each combination of permissions.
fn test_users() -> impl Iterator<Item = SeedUser> {
    let each = [false, true];
    each.into_iter().flat_map(move |admin| {
        each.into_iter().flat_map(move |produce| {
            each.into_iter().map(move |consume| {
                let permissions = Permissions { admin, produce, consume };
                SeedUser { name: user_with(permissions).into(), hash: "$test$".into(), permissions }
            })
        })
    })
}

fn user_with(Permissions { admin, produce, consume }: Permissions) -> String {
    format!("admin-{admin}-produce-{produce}-consume-{consume}")
}

fn produced(count: u32) -> Reply {
    Payload::Stored(count).into()
}

fn failed(reason: Reason) -> Reply {
    Reply::Failed(reason)
}

fn name(text: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(text.as_bytes()))
}

fn create(topic: &'static str) -> Request {
    Request::Wire(wire::Request::CreateTopic { topic: name(topic), keyspace_bits: 16 })
}

fn produce(topic: &'static str, values: &[&str]) -> Request {
    let mut records = BytesMut::new();
    for value in values {
        let value = Bytes::copy_from_slice(value.as_bytes());
        Record { key: None, value, timestamp: 0, headers: Vec::new() }.encode(&mut records);
    }
    Request::Produce(Produce::new(name(topic), records.freeze(), u32::try_from(values.len()).unwrap()))
}

/// Records with keys, as (key, value).
fn produce_keyed(topic: &'static str, records: &[(&str, &str)]) -> Request {
    let mut out = BytesMut::new();
    for (key, value) in records {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let value = Bytes::copy_from_slice(value.as_bytes());
        Record { key: Some(key), value, timestamp: 0, headers: Vec::new() }.encode(&mut out);
    }
    let count = u32::try_from(records.len()).unwrap();
    Request::Produce(Produce::new(name(topic), out.freeze(), count))
}

fn subscription(consumer: Membership, window: u32, max: u32) -> crate::Subscribe {
    crate::Subscribe { consumer, window, max, notices: false, stops_at_loss: false, process: None }
}

fn split(range: u64) -> Request {
    Request::Wire(wire::Request::SplitRange { topic: name("t"), range })
}

fn merge(a: u64, b: u64) -> Request {
    Request::Wire(wire::Request::MergeRanges { topic: name("t"), a, b })
}

fn leave(member: &'static str) -> Request {
    wire::Request::LeaveGroup { topic: name("t"), group: name("g"), member: name(member) }.into()
}

fn stream_ack(Membership { topic, group, member }: Membership, cursor: Option<Bytes>, count: u32) -> Request {
    wire::Request::StreamAck(StreamAck { topic, group, member, cursor, count }).into()
}

fn member(group: &'static str, member: &'static str) -> Membership {
    Membership { topic: name("t"), group: name(group), member: name(member) }
}

fn fetch(topic: &'static str) -> Fetch {
    Fetch {
        topic: name(topic),
        cursor: None,
        group: None,
        member: None,
        max: 0,
        wait_ms: 0,
        format: FetchFormat::Records,
        scan: None,
        stops_at_loss: false,
    }
}

fn commit(topic: &'static str, group: &'static str, cursor: &Bytes) -> Request {
    Request::Wire(wire::Request::Commit(Commit {
        topic: name(topic),
        group: name(group),
        cursor: Some(cursor.clone()),
    }))
}

const NO_PERMISSIONS: Permissions = Permissions { admin: false, produce: false, consume: false };
