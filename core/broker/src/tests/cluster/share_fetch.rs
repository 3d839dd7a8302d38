//! The requests of share sessions, together with the leader's locks: deliveries, waits, failovers, splits and holes.

mod delayed;
mod leaving;
mod ordered;
mod reports;
mod sharing;

use metadata::vnode::SetShareStarts;
use peer::Message;
use types::settings::SHARE_ISOLATION;
use types::{GroupName, TopicId};
use wire::request::ConfigScope;

use super::regressions::SECOND;
use super::*;
use crate::api::kafka::Exchange;
use crate::api::kafka::fetch::PartitionFetch;
use crate::api::kafka::share::{self, Acquired, Action as Ack, Error, Item, Member, Settlement, Wanted};
use crate::jobs::calls::Call as _;
use crate::runtime::tags::Proposal;
use crate::share_groups::calls::Acquire;
use crate::tests::kafka_fetch::{at, kafka_fetch, results};
use crate::tests::settings::set;
use crate::tests::topic_kinds::create_fixed;

/// The first offset, the exclusive end, and the delivery count.
type Offsets = (u64, u64, u16);

/// The share group `g` on the topic `t`.
struct Fixture {
    cluster: Cluster,
    topic: TopicId,
    /// The node that serves the members. With several nodes, it does not lead the vnode at first.
    node: usize,
}

fn member(id: &str) -> Member {
    Member { group: GroupName::new(b"g").unwrap(), id: id.into() }
}

fn wanted(topic: TopicId, partition: u32) -> Wanted {
    Wanted { topic, partitions: [partition].into() }
}

fn acquire(id: &str, topics: Vec<Wanted>, records_max: u32, wait: Duration) -> share::Request {
    share::Request::Acquire(share::Acquire {
        member: member(id),
        topics,
        records_max,
        wait,
        sharing: share::Sharing::default(),
    })
}

fn as_acquired(reply: Reply) -> Acquired {
    let Some(share::Reply::Acquired(acquired)) = share::Request::reply(reply) else { panic!("no offsets") };
    acquired
}

fn offsets(acquired: &Acquired) -> Vec<Offsets> {
    let stretches = acquired.locked.iter().flat_map(|locked| &locked.stretches);
    stretches.map(|it| (it.start, it.end, it.deliveries)).collect()
}

fn settlement(partition: u32, items: &[(u64, u64, Ack)]) -> Vec<Settlement> {
    let items = items.iter().map(|&(start, end, action)| Item { start, end, action }).collect();
    vec![Settlement { partition, span: None, items }]
}

/// Gives the group a position at the start of the topic, whose id it returns.
fn add_group(cluster: &mut Cluster, topic: &str) -> TopicId {
    let name = TopicName::new(topic.as_bytes()).unwrap();
    let leader = cluster.leader(cluster.nodes[0].node.ctx.meta.vnode_for_name(&name)).unwrap();
    let topic = cluster.nodes[leader].node.ctx.meta.topic_by_name(&name).unwrap().0;
    let at = cluster.nodes[leader].wall;
    let starts =
        SetShareStarts { topic, group: member("").group, at, starts: [(0, 0)].into(), is_reset: false };
    cluster.with_context(leader, |ctx| {
        ctx.propose_as_leader(&Command::SetShareStarts(starts), Proposal::Ignore)
    });
    cluster.advance(SECOND / 10);
    topic
}

impl Fixture {
    fn new(mut cluster: Cluster, create_topic: Request) -> Self {
        // The leadership first moves to its preferred node.
        cluster.advance(4 * SECOND);
        cluster.succeed(0, create_topic);
        let topic = add_group(&mut cluster, "t");
        let node = (cluster.leader(FIRST_VNODE).unwrap() + 1) % cluster.nodes.len();
        Self { cluster, topic, node }
    }

    /// Three nodes, and one partition with six records.
    fn with_records() -> Self {
        let mut it = Self::new(Cluster::with_nodes(3), create("t"));
        it.produce(3);
        it.produce(3);
        it
    }

    fn produce(&mut self, count: u32) {
        assert_eq!(self.cluster.call(self.node, produce("t", &vec!["v"; count as usize])), produced(count));
    }

    fn call(&mut self, request: share::Request) -> share::Reply {
        share::Request::reply(self.cluster.call(self.node, request)).unwrap()
    }

