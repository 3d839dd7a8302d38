//! A node takes the outstanding acknowledgements before it stops, and before clients learn that a partition has moved.

use types::settings::KEY_ORDER;

use super::*;
use crate::tests::cluster::moves::{When, assign, assigned};

impl Fixture {
    /// Node 0 leads the partition, and has delivered the first of its records to the member `a` of an ordered group.
    fn with_running_job(nodes: usize) -> Self {
        let mut cluster = assigned(nodes, 1, &[0, 1, 2]);
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            node.node.ctx.rt.config.kafka.address = Some(format!("n{index}:9092").into());
            node.node.ctx.emit(crate::runtime::InternalEvent::ClusterChanged);
        }
        cluster.advance(2 * SECOND);
        let topic = add_group(&mut cluster, "t");
        cluster.succeed(0, set(ConfigScope::Group(name("g")), KEY_ORDER, "true"));
        cluster.advance(SECOND / 10);
        let mut it = Self { cluster, topic, node: 0 };
        it.produce(3);
        assert_eq!(it.deliver("a", 1), [(0, 1, 1)]);
        it
    }

    fn is_sent_away(&mut self, id: &str) -> bool {
        let request = acquire(id, vec![wanted(self.topic, 0)], 1, SECOND / 10);
        let acquired = as_acquired(self.cluster.call(self.node, request));
        assert_eq!(offsets(&acquired), []);
        !acquired.failed.is_empty()
    }

    /// How many nodes would name node 0 as the leader for the sake of its locks.
    fn nodes_that_wait(&mut self) -> usize {
        let broker = self.cluster.nodes[0].node.ctx.meta.cluster().broker_id(id(0)).unwrap();
        let mut count = 0;
        for node in 0..self.cluster.nodes.len() {
            let reply = self.cluster.call(node, share::Request::Deliverers(vec![self.topic]));
            let Some(share::Reply::Deliverers(found)) = share::Request::reply(reply) else {
                panic!("refused")
            };
            count += usize::from(found.get(&self.topic).is_some_and(|it| it[&0] == broker.cast_unsigned()));
        }
        count
    }

    fn has_given_up_partition(&self) -> bool {
        self.cluster.nodes[1].node.ctx.rt.liveness.is_slow(id(0))
    }
}

#[test]
fn stopping_node_grants_nothing_and_moves_nothing_until_the_job_is_acknowledged() {
    let mut it = Fixture::with_running_job(3);
    it.open("b");
    it.cluster.nodes[0].step(Event::Shutdown);
    assert!(!it.is_sent_away("a") && it.is_sent_away("b"));
    it.cluster.advance(SECOND);
    assert!(!it.has_given_up_partition() && !it.cluster.nodes[0].has_handed_off);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Accept)]), Ok(()));
    it.cluster.advance(2 * SECOND);
    assert!(it.has_given_up_partition() && it.cluster.nodes[0].has_handed_off);
}

#[test]
fn job_that_outlasts_the_grace_period_keeps_its_lock() {
    let mut it = Fixture::with_running_job(3);
    it.cluster.nodes[0].step(Event::Shutdown);
    it.cluster.advance(5 * SECOND);
    assert!(it.cluster.nodes[0].has_handed_off);
    it.disconnect();
    it.node = 1;
    assert_eq!(it.deliver("b", 1), [(1, 2, 1)]);
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_each_other() {
    for count in [1, 3] {
        let mut it = Fixture::new(Cluster::with_nodes(count), create("t"));
        it.produce(1);
        for node in &mut it.cluster.nodes {
            node.step(Event::Shutdown);
        }
        it.cluster.advance(SECOND / 2);
        assert!(it.cluster.nodes.iter().all(|node| node.has_handed_off), "{count} nodes");
    }
}

#[test]
fn former_leader_grants_nothing_and_stays_named_until_the_job_is_acknowledged() {
    // Two of five nodes do not store the locks.
    for count in [3, 5] {
        let mut it = Fixture::with_running_job(count);
        assign(&mut it.cluster, &[1, 2, 0], When::Now);
        it.cluster.advance(SECOND / 2);
        assert!(!it.is_sent_away("a"));
        assert_eq!(it.nodes_that_wait(), count);
        assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Accept)]), Ok(()));
        assert!(it.is_sent_away("a"));
        assert_eq!(it.nodes_that_wait(), 0);
    }
}

#[test]
fn client_that_needs_the_leader_is_sent_away_by_a_node_that_has_never_led() {
    let mut it = Fixture::with_running_job(3);
    it.node = 1;
    it.open("b");
    let mut request = acquire("b", vec![wanted(it.topic, 0)], 1, SECOND / 10);
    let share::Request::Acquire(fetch) = &mut request else { unreachable!() };
    fetch.sharing.needs_leader = true;
    let acquired = as_acquired(it.cluster.call(1, request));
    assert!(acquired.locked.is_empty() && !acquired.failed.is_empty());
    assert_eq!(it.deliver("c", 1), [(1, 2, 1)]);
}

#[test]
fn client_that_cannot_move_is_served_again_but_does_not_keep_the_leader() {
    let mut it = Fixture::with_running_job(3);
    assign(&mut it.cluster, &[1, 2, 0], When::Now);
    it.cluster.advance(6 * SECOND);
    assert_eq!(it.nodes_that_wait(), 0);
    let refusals = (0..20).take_while(|_| it.lock("b", 0, 1).locked.is_empty()).count();
    assert!((1..20).contains(&refusals), "{refusals}");
    assert_eq!(it.nodes_that_wait(), 0);
}
