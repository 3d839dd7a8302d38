//! The multi-node test harness, and tests of joining and metadata replication.

mod abandoned_writes;
mod admin_order;
mod admission;
mod awaited_seals;
mod balancing;
mod blocked_groups;
mod census;
mod commit_bounds;
mod compaction;
mod constraints;
mod corruption;
mod dead_letters;
mod dead_nodes;
mod dead_vnode;
mod default_users;
mod deletion;
mod disk_balance;
mod explain;
mod explain_outages;
mod false_end;
mod forced;
mod forwarding;
mod freshness;
mod group_verdicts;
mod hand_over;
mod hidden_topics;
mod idle_peers;
mod idle_ranges;
mod idle_writers;
mod import;
mod interrupted_repair;
mod isr;
mod kafka_fetch;
mod kafka_groups;
mod kafka_metadata;
mod kafka_offsets;
mod kafka_produce;
mod kafka_producers;
mod kafka_splits;
mod key_order_config;
mod lag;
mod leader_calls;
mod leader_fencing;
mod leader_search;
mod ledgers;
mod maintenance;
mod many_ranges;
mod member_progress;
mod members;
mod missing_replicas;
mod moves;
mod offsets;
mod operator;
mod ordered_copies;
mod partial_orphans;
mod partial_partition;
mod partial_views;
mod permission_expiry;
mod placement;
mod positions;
mod prepared_segment;
mod primary_balance;
mod races;
mod readahead;
mod reassignment;
mod recovery;
mod redundancy;
mod regressions;
mod remote_positions;
mod remote_reads;
mod repair;
mod replicas;
mod requested_cuts;
mod ring;
mod rolling_restart;
mod rounds;
mod scattered_damage;
mod settings;
mod share_fetch;
mod sick_nodes;
mod skip;
mod stale_deletion;
mod stale_views;
mod streams;
mod stuck_ranges;
mod switches;
mod tier_reads;
mod tiering;
mod topic_health;
mod topic_limits;
mod torn_tail;
mod transactions;
mod trash;
mod ungrouped_readers;
mod upgrade;
mod upkeep;
mod vnode_balance;
mod voter_zones;
mod wake_ups;
mod write_guards;
mod write_order;
mod zones;

use std::collections::VecDeque;

use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, TopicName};

use super::*;
use crate::api::config::BootstrapMode;
use crate::api::event::{CallId, PeerEvent, RpcId};
use crate::api::request::NewPassword;
use crate::metadata::{CLUSTER, FIRST_VNODE};
use crate::test_hooks::TestHooks;
use crate::write::placement::{avoid, eligible_nodes, placement_needs, preferred_primary};

/// Selects messages by sender, receiver and content.
type MessageFilter = Box<dyn Fn(usize, usize, &peer::Message) -> bool>;

/// Nodes and the connections between them.
struct Cluster {
    nodes: Vec<TestBroker>,
    /// Connected pairs, lower index first.
    links: SortedSet<(usize, usize)>,
    in_flight: VecDeque<(usize, NodeId, PeerEvent)>,
    /// Every RPC request and reply sent between nodes.
    rpc_log: Vec<peer::Message>,
    calls: SortedMap<CallId, (usize, RpcId)>,
    next_call: u64,
    /// A node whose disks are stalled.
    stalled_disk: Option<usize>,
    /// A node whose observe requests are dropped for every Raft group except the first vnode.
    observes_only_first_vnode: Option<usize>,
    /// A vnode whose observe requests fail.
    unobservable: Option<types::VnodeId>,
    hold: Option<MessageFilter>,
    /// The messages that `hold` has delayed, with their senders.
    held: Vec<(usize, Action)>,
}

impl Cluster {
    /// A newly bootstrapped single-node cluster.
    fn new_with(configure: impl FnOnce(&mut Config)) -> Self {
        Self::new_on(InMemory, configure)
    }