    fn open(&mut self, id: &str) {
        let reply = self.call(share::Request::Begin { member: member(id), opens: true });
        assert!(matches!(reply, share::Reply::Begun { .. }), "{reply:?}");
    }

    /// Leaves the fetch unconcluded.
    fn lock(&mut self, id: &str, partition: u32, records_max: u32) -> Acquired {
        self.open(id);
        let request = acquire(id, vec![wanted(self.topic, partition)], records_max, SECOND);
        as_acquired(self.cluster.call(self.node, request))
    }

    fn conclude(&mut self, id: &str, unused: &[(u64, u64, Ack)]) {
        let unused = (!unused.is_empty()).then(|| (self.topic, settlement(0, unused))).into_iter().collect();
        assert_eq!(self.call(share::Request::Conclude { member: member(id), unused }), share::Reply::Done);
    }

    fn deliver(&mut self, id: &str, records_max: u32) -> Vec<Offsets> {
        let acquired = self.lock(id, 0, records_max);
        assert!(acquired.failed.is_empty(), "{acquired:?}");
        self.conclude(id, &[]);
        offsets(&acquired)
    }

    fn acknowledge(&mut self, id: &str, items: &[(u64, u64, Ack)]) -> Result<(), Error> {
        self.settle(id, settlement(0, items))
    }

    fn settle(&mut self, id: &str, partitions: Vec<Settlement>) -> Result<(), Error> {
        let name = TopicName::new(b"t").unwrap();
        match self.call(share::Request::Acknowledge {
            member: member(id),
            name,
            topic: self.topic,
            partitions,
        }) {
            share::Reply::Acknowledged(results) => results[0],
            reply => panic!("{reply:?}"),
        }
    }

    /// Parks a fetch of one record for each of `count` new members.
    fn park(&mut self, count: usize) -> Vec<RequestId> {
        let mut fetches = Vec::new();
        for number in 0..count {
            let id = format!("parked{number}");
            self.open(&id);
            let request = acquire(&id, vec![wanted(self.topic, 0)], 1, 20 * SECOND);
            fetches.push(self.cluster.nodes[self.node].send(request));
        }
        self.cluster.deliver_all();
        fetches
    }

    /// What the fetches that have ended got.
    fn take_replies(&mut self, fetches: &[RequestId]) -> Vec<Offsets> {
        self.cluster.deliver_all();
        let replies = fetches.iter().filter_map(|id| self.cluster.nodes[self.node].reply(*id));
        replies.flat_map(|reply| offsets(&as_acquired(reply))).collect()
    }

    fn take_call_count(&mut self) -> usize {
        self.cluster.rpc_log.drain(..).filter(is_acquire).count()
    }

    fn disconnect(&mut self) {
        self.cluster.nodes[self.node].step(Event::Disconnected(ConnectionId(1)));
        self.cluster.advance(SECOND / 10);
    }
}

fn is_acquire(message: &Message) -> bool {
    matches!(message, Message::Job { kind, .. } if *kind == Acquire::KIND)
}

#[test]
fn only_released_records_are_delivered_again() {
    let mut it = Fixture::with_records();
    assert_eq!(it.deliver("a", 4), [(0, 4, 1)]);
    assert_eq!(it.deliver("b", 4), [(4, 6, 1)]);
    assert_eq!(it.acknowledge("b", &[(3, 5, Ack::Accept)]), Err(Error::NotHeld));
    let items = [(0, 1, Ack::Accept), (1, 2, Ack::Release), (2, 3, Ack::Reject), (3, 4, Ack::Gap)];
    assert_eq!(it.acknowledge("a", &items), Ok(()));
    assert_eq!(it.deliver("b", 10), [(1, 2, 2)]);
    assert_eq!(it.deliver("a", 10), []);
}

#[test]
fn parked_fetch_gets_a_record_whose_lock_times_out() {
    let mut it = Fixture::with_records();
    it.deliver("a", 6);
    it.cluster.advance(20 * SECOND);
    let fetches = it.park(1);
    it.cluster.advance(9 * SECOND);
    assert_eq!(it.take_replies(&fetches), []);
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.take_replies(&fetches), [(0, 1, 2)]);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Accept)]), Err(Error::NotHeld));
}

