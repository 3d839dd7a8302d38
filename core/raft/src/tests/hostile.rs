//! Impossible messages must either have no effect or stop a member that may have lost state.

use bytes::Bytes;
use proptest::prelude::*;
use types::{RaftIndex, Term};

use super::harness::{Cluster, index, node};
use crate::entry::Payload;
use crate::message::tests::body;
use crate::*;

/// A three-member group with some entries, one of its followers, and its leader and term.
struct Fixture {
    cluster: Cluster,
    follower: types::NodeId,
    from: Member,
    term: Term,
}

impl Fixture {
    fn new() -> Self {
        let (mut cluster, leader) = Cluster::with_leader(3);
        for id in 1..5 {
            cluster.propose(leader, id, "x");
        }
        cluster.ticks(3);
        let follower = cluster.others(leader)[0];
        let from = Member { replica: cluster.at(leader).group.replica(), node: leader };
        let term = cluster.at(leader).group.term();
        Self { cluster, follower, from, term }
    }

    fn message(&mut self, body: Body) -> Message {
        let to = self.cluster.at(self.follower).group.replica();
        Message { from: self.from, to, term: self.term, body }
    }

    /// Delivers a message to the follower and returns its resulting role.
    fn receive(&mut self, message: Message) -> Role {
        let follower = self.cluster.at(self.follower);
        follower.sent.clear();
        follower.step(Event::Receive(message));
        follower.group.role()
    }

    fn assert_ignored(&mut self, message: Message) {
        let before = format!("{:?}", self.cluster.at(self.follower).group);
        self.receive(message);
        let follower = self.cluster.at(self.follower);
        assert!(follower.sent.is_empty() && follower.pending_writes.is_empty());
        assert_eq!(format!("{:?}", follower.group), before);
    }
}

fn heartbeat(commit: RaftIndex) -> Body {
    Body::Heartbeat { commit, round: None }
}

#[test]
fn misaddressed_or_forged_messages_are_dropped() {
    let mut fixture = Fixture::new();
    let good = fixture.message(heartbeat(index(1)));
    let wrong_node = Member { node: node(9), ..good.from };
    for bad in [
        Message { to: ReplicaId(9), ..good.clone() },
        Message { from: Member { replica: good.to, node: fixture.follower }, ..good.clone() },
        Message { from: wrong_node, ..good.clone() },
        Message { term: Term(1 << 40), ..good.clone() },
    ] {
        fixture.assert_ignored(bad);
    }
    assert_eq!(fixture.receive(good), Role::Follower);
    assert_eq!(fixture.cluster.at(fixture.follower).sent.len(), 1, "a valid message gets a reply");
}

#[test]
fn missing_acknowledged_entries_stop_the_member() {
    let mut fixture = Fixture::new();
    let message = fixture.message(heartbeat(index(100)));
    assert_eq!(fixture.receive(message), Role::Stopped);
    let actions = &fixture.cluster.at(fixture.follower).actions;
    assert!(
        actions
            .iter()
            .any(|action| matches!(action, Action::SafetyViolation(SafetyViolation::MissingEntries)))
    );
    // The same heartbeat from a stale term proves nothing.
    let mut fixture = Fixture::new();
    let stale = fixture.message(heartbeat(index(100)));
    fixture.assert_still_follower(Message { term: Term(1), ..stale });
}

impl Fixture {
    fn assert_still_follower(&mut self, message: Message) {
        assert_eq!(self.receive(message), Role::Follower);
        assert!(self.cluster.at(self.follower).pending_writes.is_empty());
    }
}

#[test]
fn conflict_with_committed_entries_stops_the_member() {
    let data = Payload::Command(Bytes::from_static(b"another")).encode().freeze();
    for previous in [EntryId { index: index(3), term: Term(2) }, EntryId { index: index(3), term: Term(9) }] {
        let mut fixture = Fixture::new();
        fixture.term = Term(9);
        let entries = vec![Entry { index: index(4), term: Term(9), data: data.clone() }];
        let message = fixture.message(Body::Append { previous, commit: index(3), entries });
        let before = fixture.cluster.at(fixture.follower).stored.entries.clone();
        assert_eq!(fixture.receive(message), Role::Stopped);
        assert_eq!(fixture.cluster.at(fixture.follower).stored.entries, before);
        assert!(fixture.cluster.at(fixture.follower).pending_writes.is_empty());
    }
}