    fn new_on(backend: Backend, configure: impl FnOnce(&mut Config)) -> Self {
        let first = TestBroker::started(backend, |config| {
            set_identity(config, 0);
            configure(config);
        });
        let links = SortedSet::new();
        let in_flight = VecDeque::new();
        let calls = SortedMap::new();
        Self {
            nodes: vec![first],
            links,
            in_flight,
            rpc_log: Vec::new(),
            calls,
            next_call: 0,
            stalled_disk: None,
            observes_only_first_vnode: None,
            unobservable: None,
            hold: None,
            held: Vec::new(),
        }
    }

    /// A fully connected cluster of `count` ready nodes.
    fn with_nodes(count: usize) -> Self {
        Self::with_nodes_on(InMemory, count)
    }

    fn with_nodes_on(backend: Backend, count: usize) -> Self {
        Self::with_configured_nodes(backend, count, |_| {})
    }

    fn with_configured_nodes(backend: Backend, count: usize, configure: fn(&mut Config)) -> Self {
        let mut cluster = Self::new_on(backend, configure);
        for _ in 1..count {
            cluster.join_with(configure);
        }
        cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
        let voters = count.min(3);
        cluster.wait_until("the Raft groups have all their voters", |cluster| {
            [CLUSTER, FIRST_VNODE].iter().all(|group| cluster.voters(*group) == voters)
        });
        cluster
    }

    /// Adds a node that is connected to all others.
    fn join(&mut self) -> usize {
        self.join_with(|_| {})
    }

    fn join_with(&mut self, configure: impl FnOnce(&mut Config)) -> usize {
        let at = self.nodes.len();
        self.nodes.push(TestBroker::started(self.nodes[0].backend(), |config| {
            set_identity(config, at);
            config.bootstrap = BootstrapMode::Join;
            configure(config);
        }));
        for other in 0..at {
            self.connect(other, at);
        }
        at
    }

    /// Adds a node that is connected only to `other`.
    fn join_via(&mut self, other: usize) -> usize {
        let at = self.nodes.len();
        self.nodes.push(TestBroker::started(self.nodes[0].backend(), |config| {
            set_identity(config, at);
            config.bootstrap = BootstrapMode::Join;
        }));
        self.connect(other, at);
        at
    }

    fn connect(&mut self, one: usize, other: usize) {
        if self.links.insert((one.min(other), one.max(other))) {
            self.in_flight.push_back((one, id(other), PeerEvent::Up));
            self.in_flight.push_back((other, id(one), PeerEvent::Up));
        }
    }

    fn disconnect(&mut self, one: usize, other: usize) {
        if self.links.remove(&(one.min(other), one.max(other))) {
            let between = |to: usize, from: NodeId| {
                (to == one && from == id(other)) || (to == other && from == id(one))
            };
            self.in_flight.retain(|(to, from, _)| !between(*to, *from));
            self.in_flight.push_back((one, id(other), PeerEvent::Down));
            self.in_flight.push_back((other, id(one), PeerEvent::Down));
        }
    }

    fn isolate(&mut self, node: usize) {
        (0..self.nodes.len()).filter(|other| *other != node).for_each(|other| self.disconnect(node, other));
    }

    fn reconnect(&mut self, node: usize) {
        (0..self.nodes.len()).filter(|other| *other != node).for_each(|other| self.connect(node, other));
    }

    /// Reconnects a node and lets it notice, but delivers no message from its peers yet.
    fn reconnect_without_catching_up(&mut self, node: usize) {
        self.deliver_all();
        self.reconnect(node);
        for (to, from, event) in std::mem::take(&mut self.in_flight) {
            self.nodes[to].step(Event::Peer(from, event));
        }
    }

    /// Restarts a node on the same disks.
    fn restart(&mut self, node: usize) {
        self.restart_without_recovery(node);
        self.nodes[node].run_to_idle();
    }

    /// Restarts a node without running any of its disk jobs.
    fn restart_without_recovery(&mut self, node: usize) {
        self.isolate(node);
        self.nodes[node].outgoing.clear();
        let incarnation = &mut self.nodes[node].config.identity.incarnation;
        *incarnation = Incarnation(incarnation.0 + 1);
        self.nodes[node].restart_and_run_jobs(0);
        self.reconnect(node);
    }

