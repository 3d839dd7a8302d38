//! Malformed, forged and misaddressed envelopes.

use bytes::Bytes;
use proptest::prelude::*;
use raft::{Body, Member, Message, ReplicaId};
use types::{RaftIndex, Term, VnodeId};

use super::world::{GROUP, World, node};
use crate::{Action, Config, Host, RaftEnvelope};

fn heartbeat(from: u128, to: u64) -> RaftEnvelope {
    let from = Member { replica: ReplicaId(77), node: node(from) };
    let body = Body::Heartbeat { commit: RaftIndex(0), round: None };
    RaftEnvelope::Message(Message { from, to: ReplicaId(to), term: Term(1), body })
}

/// Everything that an envelope could have changed.
fn observable_state(world: &World) -> String {
    let node = &world.nodes[&node(1)];
    let groups: Vec<_> = node.host.groups().map(|(group, state)| (group, format!("{state:?}"))).collect();
    format!("{groups:?} {:?} {}", node.host.replica(GROUP), node.host.pending_log_requests())
}

#[test]
fn misaddressed_envelopes_are_ignored() {
    let mut world = World::new(2);
    world.create_group(&[node(1)]);
    let before = observable_state(&world);
    // A forged sender.
    assert!(!world.deliver(node(2), node(1), GROUP, &heartbeat(3, 9)));
    // A stale or invalid replica id.
    world.deliver(node(2), node(1), GROUP, &heartbeat(2, 0));
    // Reserved group ids.
    for number in [u64::MAX, u64::MAX - 1] {
        world.deliver(node(2), node(1), VnodeId(number), &heartbeat(2, 5));
        world.deliver(node(2), node(1), VnodeId(number), &RaftEnvelope::Forget(ReplicaId(1)));
    }
    // The wrong replica or group.
    world.deliver(node(2), node(1), GROUP, &RaftEnvelope::Forget(ReplicaId(2)));
    world.deliver(node(2), node(1), VnodeId(3), &RaftEnvelope::Forget(ReplicaId(1)));
    world.deliver(node(2), node(1), GROUP, &RaftEnvelope::MembershipProbe(ReplicaId(1)));
    world.run_until_idle();
    assert_eq!(observable_state(&world), before);
    assert!(!world.has_event(node(1), "failed"));
}

proptest! {
    #[test]
    fn garbage_changes_nothing(bytes in prop::collection::vec(any::<u8>(), 0..120), group in any::<u64>()) {
        prop_assume!(RaftEnvelope::decode(bytes.clone().into()).is_err());
        let mut world = World::new(1);
        world.create_group(&[node(1)]);
        let before = observable_state(&world);
        world.with_host(node(1), |host| {
            assert!(!host.receive(node(2), GROUP, bytes.clone().into()));
            assert!(!host.receive(node(2), VnodeId(group), bytes.into()));
        });
        world.run_until_idle();
        prop_assert_eq!(observable_state(&world), before);
    }
}

#[test]
fn envelopes_are_ignored_until_the_log_is_loaded() {
    let mut host = Host::new(Config::new(node(1), 1));
    host.start();
    // The heartbeat may be for a replica that exists in the log but is not loaded yet.
    assert!(host.receive(node(2), GROUP, heartbeat(2, 1).encode()));
    assert!(host.replica(GROUP).is_none() && !host.has_replica(GROUP));
    let actions: Vec<Action> = std::iter::from_fn(|| host.next_action()).collect();
    assert!(actions.iter().all(|action| matches!(action, Action::Disk(_))), "{actions:?}");
}

#[test]
fn truncated_envelope_is_rejected() {
    let encoded = heartbeat(2, 9).encode();
    for end in 0..encoded.len() {
        assert!(RaftEnvelope::decode(encoded.slice(..end)).is_err());
    }
    assert!(RaftEnvelope::decode(Bytes::from_static(&[9])).is_err());
}