#[test]
fn second_leader_in_a_term_stops_the_receiver() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let other = cluster.others(leader)[0];
    let from = Member { replica: cluster.at(other).group.replica(), node: other };
    let to = cluster.at(leader).group.replica();
    let term = cluster.at(leader).group.term();
    cluster.at(leader).step(Event::Receive(Message { from, to, term, body: heartbeat(index(0)) }));
    assert_eq!(cluster.at(leader).group.role(), Role::Stopped);
}

#[test]
fn reply_about_nonexistent_entries_is_dropped() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let other = cluster.others(leader)[0];
    let from = Member { replica: cluster.at(other).group.replica(), node: other };
    let to = cluster.at(leader).group.replica();
    let term = cluster.at(leader).group.term();
    let commit = cluster.at(leader).group.commit();
    for body in [
        Body::Appended { index: index(1000), commit },
        Body::Rejected { index: index(1000), hint: EntryId { index: index(999), term }, commit },
        Body::SnapshotChunkReply { mark: SnapshotMark { index: index(5), term }, received: 7 },
        Body::HeartbeatReply { commit: index(1000), round: Some(77) },
        Body::VoteReply { pre: true, granted: true, commit: EntryId::default() },
        Body::TimeoutNow,
    ] {
        cluster.at(leader).step(Event::Receive(Message { from, to, term, body }));
    }
    cluster.run_until_idle();
    assert_eq!((cluster.leader(), cluster.at(leader).group.commit()), (Some(leader), commit));
    cluster.propose(leader, 1, "a");
    cluster.assert_applied(&["a"]);
}

#[test]
fn timeout_now_is_accepted_only_from_the_leader() {
    let mut fixture = Fixture::new();
    let other =
        fixture.cluster.others(fixture.from.node).into_iter().find(|id| *id != fixture.follower).unwrap();
    let from = Member { replica: fixture.cluster.at(other).group.replica(), node: other };
    let message = fixture.message(Body::TimeoutNow);
    fixture.assert_ignored(Message { from, ..message.clone() });
    assert_eq!(fixture.receive(message), Role::Candidate);
}

#[test]
fn pre_vote_commit_index_is_adopted_only_with_its_term() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = cluster.others(leader)[0];
    cluster.at(leader).propose(1, "a");
    let sent: Vec<_> = cluster.at(leader).sent.drain(..).collect();
    for (to, message) in sent.into_iter().filter(|(to, _)| *to == follower) {
        cluster.deliver(leader, to, message);
    }
    cluster.at(follower).write_all();
    let known = cluster.at(follower).group.commit();
    let last = cluster.at(follower).stored.entries.last();
    let last = last.map(|entry| EntryId { index: entry.index, term: entry.term }).unwrap();
    assert!(known < last.index);
    let other = cluster.others(leader)[1];
    let from = Member { replica: cluster.at(other).group.replica(), node: other };
    let to = cluster.at(follower).group.replica();
    let term = cluster.at(follower).group.term();
    let body = Body::Vote {
        pre: true,
        transfer: false,
        last: EntryId { index: index(1), term: Term(1) },
        commit: last,
    };
    // A pre-vote from a member that is six terms ahead and campaigns for the seventh.
    let pre_vote = || Event::Receive(Message { from, to, term: Term(term.0 + 7), body: body.clone() });
    let term_and_commit = |cluster: &mut Cluster| {
        let group = &cluster.at(follower).group;
        (group.term(), group.commit())
    };
    cluster.at(follower).sent.clear();
    cluster.at(follower).step(pre_vote());
    assert_eq!(
        term_and_commit(&mut cluster),
        (term, known),
        "the pre-vote is ignored while the leader is active"
    );
    assert!(cluster.at(follower).sent.is_empty());
    // After the leader times out, the pre-vote is processed, and rejected for its shorter log.
    for _ in 0..10 {
        cluster.at(follower).step(Event::Tick);
    }
    cluster.at(follower).step(pre_vote());
    cluster.at(follower).write_all();
    let (_, reply) = cluster.at(follower).sent.pop_front().unwrap();
    assert!(matches!(reply.body, Body::VoteReply { pre: true, granted: false, .. }));
    assert_eq!(term_and_commit(&mut cluster), (Term(term.0 + 6), last.index));
    // The previous leader may lack committed entries, so it is no longer followed.
    let from = Member { replica: cluster.at(leader).group.replica(), node: leader };
    let body = Body::Heartbeat { commit: known, round: None };
    cluster.at(follower).step(Event::Receive(Message { from, to, term, body }));
    assert_eq!(cluster.at(follower).group.leader(), None);
}