    /// Delivers messages and runs the disks until the cluster is idle.
    fn deliver_all(&mut self) {
        for _ in 0..300_000 {
            for from in 0..self.nodes.len() {
                if self.stalled_disk != Some(from) {
                    self.nodes[from].run_to_idle();
                }
                for action in std::mem::take(&mut self.nodes[from].outgoing) {
                    self.route(from, action);
                }
            }
            let Some((to, from, event)) = self.in_flight.pop_front() else { return };
            self.nodes[to].step(Event::Peer(from, event));
        }
        panic!("the cluster never becomes idle: {:?}", self.rpc_log.last_chunk::<4>());
    }

    /// Delays the matching messages until [`Self::release`].
    fn hold(&mut self, filter: impl Fn(usize, usize, &peer::Message) -> bool + 'static) {
        self.hold = Some(Box::new(filter));
    }

    /// Sends the delayed messages. Panics if there are none.
    fn release(&mut self) {
        assert!(!self.held.is_empty(), "no message was held");
        self.hold = None;
        for (from, action) in std::mem::take(&mut self.held) {
            self.route(from, action);
        }
    }

    /// Answers the last held proposal in place of the leader.
    fn answer_proposal(&mut self, reply: peer::message::ProposeReply) {
        let Some(&(node, Action::SendRequest { to, rpc, .. })) = self.held.last() else {
            panic!("no proposal is held")
        };
        self.in_flight.push_back((
            node,
            to,
            PeerEvent::Response { rpc, message: peer::Message::ProposeReply(reply) },
        ));
        self.deliver_all();
    }

    fn route(&mut self, from: usize, action: Action) {
        let index_of = |to: NodeId| usize::try_from(to.0 - 1).unwrap();
        let linked = |links: &SortedSet<_>, to: usize| links.contains(&(from.min(to), from.max(to)));
        if let Action::Send { to, message }
        | Action::SendRequest { to, message, .. }
        | Action::SendResponse { to, message, .. } = &action
            && self.hold.as_ref().is_some_and(|hold| hold(from, index_of(*to), message))
        {
            return self.held.push((from, action));
        }
        if let Action::SendRequest { message, .. } | Action::SendResponse { message, .. } = &action {
            self.rpc_log.push(message.clone());
        }
        match action {
            Action::SendRequest { message: peer::Message::Observe(observe), .. }
                if self.observes_only_first_vnode == Some(from) && observe.vnode != FIRST_VNODE => {}
            Action::SendRequest { to, rpc, message: peer::Message::Observe(observe), .. }
                if self.unobservable == Some(observe.vnode) =>
            {
                self.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
            }
            Action::SendRequest { message: peer::Message::Follow(follow), .. }
                if self.observes_only_first_vnode == Some(from) && follow.vnode != FIRST_VNODE => {}
            Action::SendRequest { to, rpc, message: peer::Message::Follow(follow), .. }
                if self.unobservable == Some(follow.vnode) =>
            {
                self.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
            }
            Action::Send { to, message } if linked(&self.links, index_of(to)) => {
                assert!(message.fits_stream(), "{:?} is too large to be sent", message.kind());
                self.in_flight.push_back((index_of(to), id(from), PeerEvent::Message(message)));
            }
            Action::SendRequest { to, rpc, message, .. } if linked(&self.links, index_of(to)) => {
                self.next_call += 1;
                let call = CallId(self.next_call);
                self.calls.insert(call, (from, rpc));
                self.in_flight.push_back((index_of(to), id(from), PeerEvent::Request { call, message }));
            }
            Action::SendResponse { to, call, message } if linked(&self.links, index_of(to)) => {
                let (requester, rpc) = self.calls.remove(&call).expect("every reply has a request");
                assert_eq!(requester, index_of(to));
                self.in_flight.push_back((requester, id(from), PeerEvent::Response { rpc, message }));
            }
            _ => {}
        }
    }

