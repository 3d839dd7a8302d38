//! Leader-only commands take effect only in the term that proposed them (C-13).

use metadata::vnode::{Command, CreateTopic, SetSegmentReplicas};
use types::{RangeId, RangeSeq, SegmentId, SegmentSeq, Term, TopicId};

use super::*;
use crate::metadata::MetadataError;
use crate::runtime::{Completion, tags};

impl Cluster {
    /// Transfers leadership of `group` to another node and returns the old term.
    fn transfer_leadership(&mut self, group: types::VnodeId) -> Term {
        let leader = self.leader(group).unwrap();
        let term = self.term(leader, group);
        let target = id((leader + 1) % self.nodes.len());
        self.with_context(leader, |core| core.raft.transfer_leadership(&mut core.rt, group, Some(target)));
        self.wait_until("another node leads", |cluster| {
            cluster.leader(group).is_some_and(|other| other != leader && cluster.term(other, group) > term)
        });
        term
    }

    /// Runs `action` directly on a node's context and performs the resulting actions.
    pub(super) fn with_context(&mut self, node: usize, action: impl FnOnce(&mut crate::context::Context)) {
        let broker = &mut self.nodes[node];
        action(&mut broker.node.ctx);
        broker.node.ctx.dispatcher().drain();
        let actions = std::mem::take(&mut broker.node.ctx.rt.out);
        broker.perform(actions);
    }

    fn term(&self, node: usize, group: types::VnodeId) -> Term {
        self.nodes[node].node.ctx.raft.group(group).unwrap().term()
    }
}

#[test]
fn transfer_is_logged_once_and_only_by_the_leader() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.advance(Duration::from_secs(3));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let follower = (leader + 1) % 3;
    let target = Some(id((leader + 2) % 3));
    for node in &mut cluster.nodes {
        node.log_events.clear();
    }
    for node in [follower, leader, leader] {
        cluster.with_context(node, |ctx| ctx.raft.transfer_leadership(&mut ctx.rt, FIRST_VNODE, target));
    }
    let is_transfer = |event: &&LogEvent| matches!(event, LogEvent::LeadershipTransfer { .. });
    let logged = |node: usize| cluster.nodes[node].log_events.iter().filter(is_transfer).count();
    assert_eq!(logged(leader), 1);
    assert_eq!(logged(follower), 0);
}

fn create_topic_command(number: u128, name: &'static str) -> Command {
    Command::CreateTopic(CreateTopic::new(name.into(), TopicId(number), 4))
}

#[test]
fn observer_gets_the_empty_entry_of_a_new_leader_without_waiting_for_another() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.advance(Duration::from_secs(3));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let observer = (leader + 2) % 3;
    let applied = cluster.nodes[leader].node.ctx.raft.group(FIRST_VNODE).unwrap().applied();
    let poll = peer::message::Observe {
        vnode: FIRST_VNODE,
        from: applied.next(),
        snapshot_progress: None,
        wait_ms: 5000,
    };
    let request = PeerEvent::Request { call: CallId(u64::MAX), message: peer::Message::Observe(poll) };
    cluster.nodes[leader].step(Event::Peer(id(observer), request));
    cluster.hold(|_, _, message| matches!(message, peer::Message::ObserveReply(_)));
    cluster.advance(Duration::from_millis(300));
    assert!(cluster.held.is_empty());
    cluster.transfer_leadership(FIRST_VNODE);
    cluster.advance(Duration::from_millis(300));
    assert_eq!(cluster.held.len(), 1);
}

#[test]
fn command_from_a_stale_term_has_no_effect() {
    // The vnode has three members; the other two nodes are observers.
    let mut cluster = Cluster::with_nodes(5);
    let stale_term = cluster.transfer_leadership(FIRST_VNODE);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let observer = (0..5).find(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE)).unwrap();
    (0..5).filter(|node| *node != observer).for_each(|node| cluster.keep_complete_views(node));
    cluster.use_topics(&["late", "later", "timely"]);
    for (via, (number, name)) in [(leader, (1, "late")), (observer, (2, "later"))] {
        let command = create_topic_command(number, name).encode();
        cluster.with_context(via, |core| core.propose_bytes(FIRST_VNODE, Some(stale_term), &command));
    }
    for number in 3..9 {
        // Retry, since a leader drops proposals during a transfer. Duplicate creates are harmless.
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        let current_term = cluster.term(leader, FIRST_VNODE);
        let command = create_topic_command(number, "timely").encode();
        cluster.with_context(leader, |core| core.propose_bytes(FIRST_VNODE, Some(current_term), &command));
        cluster.advance(Duration::from_secs(2));
    }
    cluster.wait_until("the current leader's command is applied", |cluster| {
        (0..5).all(|node| cluster.has_topic(node, "timely"))
    });
    cluster.advance(Duration::from_secs(12));
    assert!((0..5).all(|node| !cluster.has_topic(node, "late") && !cluster.has_topic(node, "later")));
    cluster.keep_complete_views(observer);
    let hash = |node: usize| cluster.nodes[node].node.ctx.meta.vnode_state(FIRST_VNODE).state_hash();
    assert!((1..5).all(|node| hash(node) == hash(0)), "members and observers agree");
}

#[test]
fn non_leader_cannot_propose_leader_only_commands() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let other = &mut cluster.nodes[(leader + 1) % 3].node.ctx;
    let topic = other.meta.topic_by_name(&TopicName::new(b"t").unwrap()).unwrap().0;
    let segment = SegmentId { range: RangeId { topic, seq: RangeSeq(0) }, seq: SegmentSeq(0) };
    let change = SetSegmentReplicas { segment, expected: vec![id(0)], replicas: vec![id(1)] };
    other.propose_as_leader(&Command::SetSegmentReplicas(change), tags::Proposal::Ignore);
    let Some(Completion::Proposal(_, Err(error))) = other.rt.next_completion() else { panic!("not refused") };
    assert!(matches!(error.into(), MetadataError::Unavailable));
}

#[test]
fn proposals_survive_a_leadership_transfer() {
    let mut cluster = Cluster::with_nodes(3);
    for (number, via) in (0..3).enumerate() {
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        let target = (leader + 1) % 3;
        cluster.with_context(leader, |core| {
            core.raft.transfer_leadership(&mut core.rt, FIRST_VNODE, Some(id(target)))
        });
        assert!(cluster.nodes[leader].node.ctx.raft.group(FIRST_VNODE).unwrap().is_transferring_leadership());
        let name: &'static str = ["first", "second", "third"][number];
        assert_eq!(cluster.call((leader + via) % 3, create(name)), Reply::DONE);
    }
    // The proposal also succeeds if the transfer target is unreachable.
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.isolate((leader + 1) % 3);
    cluster.with_context(leader, |core| {
        core.raft.transfer_leadership(&mut core.rt, FIRST_VNODE, Some(id((leader + 1) % 3)))
    });
    assert_eq!(cluster.call((leader + 2) % 3, create("fourth")), Reply::DONE);
}