#[test]
fn end_of_a_session_counts_only_the_concluded_fetches() {
    let mut it = Fixture::with_records();
    it.deliver("a", 2);
    assert_eq!(it.call(share::Request::Close(member("a"))), share::Reply::Done);
    assert_eq!(it.deliver("b", 3), [(0, 2, 2), (2, 3, 1)]);
    assert_eq!(offsets(&it.lock("b", 0, 2)), [(3, 5, 1)]);
    it.disconnect();
    assert_eq!(it.deliver("c", 10), [(0, 2, 3), (2, 3, 2), (3, 6, 1)]);
}

#[test]
fn offsets_that_are_granted_after_a_disconnect_are_returned() {
    let mut it = Fixture::with_records();
    it.deliver("a", 1);
    it.cluster.hold(|_, _, message| is_acquire(message));
    it.cluster.nodes[it.node].send(acquire("a", vec![wanted(it.topic, 0)], 3, SECOND));
    it.cluster.deliver_all();
    it.disconnect();
    it.cluster.release();
    it.cluster.advance(SECOND / 10);
    assert_eq!(it.deliver("b", 10), [(0, 1, 2), (1, 6, 1)]);
}

#[test]
fn returned_offsets_keep_their_count_and_a_hole_is_finished_beyond_the_locks() {
    let mut it = Fixture::with_records();
    assert_eq!(offsets(&it.lock("a", 0, 2)), [(0, 2, 1)]);
    it.conclude("a", &[(0, 1, Ack::Return), (1, 5, Ack::Hole)]);
    assert_eq!(it.deliver("a", 10), [(0, 1, 1), (5, 6, 1)]);
}

#[test]
fn new_leader_delivers_what_was_not_accepted() {
    let mut it = Fixture::with_records();
    it.deliver("a", 4);
    assert_eq!(it.acknowledge("a", &[(1, 3, Ack::Accept)]), Ok(()));
    let old = it.cluster.leader(FIRST_VNODE).unwrap();
    it.cluster.isolate(old);
    it.cluster.advance(10 * SECOND);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Accept)]), Err(Error::NotHeld));
    assert_eq!(it.deliver("a", 10), [(0, 1, 1), (3, 6, 1)]);
}

#[test]
fn restarted_node_delivers_the_records_of_its_open_segment() {
    let mut it = Fixture::new(Cluster::with_nodes_on(OnDisk, 1), create("t"));
    it.produce(3);
    it.cluster.restart(0);
    it.cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
    assert_eq!(it.deliver("a", 10), [(0, 3, 1)]);
}

#[test]
fn both_halves_of_a_split_deliver_the_unfinished_offsets_with_their_own_keys() {
    let mut it = Fixture::with_records();
    let before = it.lock("a", 0, 6).locked[0].readable.span;
    it.conclude("a", &[]);
    assert_eq!(it.acknowledge("a", &[(0, 2, Ack::Accept)]), Ok(()));
    it.cluster.call(it.node, split(0));
    it.cluster.advance(SECOND);
    assert_eq!(it.acknowledge("a", &[(2, 6, Ack::Accept)]), Err(Error::NotHeld));
    for partition in [0, 1] {
        let acquired = it.lock("a", partition, 10);
        assert_eq!(offsets(&acquired), [(2, 6, 1)]);
        assert_ne!(acquired.locked[0].readable.span, before);
    }
    // The member holds the same offsets again, but not the records that this accept is meant for.
    let mut late = settlement(0, &[(2, 6, Ack::Accept)]);
    late[0].span = Some(before);
    assert_eq!(it.settle("a", late), Err(Error::NotHeld));
}

#[test]
fn accept_from_before_a_split_is_not_confirmed_by_the_half_that_has_passed_its_offset() {
    let mut it = Fixture::with_records();
    assert_eq!(it.deliver("a", 6), [(0, 6, 1)]);
    it.cluster.call(it.node, split(0));
    it.cluster.advance(SECOND);
    it.lock("b", 0, 6);
    it.conclude("b", &[(0, 6, Ack::Hole)]);
    assert_eq!(it.acknowledge("a", &[(0, 6, Ack::Accept)]), Err(Error::NotHeld));
    assert_eq!(offsets(&it.lock("a", 1, 6)), [(0, 6, 1)]);
}