    fn advance(&mut self, time: Duration) {
        let step = Duration::from_millis(20);
        for _ in 0..time.as_millis().div_ceil(step.as_millis()) {
            for node in &mut self.nodes {
                node.now = node.now.plus(step);
                node.wall = WallTime(node.wall.0 + 20);
                if node.wake_at.is_some_and(|at| at <= node.now) {
                    node.step(Event::Timer);
                }
            }
            self.deliver_all();
        }
    }

    /// Advances time until `condition` holds. Panics after one virtual minute.
    fn wait_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..600 {
            if condition(self) {
                return;
            }
            self.advance(Duration::from_millis(100));
        }
        panic!("timed out waiting until {what}");
    }

    /// A node that was cut off for long refuses its sessions until it has caught up with the cluster Raft group too.
    fn wait_for_permissions(&mut self, node: usize) {
        self.wait_until("the node serves its sessions", |it| {
            !it.nodes[node].node.ctx.have_permissions_expired()
        });
    }

    /// The number of voters according to the leader.
    fn voters(&self, group: types::VnodeId) -> usize {
        let leader =
            self.nodes.iter().find_map(|node| node.node.ctx.raft.group(group).filter(|g| g.is_ready()));
        leader.map_or(0, |group| group.members().voters().count())
    }

    fn leader(&self, group: types::VnodeId) -> Option<usize> {
        (0..self.nodes.len()).find(|node| self.nodes[*node].node.ctx.raft.leads(group))
    }

    /// Sends a request to `node` and advances time until the reply arrives.
    fn call(&mut self, node: usize, request: impl Into<Request>) -> Reply {
        let request_id = self.nodes[node].send(request);
        self.await_reply(node, request_id)
    }

    fn call_as(&mut self, node: usize, permissions: Permissions, request: impl Into<Request>) -> Reply {
        let request_id = self.nodes[node].send_as(permissions, request.into());
        self.await_reply(node, request_id)
    }

    fn await_reply(&mut self, node: usize, request_id: RequestId) -> Reply {
        for _ in 0..600 {
            self.deliver_all();
            if let Some(reply) = self.nodes[node].reply(request_id) {
                return reply;
            }
            self.advance(Duration::from_millis(50));
        }
        panic!("no reply");
    }

    /// Makes every node follow these topics for at least a minute, as if its clients had named them.
    fn use_topics(&mut self, topics: &[&str]) {
        for (node, topic) in (0..self.nodes.len()).flat_map(|node| topics.iter().map(move |it| (node, it))) {
            let topic = peer::message::follow::TopicKey::Name(TopicName::new(topic.as_bytes()).unwrap());
            self.with_context(node, |ctx| {
                ctx.follower.load(&mut ctx.rt, &ctx.meta, &ctx.raft, &topic, None);
            });
        }
        self.deliver_all();
    }

    /// Makes a node observe whole vnodes, as it does when retention has a byte limit per node.
    fn keep_complete_views(&mut self, node: usize) {
        self.nodes[node].config.set("retention.node.bytes", 1_u64 << 60);
        self.nodes[node].node.ctx.rt.config.set("retention.node.bytes", 1_u64 << 60);
        self.wait_until("no view is partial", |cluster| {
            !cluster.nodes[node].node.ctx.meta.has_partial_views()
        });
    }

    fn has_topic(&self, node: usize, topic: &str) -> bool {
        let name = TopicName::new(topic.as_bytes()).unwrap();
        self.nodes[node].node.ctx.meta.topic_by_name(&name).is_some()
    }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

/// Keeps a cluster from being finalized, so that it places ranges as release 0.5 does.
fn pin_to_release_0_5(config: &mut Config) {
    config.machine_version_pin = Some(metadata::machine::Version::SHARE_GROUPS);
}

fn set_identity(config: &mut Config, node: usize) {
    config.node = id(node);
    config.seed = 7 + 1000 * node as u128;
    config.identity.name = format!("n{node}").into();
    config.identity.peer = format!("n{node}:4043").into();
    config.identity.client = Some(format!("n{node}:4040").into());
    // A low threshold makes lagging nodes catch up by snapshot.
    config.snapshot_entries = 10;
    // As in the server, the cluster's flags raise the format of new directories.
    config.format = crate::Build::FORMAT_MIN;
}

