//! The coordinator of Kafka transactions, and their offsets, through failovers, reshards and delays.

use peer::Message;
use types::GroupName;

use super::kafka_groups::{self, group_name};
use super::kafka_offsets::with_remote_coordinator;
use super::remote_positions::with_records_and_outsider;
use super::*;
use crate::api::kafka::Exchange;
use crate::api::kafka::groups::{Committer, GroupError, GroupOp, GroupReply};
use crate::api::kafka::offsets::{self, CommittedOffset};
use crate::api::kafka::transactions::{self as api, Error, IdDigest, InTransaction, Op, Producer};

const INIT: Op = Op::Init { timeout_ms: 60_000, current: None };
const PRODUCES: Permissions = Permissions { admin: false, produce: true, consume: true };

/// The group is at offset 1 of `t`. The leader of that topic's vnode is neither of the two coordinators.
struct Fixture {
    cluster: Cluster,
    leader: usize,
    group: String,
    id: GroupName,
}

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

/// Later than anything that a coordinator has seen.
const NEW_CONNECTION: Instant = Instant(u64::MAX);

fn coordinator(cluster: &Cluster, id: &GroupName) -> usize {
    cluster.leader(cluster.nodes[0].node.ctx.meta.vnode_for_name(&api::coordinator_topic(id))).unwrap()
}

fn end(producer: Producer, is_commit: bool) -> Op {
    Op::End { producer, is_commit, raises_epoch: true, connected_at: NEW_CONNECTION }
}