#[test]
fn nothing_happens_before_the_start() {
    let mut fixture = Fixture::new();
    let message = fixture.message(heartbeat(index(1)));
    let follower = fixture.cluster.nodes.remove(&fixture.follower).unwrap();
    let mut follower = follower.restarted();
    follower.step(Event::Receive(message));
    follower.step(Event::Tick);
    follower.propose(1, "a");
    follower.step(Event::Read { id: ReadId(1) });
    assert!(follower.sent.is_empty() && follower.pending_writes.is_empty());
    assert_eq!(follower.actions.len(), 2, "both are refused");
}

#[derive(Clone, Debug)]
enum Input {
    Message { from: u64, term: u64, body: Body },
    Write,
    Tick,
    Propose,
    Read,
}

fn input() -> impl Strategy<Value = Input> {
    prop_oneof![
        8 => (1_u64..5, 1_u64..6, with_small_indexes(body())).prop_map(|(from, term, body)| Input::Message { from, term, body }),
        3 => Just(Input::Write),
        3 => Just(Input::Tick),
        1 => Just(Input::Propose),
        1 => Just(Input::Read),
    ]
}

/// Keeps indexes near the actual log, so that messages get past the first check.
fn with_small_indexes(body: impl Strategy<Value = Body>) -> impl Strategy<Value = Body> {
    body.prop_map(|body| match body {
        Body::Appended { index, commit } => {
            Body::Appended { index: RaftIndex(index.0 % 12), commit: RaftIndex(commit.0 % 12) }
        }
        Body::Heartbeat { commit, round } => Body::Heartbeat { commit: RaftIndex(commit.0 % 9), round },
        Body::Append { previous, commit, mut entries } => {
            let index = RaftIndex(2 + previous.index.0 % 8);
            let previous = EntryId { index, term: Term(1 + previous.term.0 % 3) };
            let is_bootstrap =
                |entry: &Entry| crate::entry::is_membership_entry(&entry.data) && entry.index == RaftIndex(1);
            entries.retain(|entry| !is_bootstrap(entry));
            for (entry, at) in entries.iter_mut().zip(1..) {
                entry.index = RaftIndex(index.0 + at);
                entry.term = previous.term;
            }
            Body::Append { previous, commit: RaftIndex(commit.0 % 12), entries }
        }
        other => other,
    })
}

proptest! {
    #[test]
    fn no_message_makes_a_member_panic(inputs in prop::collection::vec(input(), 0..60), is_leader in any::<bool>()) {
        let (mut cluster, leader) = Cluster::with_leader(3);
        cluster.propose(leader, 1, "a");
        let id = if is_leader { leader } else { cluster.others(leader)[0] };
        let member = cluster.at(id);
        let to = member.group.replica();
        for input in inputs {
            match input {
                Input::Message { from, term, body } => {
                    let from = Member { replica: ReplicaId(from), node: node(from.into()) };
                    let message = Message { from, to, term: Term(term), body };
                    // Only decodable messages can reach a member.
                    if let Ok(message) = Message::decode(message.encode()) {
                        member.step(Event::Receive(message));
                    }
                }
                Input::Write if !member.pending_writes.is_empty() => member.write_one(),
                Input::Write => {}
                Input::Tick => member.step(Event::Tick),
                Input::Propose => member.propose(9, "x"),
                Input::Read => member.step(Event::Read { id: ReadId(9) }),
            }
            prop_assert!(member.group.applied() <= member.group.commit());
        }
    }
}