#[test]
fn joining_nodes_become_raft_voters() {
    let mut cluster = Cluster::with_nodes(3);
    for (at, topic) in ["a", "b", "c"].into_iter().enumerate() {
        assert_eq!(cluster.call(at, create(topic)), Reply::DONE);
        assert!(cluster.has_topic(at, topic), "the proposing node has applied the change");
    }
    cluster.wait_until("every node has every topic", |cluster| {
        (0..3).all(|node| ["a", "b", "c"].iter().all(|topic| cluster.has_topic(node, topic)))
    });
    assert_eq!(cluster.call(1, create("a")), Reply::Failed(Reason::AlreadyExists));
}

#[test]
fn received_snapshot_is_installed_only_after_it_is_decoded() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let lagging = (leader + 1) % 3;
    cluster.isolate(lagging);
    cluster.wait_until("the leader gives up on the follower", |cluster| {
        cluster.nodes[leader].node.ctx.raft.group(FIRST_VNODE).unwrap().peers().any(|peer| !peer.is_active)
    });
    assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
    (0..30).for_each(|range| drop(cluster.call(leader, split(range))));
    cluster.nodes[lagging].holds_tasks = true;
    cluster.reconnect(lagging);
    cluster.wait_until("the snapshot arrives", |cluster| !cluster.nodes[lagging].tasks.is_empty());
    cluster.call(leader, split(30));
    assert!(!cluster.has_topic(lagging, "t"));
    cluster.nodes[lagging].holds_tasks = false;
    cluster.wait_until("the follower has the snapshot and the later entries", |cluster| {
        cluster.nodes[lagging].node.ctx.meta.vnode_state(FIRST_VNODE).leaf_count() == 32
    });
}

#[test]
fn majority_makes_progress_and_the_isolated_node_catches_up() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.isolate(leader);
    let other = (leader + 1) % 3;
    cluster.wait_until("other nodes take over leadership", |cluster| {
        let leads = |group| (0..3).any(|n| n != leader && cluster.nodes[n].node.ctx.raft.leads(group));
        leads(FIRST_VNODE) && leads(CLUSTER)
    });
    assert_eq!(cluster.call(other, create("t")), Reply::DONE);
    assert!(!cluster.has_topic(leader, "t"));
    // A proposal in a minority partition must fail.
    assert!(matches!(cluster.call(leader, create("u")), Reply::Failed(_)));
    cluster.reconnect(leader);
    cluster.wait_until("the old leader catches up", |cluster| cluster.has_topic(leader, "t"));
}

#[test]
fn non_member_observes_the_raft_group() {
    let mut cluster = Cluster::with_nodes(5);
    cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
    let observer =
        (0..5).find(|node| cluster.nodes[*node].node.ctx.raft.group(FIRST_VNODE).is_none()).unwrap();
    cluster.keep_complete_views(observer);
    assert_eq!(cluster.call(observer, create("t")), Reply::DONE);
    assert!(cluster.has_topic(observer, "t"));
    assert_eq!(cluster.call(0, create("u")), Reply::DONE);
    cluster.wait_until("the observer has the topic", |cluster| cluster.has_topic(observer, "u"));
    cluster.restart(observer);
    cluster.wait_until("the observer is ready again", |cluster| cluster.nodes[observer].ready);
    assert!(cluster.has_topic(observer, "t") && cluster.has_topic(observer, "u"));
}

/// There is no snapshot, so they catch up by log entries. No message may exceed the size limit.
#[test]
fn late_voters_and_observers_catch_up_on_a_large_log() {
    let mut cluster = Cluster::new_with(|config| config.snapshot_entries = 1_000_000);
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
    let hash = "$".repeat(types::limits::PASSWORD_HASH_BYTES_MAX);
    for n in 0..2 * types::limits::PEER_BULK_MESSAGE_BYTES_MAX / hash.len() {
        let username = format!("u{n}").into();
        let permissions = Permissions::default();
        let user = Request::SetPassword {
            change: NewPassword::Create { username, permissions },
            hash: hash.clone().into(),
        };
        assert_eq!(cluster.call(0, user), Reply::DONE);
    }
    for _ in 0..3 {
        cluster.join();
    }
    cluster.wait_until("there are three voters", |cluster| cluster.voters(CLUSTER) == 3);
    cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    let is_observer =
        |cluster: &Cluster, node: usize| cluster.nodes[node].node.ctx.raft.group(CLUSTER).is_none();
    assert!((0..4).any(|node| is_observer(&cluster, node)), "one node is an observer");
}