fn result(reply: Reply) -> Result<Producer, Error> {
    match api::Request::reply(reply).unwrap() {
        api::Reply::Producer(producer) => Ok(producer),
        api::Reply::Failed(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

/// A producer of transaction version 1, in a cluster with one vnode.
pub(super) struct Client {
    id: GroupName,
    pub(super) producer: Producer,
}

impl Client {
    pub(super) fn new(cluster: &mut Cluster, id: &str) -> Self {
        let id = group_name(id);
        Self { producer: Self::call(cluster, &id, INIT).unwrap(), id }
    }

    fn call(cluster: &mut Cluster, id: &GroupName, op: Op) -> Result<Producer, Error> {
        result(cluster.call(cluster.leader(FIRST_VNODE).unwrap(), api::Request::Coordinator(id.clone(), op)))
    }

    pub(super) fn write(&self, cluster: &mut Cluster, topic: &str, sequence: i32, value: &str) {
        let node = cluster.leader(FIRST_VNODE).unwrap();
        let name = TopicName::new(topic.as_bytes()).unwrap();
        let (id, _) = cluster.nodes[node].node.ctx.meta.topic_by_name(&name).unwrap();
        let add = Op::AddPartitions(self.producer, vec![(id, name.clone(), [0].into())]);
        Self::call(cluster, &self.id, add).unwrap();
        let mut batch = ledgers::batch_of(self.producer, sequence, value, false);
        batch.id_digest = IdDigest::of(self.id.as_bytes());
        let batches = vec![(0, batch)];
        let append = crate::api::kafka::produce::Request::Append { topic: name, batches };
        kafka_produce::offset(cluster.call(node, append)).unwrap();
    }

    pub(super) fn end(&self, cluster: &mut Cluster, is_commit: bool) -> Result<Producer, Error> {
        Self::call(
            cluster,
            &self.id,
            Op::End { producer: self.producer, is_commit, raises_epoch: false, connected_at: NEW_CONNECTION },
        )
    }

    pub(super) fn commit_request(&self) -> Request {
        let commit = Op::End {
            producer: self.producer,
            is_commit: true,
            raises_epoch: false,
            connected_at: NEW_CONNECTION,
        };
        api::Request::Coordinator(self.id.clone(), commit).into()
    }

    /// Commits in one topic only, as a coordinator does that fails after its first marker.
    pub(super) fn commit_in(&self, cluster: &mut Cluster, topic: &'static str) {
        let (segment, row) = cluster.segments(cluster.leader(FIRST_VNODE).unwrap(), topic).pop().unwrap();
        let broker = &mut cluster.nodes[repair::node_index(row.replicas[0])];
        let node = &mut broker.node;
        let Producer { id: producer, epoch } = self.producer;
        let open = node.writer.range(segment.range).unwrap().transactions.open_at(types::Offset(u64::MAX));
        let number = Vec::from_iter(open.filter(|it| it.producer == producer))[0].number;
        let marker = peer::message::transaction::Marker { producer, epoch, number, is_commit: true };
        node.writer.append_marker(&mut node.ctx, segment.range, marker, crate::Requester::Overdue(0));
        let actions = std::mem::take(&mut node.ctx.rt.out);
        broker.perform(actions);
        broker.step(Event::Timer);
        cluster.advance(Duration::from_millis(100));
    }
}

impl Fixture {
    fn new() -> (Self, Producer) {
        // The offsets come from no member, which a topic that has split would refuse.
        let mut cluster = Cluster::with_nodes_on(InMemory, 3);
        let create = wire::Request::CreateTopicWith {
            topic: name("t"),
            keyspace_bits: 16,
            ranges: 4,
            settings: Default::default(),
        };
        assert_eq!(cluster.call(0, create), Reply::DONE);
        cluster.advance(Duration::from_secs(15));
        let (cluster, leader, group) = with_remote_coordinator(with_records_and_outsider(cluster));
        let mut ids = (0..100).map(|it| group_name(&format!("x{it}")));
        let id = ids.find(|id| coordinator(&cluster, id) != leader).unwrap();
        let mut it = Self { cluster, leader, group, id };
        let pin = wire::Request::PinTopic { topic: name("t"), pinned: true };
        assert_eq!(it.cluster.call(leader, pin), Reply::DONE);
        let producer = it.call(INIT).unwrap();
        (it, producer)
    }

    fn request(&self, op: Op) -> (usize, Request) {
        (coordinator(&self.cluster, &self.id), api::Request::Coordinator(self.id.clone(), op).into())
    }

    fn call(&mut self, op: Op) -> Result<Producer, Error> {
        let (node, request) = self.request(op);
        result(self.cluster.call(node, request))
    }

    fn offset_request(&self, producer: Producer, offset: i64) -> (usize, Request) {
        let transaction =
            Some(InTransaction { id: IdDigest::of(self.id.as_bytes()), producer, may_add: true });
        let by = Committer {
            member: "".into(),
            instance: None,
            generation: -1,
            knows_member_epochs: true,
            leader_epoch: None,
            topic_id: None,
            transaction,
        };
        let op = GroupOp::Commit { by, topic: topic(), offsets: [(0, CommittedOffset::new(offset))].into() };
        (kafka_groups::coordinator(&self.cluster, &self.group), kafka_groups::request(&self.group, op))
    }

    fn send_offset(&mut self, producer: Producer, offset: i64) {
        let (node, request) = self.offset_request(producer, offset);
        assert_eq!(self.cluster.call(node, request), GroupReply::OffsetsChanged { partitions: 4 }.into());
    }

    /// After that many seconds. `None` if it is unstable.
    fn offset_after(&mut self, seconds: u64) -> Option<i64> {
        self.cluster.advance(Duration::from_secs(seconds));
        let topics = Some([(topic(), [0].into())].into());
        let reply = self
            .cluster
            .call(self.leader, offsets::Request::Fetch { group: group_name(&self.group), topics });
        let Some(offsets::Reply::Fetched(fetched)) = offsets::Request::reply(reply) else {
            panic!("no answer")
        };
        fetched.unstable.is_empty().then(|| fetched.topics["t"][&0].offset)
    }
}

#[test]
fn transaction_outlasts_a_reshard_and_the_next_coordinator_finishes_it() {
    let (mut it, producer) = Fixture::new();
    it.send_offset(producer, 2);
    it.cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
    let next = it.call(end(producer, true)).unwrap();
    assert_eq!(it.offset_after(11), None, "a decided transaction's offsets are no orphans");
    it.cluster.hold = None;
    it.cluster.restart(coordinator(&it.cluster, &it.id));
    assert_eq!(it.offset_after(10), Some(2));
    assert_eq!(it.call(end(producer, true)), Ok(next));

    it.send_offset(next, 3);
    it.cluster.reshard(1);
    assert_eq!(it.offset_after(11), None);
    it.call(end(next, true)).unwrap();
    assert_eq!(it.offset_after(1), Some(3));
}

#[test]
fn coordinator_without_a_quorum_answers_nothing_and_sends_no_marker() {
    let (mut it, producer) = Fixture::new();
    it.send_offset(producer, 2);
    let add = Op::AddGroup(producer, group_name("g"));
    it.call(add.clone()).unwrap();
    let [(old, repeated), (_, commit)] = [add, end(producer, true)].map(|op| it.request(op));
    it.cluster.hold(move |from, _, it| from == old && matches!(it, Message::Raft(_) | Message::RaftBulk(_)));
    for id in [repeated, commit].map(|request| it.cluster.nodes[old].send(request)) {
        assert_eq!(result(it.cluster.await_reply(old, id)), Err(Error::NotCoordinator));
    }
    assert_eq!(it.offset_after(6), None);
}

#[test]
fn consecutive_transactions_wait_for_no_timer() {
    let (mut it, mut producer) = Fixture::new();
    let create = wire::Request::CreateFixedTopic {
        topic: name("out"),
        partitions: 3,
        settings: Default::default(),
        dry_run: false,
        assignments: Vec::new(),
    };
    assert_eq!(it.cluster.call(0, create), Reply::DONE);
    // The first one opens segments and ledgers.
    let [first, _, last] = [2, 3, 4].map(|offset| {
        for node in 0..3 {
            let mut batch = super::ledgers::batch_of(producer, 0, "value", true);
            batch.id_digest = IdDigest::of(it.id.as_bytes());
            let topic = TopicName::new(b"out").unwrap();
            let append =
                crate::api::kafka::produce::Request::Append { topic, batches: vec![(node as u32, batch)] };
            super::kafka_produce::offset(it.cluster.call(node, append)).unwrap();
        }
        it.send_offset(producer, offset);
        producer = it.call(end(producer, true)).unwrap();
        it.cluster.nodes[0].node.ctx.rt.now
    });
    assert_eq!(first, last);
}

#[test]
fn failed_marker_is_retried() {
    let (mut it, producer) = Fixture::new();
    it.send_offset(producer, 2);
    it.cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
    it.call(end(producer, true)).unwrap();
    assert_eq!(it.call(INIT), Err(Error::Concurrent));
    it.cluster.hold = None;
    let Some((node, Action::SendRequest { to, rpc, .. })) = it.cluster.held.pop() else {
        panic!("no marker")
    };
    let message = Message::OffsetCommitReply(peer::message::group::CommitReply::Unknown);
    it.cluster.in_flight.push_back((node, to, PeerEvent::Response { rpc, message }));
    assert_eq!(it.offset_after(2), Some(2));
}

#[test]
fn offsets_that_arrive_after_their_abort_join_no_other_transaction_and_block_nobody() {
    let (mut it, producer) = Fixture::new();
    it.cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
    let (node, late) = it.offset_request(producer, 9);
    it.cluster.nodes[node].send(late);
    it.cluster.wait_until("the offsets are in flight", |cluster| !cluster.held.is_empty());
    it.cluster.hold = None;
    let next = it.call(end(producer, false)).unwrap();
    it.send_offset(next, 2);
    it.cluster.release();
    it.call(end(next, true)).unwrap();
    assert_eq!([1, 11].map(|seconds| it.offset_after(seconds)), [None, Some(2)]);
}

#[test]
fn transaction_ends_without_its_producer_or_its_topic() {
    let (mut it, _) = Fixture::new();
    let silent = it.call(Op::Init { timeout_ms: 3000, current: None }).unwrap();
    it.send_offset(silent, 2);
    assert_eq!([2, 2].map(|seconds| it.offset_after(seconds)), [None, Some(1)]);
    assert_eq!(it.call(end(silent, true)), Err(Error::Fenced));

    let producer = it.call(INIT).unwrap();
    let (id, _) = it.cluster.nodes[it.leader].node.ctx.meta.topic_by_name(&topic()).unwrap();
    it.send_offset(producer, 3);
    it.call(Op::AddPartitions(producer, vec![(id, topic(), [0].into())])).unwrap();
    assert_eq!(it.cluster.call(it.leader, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert_eq!(it.cluster.call(it.leader, create("t")), Reply::DONE);
    it.call(end(producer, true)).unwrap();
    it.call(INIT).unwrap();
}

#[test]
fn offsets_that_are_committed_in_the_trash_come_back() {
    let (mut it, producer) = Fixture::new();
    it.send_offset(producer, 2);
    it.cluster.succeed(it.leader, deletion::delete());
    it.call(end(producer, true)).unwrap();
    it.call(INIT).unwrap();
    it.cluster.succeed(it.leader, trash::undelete());
    assert_eq!(it.offset_after(0), Some(2));
}

#[test]
fn id_belongs_to_its_first_user() {
    let (mut it, producer) = Fixture::new();
    for (node, request) in [INIT, end(producer, false), Op::Describe].map(|op| it.request(op)) {
        assert_eq!(result(it.cluster.call_as(node, PRODUCES, request)), Err(Error::Denied));
    }
    let (node, forged) = it.offset_request(producer, 2);
    let denied = GroupReply::Failed(GroupError::Transaction(Error::Denied));
    assert_eq!(it.cluster.call_as(node, PRODUCES, forged), denied.into());

    it.id = group_name("new");
    let (node, init) = it.request(INIT);
    let consumes = Permissions { produce: false, ..PRODUCES };
    assert_eq!(result(it.cluster.call_as(node, consumes, init.clone())), Err(Error::Denied));
    for epoch in [0, 2] {
        assert_eq!(result(it.cluster.call_as(node, PRODUCES, init.clone())).unwrap().epoch.0, epoch);
        let current = it.call(INIT).expect("an administrator may fence it");
        let (node, forged) = it.offset_request(current, 2);
        let fenced = GroupReply::Failed(GroupError::Transaction(Error::Fenced));
        assert_eq!(it.cluster.call_as(node, PRODUCES, forged), fenced.into());
    }
}

#[test]
fn new_coordinator_takes_an_unnamed_end_only_from_a_connection_opened_since() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let client = Client::new(&mut cluster, "x");
    client.write(&mut cluster, "t", 0, "v");
    cluster.advance(Duration::from_secs(1));
    let next = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    let before_move = cluster.nodes[next].now;
    super::races::make_leader(&mut cluster, FIRST_VNODE, next);
    cluster.advance(Duration::from_secs(1));

    let commit = |connected_at| Op::End {
        producer: client.producer,
        is_commit: true,
        raises_epoch: false,
        connected_at,
    };
    assert_eq!(Client::call(&mut cluster, &client.id, commit(before_move)), Err(Error::MayBeLate));
    let after_move = cluster.nodes[next].now;
    assert_eq!(Client::call(&mut cluster, &client.id, commit(after_move)), Ok(client.producer));
}

/// Moves the coordinator of [`id_that_a_split_moves`].
fn start_planned_move(cluster: &mut Cluster, is_split: bool) {
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let request = match is_split {
        true => operator::reshard(2, false),
        false => operator::change_node(leader, wire::request::NodeChange::Drain, false),
    };
    let reply = cluster.call(cluster.leader(CLUSTER).unwrap(), request);
    assert!(matches!(reply, Reply::Ok(_)), "{reply:?}");
}

fn id_that_a_split_moves() -> String {
    let moves = |id: &String| crate::metadata::token_of(&api::coordinator_topic(&group_name(id))) < 1 << 31;
    (0..).map(|number| format!("x{number}")).find(moves).unwrap()
}

fn is_handing_over(cluster: &Cluster) -> bool {
    cluster.nodes.iter().any(|node| node.node.transactions.has_handover())
}

fn has_moved(cluster: &Cluster, id: &GroupName, from: usize) -> bool {
    let ctx = &cluster.nodes[from].node.ctx;
    !ctx.raft.leads(FIRST_VNODE) || !ctx.meta.vnode_state(FIRST_VNODE).owns(&api::coordinator_topic(id))
}

/// A client with an open transaction, and its coordinator.
fn with_open_transaction() -> (Cluster, Client, usize) {
    let mut cluster = Cluster::with_nodes(4);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.advance(Duration::from_secs(15));
    let client = Client::new(&mut cluster, &id_that_a_split_moves());
    client.write(&mut cluster, "t", 0, "v");
    let old = cluster.leader(FIRST_VNODE).unwrap();
    (cluster, client, old)
}

#[test]
fn planned_move_lets_a_transaction_end_on_its_connection_and_begins_no_other() {
    for is_split in [false, true] {
        let (mut cluster, client, old) = with_open_transaction();
        let Client { id, producer } = client;
        start_planned_move(&mut cluster, is_split);
        cluster.wait_until("the move is due", |it| is_handing_over(it) || has_moved(it, &id, old));
        cluster.advance(Duration::from_secs(1));
        let request = |op| api::Request::Coordinator(id.clone(), op);
        let commit = Op::End { producer, is_commit: true, raises_epoch: false, connected_at: Instant(0) };
        assert_eq!(result(cluster.call(old, request(commit))), Ok(producer), "split: {is_split}");
        let next = request(Op::AddGroup(producer, group_name("g")));
        assert_eq!(result(cluster.call(old, next)), Err(Error::NotCoordinator));
        assert!(has_moved(&cluster, &id, old));
    }
}

#[test]
fn planned_move_repeats_no_marker() {
    for is_split in [false, true] {
        let (mut cluster, client, old) = with_open_transaction();
        start_planned_move(&mut cluster, is_split);
        cluster.wait_until("the move is due", is_handing_over);
        assert_eq!(client.end(&mut cluster, true), Ok(client.producer));
        cluster.wait_until("the coordinator has moved", |it| has_moved(it, &client.id, old));
        cluster.advance(Duration::from_secs(3));
        // A new coordinator counts each transaction whose markers it writes.
        let commits = cluster.nodes.iter().map(|it| it.node.transactions.stats().committed);
        assert_eq!(commits.sum::<u64>(), 1, "split: {is_split}");
    }
}

#[test]
fn open_transaction_does_not_stop_a_planned_move() {
    for is_split in [false, true] {
        let (mut cluster, client, old) = with_open_transaction();
        start_planned_move(&mut cluster, is_split);
        cluster.wait_until("the coordinator has moved", |it| has_moved(it, &client.id, old));
        cluster.advance(Duration::from_secs(2));
        let commit = cluster.call(coordinator(&cluster, &client.id), client.commit_request());
        assert_eq!(result(commit), Ok(client.producer));
    }
}

#[test]
fn confirmation_follows_its_coordinator_through_a_split() {
    let (mut cluster, client, old) = with_open_transaction();
    let Client { id, producer } = client;
    let stays = |group: &String| crate::metadata::token_of(&group_name(group).coordinator_topic()) > 1 << 31;
    let group = (0..).map(|number| format!("g{number}")).find(stays).unwrap();
    let pin = wire::Request::PinTopic { topic: name("t"), pinned: true };
    assert_eq!(cluster.call(old, pin), Reply::DONE);
    start_planned_move(&mut cluster, true);
    for _ in 0..500 {
        if has_moved(&cluster, &id, old) {
            break;
        }
        cluster.advance_one_hop();
    }
    let meta = &cluster.nodes[old].node.ctx.meta;
    assert!(
        has_moved(&cluster, &id, old) && meta.vnode_for_name(&api::coordinator_topic(&id)) == FIRST_VNODE
    );
    let transaction = Some(InTransaction { id: IdDigest::of(id.as_bytes()), producer, may_add: true });
    let by = Committer {
        member: "".into(),
        instance: None,
        generation: -1,
        knows_member_epochs: true,
        leader_epoch: None,
        topic_id: None,
        transaction,
    };
    let op = GroupOp::Commit { by, topic: topic(), offsets: [(0, CommittedOffset::new(1))].into() };
    let reply = cluster.call(old, kafka_groups::request(&group, op));
    assert_eq!(reply, GroupReply::OffsetsChanged { partitions: 1 }.into());
}