#[test]
fn new_record_costs_few_calls_however_many_fetches_wait() {
    // At least one of the two followers is not the primary.
    for distance in [0, 1] {
        let mut it = Fixture::with_records();
        it.node = (it.node + distance) % 3;
        it.deliver("a", 6);
        let fetches = it.park(64);
        it.take_call_count();
        it.cluster.advance(SECOND + SECOND / 10);
        assert!((1..=3).contains(&it.take_call_count()));
        it.produce(1);
        assert_eq!(it.take_replies(&fetches), [(6, 7, 1)]);
        assert!(it.take_call_count() <= 3);
        it.produce(3);
        assert_eq!(it.take_replies(&fetches), [(7, 8, 1), (8, 9, 1), (9, 10, 1)]);
        assert!(it.take_call_count() <= 5);
        it.disconnect();
        assert_eq!(it.cluster.nodes[it.node].node.reader.pending_fetches(), 0);
    }
}

#[test]
fn shutdown_ends_a_parked_fetch() {
    let mut it = Fixture::new(Cluster::with_nodes(1), create("t"));
    let fetches = it.park(1);
    it.cluster.nodes[0].step(Event::Shutdown);
    let acquired = as_acquired(it.cluster.nodes[0].reply(fetches[0]).unwrap());
    assert!(acquired.locked.is_empty() && acquired.failed.is_empty(), "{acquired:?}");
}

#[test]
fn release_wakes_a_fetch_on_its_node_at_once() {
    let mut it = Fixture::with_records();
    it.deliver("a", 6);
    let fetches = it.park(3);
    assert_eq!(it.acknowledge("a", &[(2, 4, Ack::Release)]), Ok(()));
    assert_eq!(it.take_replies(&fetches), [(2, 3, 2), (3, 4, 2)]);
}

#[test]
fn committed_group_gets_no_offset_of_an_open_transaction() {
    let mut it = Fixture::new(Cluster::with_nodes(3), create_fixed(1));
    it.cluster.succeed(it.node, set(ConfigScope::Group(name("g")), SHARE_ISOLATION, "read_committed"));
    it.produce(1);
    let producer = transactions::Client::new(&mut it.cluster, "x");
    producer.write(&mut it.cluster, "t", 0, "v");
    it.produce(1);
    assert_eq!(it.deliver("a", 10), [(0, 1, 1)]);
    assert_eq!(it.deliver("a", 10), []);
    producer.end(&mut it.cluster, true).unwrap();
    let acquired = it.lock("a", 0, 10);
    assert_eq!(offsets(&acquired), [(1, 4, 1)]);
    assert!(acquired.is_committed);
}

#[test]
fn vnode_without_a_quorum_fails_only_its_topic() {
    let mut outage = dead_vnode::Outage::prepare(InMemory);
    let node = outage.up[0];
    let names = [outage.lost[0], outage.healthy[0]];
    let [lost, healthy] = names.map(|name| add_group(&mut outage.cluster, name));
    assert_eq!(outage.cluster.call(node, produce(names[1], &["a", "b"])), produced(2));
    outage.cluster.use_topics(&names);
    outage.begin();
    let mut it = Fixture { cluster: outage.cluster, topic: healthy, node };
    it.cluster.advance(15 * SECOND);
    it.deliver("a", 1);
    let before = it.cluster.nodes[node].now;
    let request = acquire("a", vec![wanted(lost, 0), wanted(healthy, 0)], 10, 10 * SECOND);
    let acquired = as_acquired(it.cluster.call(node, request));
    assert!(it.cluster.nodes[node].now.since(before) < SECOND / 10);
    assert_eq!(offsets(&acquired), [(1, 2, 1)]);
    assert_eq!(acquired.failed, [(share::Partition { topic: lost, number: 0 }, Error::Unavailable)].into());
}

#[test]
fn read_of_locked_offsets_ends_with_their_batch_and_needs_no_barrier() {
    let mut it = Fixture::with_records();
    let span = Some(it.lock("a", 0, 1).locked[0].readable.span);
    let read = PartitionFetch { until: 1, span, continues: true, ..at(&it.cluster.nodes[it.node], 0) };
    it.cluster.hold(|_, _, message| matches!(message, Message::ReadIndex { .. }));
    let id = it.cluster.nodes[it.node].send(kafka_fetch(&[read], 500));
    it.cluster.deliver_all();
    assert_eq!(results(it.cluster.nodes[it.node].reply(id).unwrap()), [Ok((3, 3, 6))]);
}