#[test]
fn joining_via_an_observer_discovers_the_other_nodes() {
    let mut cluster = Cluster::with_nodes(4);
    let is_voter = |node: &usize| cluster.nodes[*node].node.ctx.raft.group(CLUSTER).is_some();
    let observer = (0..4).find(|node| !is_voter(node)).unwrap();
    let late = cluster.join_via(observer);
    cluster.wait_until("the new node knows the others", |cluster| {
        cluster.nodes[late].node.ctx.meta.cluster().nodes().count() == 4
    });
    assert!(!cluster.nodes[late].ready, "it cannot confirm that its metadata is current");
    cluster.reconnect(late);
    cluster.wait_until("the new node is ready", |cluster| cluster.nodes[late].ready);
}

/// An observer gets its entries from one member, which may itself be partitioned from the leader.
#[test]
fn observer_of_an_isolated_member_sees_its_own_proposal() {
    let mut cluster = Cluster::with_nodes(4);
    let is_voter =
        |cluster: &Cluster, node: usize| cluster.nodes[node].node.ctx.raft.group(FIRST_VNODE).is_some();
    let observer = (0..4).find(|node| !is_voter(&cluster, *node)).unwrap();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let lagging = (0..4).find(|node| ![observer, leader].contains(node)).unwrap();
    let others = || (0..4).filter(move |node| ![observer, lagging].contains(node));
    others().for_each(|node| cluster.disconnect(observer, node));
    cluster.use_topics(&["a"]);
    assert_eq!(cluster.call(leader, create("a")), Reply::DONE);
    cluster.wait_until("the observer uses its only reachable member", |cluster| {
        cluster.has_topic(observer, "a")
    });
    others().for_each(|node| cluster.disconnect(lagging, node));
    others().for_each(|node| cluster.connect(observer, node));
    let started_at = cluster.nodes[observer].now;
    assert_eq!(cluster.call(observer, create("b")), Reply::DONE);
    assert!(cluster.nodes[observer].now.since(started_at) < Duration::from_secs(2));
    assert!(cluster.has_topic(observer, "b") && !cluster.has_topic(lagging, "b"));
}

#[test]
fn rolling_restart_keeps_metadata() {
    let mut cluster = Cluster::with_nodes(3);
    for (node, topic) in ["a", "b", "c"].into_iter().enumerate() {
        assert_eq!(cluster.call(node, create(topic)), Reply::DONE);
        cluster.restart(node);
        cluster.wait_until("the node is ready again", |cluster| cluster.nodes[node].ready);
        assert!(cluster.has_topic(node, topic));
    }
}

#[test]
fn split_via_another_node_seals_the_parent() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    let split = Request::Wire(wire::Request::SplitRange { topic: name("t"), range: 0 });
    assert_eq!(cluster.call(1, split), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    cluster.wait_until("the parent's segment is sealed", |cluster| {
        cluster.nodes[0].node.gauges().open_segments == 0
    });
    assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
    let Reply::Fetched(fetched) = cluster.call(0, Request::Fetch(fetch("t"))) else {
        panic!("expected a fetch reply")
    };
    assert_eq!(Page::decode(fetched).values, ["a", "b"]);
}

#[test]
fn topic_deleted_via_another_node_leaves_no_state() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    let waiting = Request::Fetch(Fetch { wait_ms: 60_000, max: 1, ..fetch("t") });
    assert!(matches!(cluster.call(0, waiting), Reply::Fetched(_)));
    cluster.disable_trash();
    let delete = Request::Wire(wire::Request::DeleteTopic { topic: name("t") });
    assert_eq!(cluster.call(2, delete), Reply::DONE);
    cluster.wait_until("the replica is deleted", |cluster| {
        cluster.nodes[0].node.ctx.replicas.store().replicas().next().is_none()
    });
    assert_eq!(cluster.nodes[0].node.gauges().open_segments, 0);
    assert_eq!(cluster.call(0, produce("t", &["b"])), Reply::Failed(Reason::NoSuchTopic));
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["c"])), produced(1));
}

#[test]
fn stale_primary_does_not_acknowledge_into_a_deleted_topic() {
    for restarts_followers in [false, true] {
        let mut cluster = Cluster::with_nodes(3);
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        assert_eq!(cluster.call(0, produce("t", &["old"])), produced(1));
        let stale = forwarding::primary(&mut cluster, "t");
        let others = [(stale + 1) % 3, (stale + 2) % 3];
        // The primary still reaches its followers, but gets no metadata.
        cluster.hold(move |from, to, message| {
            (from == stale || to == stale)
                && !matches!(message, peer::Message::Replica(_) | peer::Message::ReplicaReply(_))
        });
        cluster.advance(Duration::from_secs(5));
        cluster.disable_trash();
        assert_eq!(cluster.call(others[0], wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
        assert_eq!(cluster.call(others[0], create("t")), Reply::DONE);
        let are_empty = |cluster: &Cluster| {
            others
                .iter()
                .all(|node| cluster.nodes[*node].node.ctx.replicas.store().replicas().next().is_none())
        };
        cluster.wait_until("the followers have deleted their replicas", are_empty);
        if restarts_followers {
            others.into_iter().for_each(|node| cluster.restart(node));
        }
        let request = cluster.nodes[stale].send(produce("t", &["new"]));
        cluster.advance(Duration::from_secs(5));
        assert_ne!(cluster.nodes[stale].reply(request), Some(produced(1)));
        assert!(are_empty(&cluster));
    }
}

/// A node that installs a snapshot never applies the entries it missed.
#[test]
fn snapshot_install_reconciles_local_segments() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("replication.factor", 1));
    let topics = ["t0", "t1", "t2", "t3", "t4", "t5"];
    for topic in topics {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(0, produce(topic, &["a"])), produced(1));
    }
    // Some node is the primary for at least two topics.
    let topics_of = |cluster: &mut Cluster, node: usize| {
        let own = topics.into_iter().filter(|topic| forwarding::primary(cluster, topic) == node);
        own.collect::<Vec<_>>()
    };
    let isolated = (0..3).find(|node| topics_of(&mut cluster, *node).len() >= 2).unwrap();
    let owned = topics_of(&mut cluster, isolated);
    let deleted = owned[0];
    let split = owned[1];
    let other = (isolated + 1) % 3;
    assert_eq!(cluster.nodes[isolated].node.gauges().open_segments, owned.len());
    cluster.isolate(isolated);
    cluster.wait_until("another node takes over leadership", |cluster| {
        (0..3).any(|node| node != isolated && cluster.nodes[node].node.ctx.raft.leads(FIRST_VNODE))
    });
    cluster.disable_trash();
    let delete = Request::Wire(wire::Request::ForceDeleteTopic { topic: name(deleted) });
    assert_eq!(cluster.call(other, delete), Reply::DONE);
    let split_request = Request::Wire(wire::Request::SplitRange { topic: name(split), range: 0 });
    assert_eq!(cluster.call(other, split_request), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    // Refused commands also add log entries, which forces a snapshot.
    for _ in 0..25 {
        assert_eq!(cluster.call(other, create(split)), Reply::Failed(Reason::AlreadyExists));
    }
    cluster.reconnect(isolated);
    let remaining = owned.len() - 2;
    let sealed = |cluster: &Cluster| cluster.nodes[isolated].node.gauges().open_segments == remaining;
    cluster.wait_until("both segments are closed", sealed);
    cluster.wait_until("the replica of the deleted topic is removed", |cluster| {
        cluster.nodes[isolated].node.ctx.replicas.store().replicas().count() == owned.len() - 1
    });
}
