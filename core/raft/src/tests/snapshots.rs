//! Snapshot transfer to lagging members.

use bytes::Bytes;

use super::harness::{Cluster, Node, node, settings};
use crate::*;

/// A cluster, its leader with a compacted log, and an isolated follower that is behind the snapshot.
fn lagging() -> (Cluster, types::NodeId, types::NodeId) {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let follower = cluster.others(leader)[0];
    cluster.isolated = vec![follower];
    for id in 0..40 {
        cluster.propose(leader, id, "some fifty bytes, so that a snapshot is due one day");
    }
    assert!(cluster.at(leader).requested_snapshot.is_some());
    // Let the follower become inactive, so that compaction does not keep entries for it.
    cluster.ticks(15);
    cluster.at(leader).save_snapshot();
    (cluster, leader, follower)
}

fn restored(node: &Node) -> usize {
    node.actions.iter().filter(|action| matches!(action, Action::Restore { .. })).count()
}

#[test]
fn a_member_that_lags_behind_the_log_is_sent_a_snapshot() {
    let (mut cluster, leader, follower) = lagging();
    cluster.isolated.clear();
    cluster.ticks(20);
    let texts = vec!["some fifty bytes, so that a snapshot is due one day"; 40];
    cluster.assert_applied(&texts);
    assert_eq!(restored(cluster.at(follower)), 1);
    let mark = cluster.at(leader).group.snapshot();
    let node = cluster.at(follower);
    assert_eq!((node.stored.snapshot, node.group.snapshot()), (mark, mark));
    // The follower now replicates normally, even after a restart.
    cluster.restart(follower);
    cluster.propose(leader, 50, "after");
    assert_eq!(cluster.at(follower).texts().last(), Some(&"after"));
}

#[test]
fn a_snapshot_is_acknowledged_and_applied_once_it_is_durable() {
    let (mut cluster, leader, follower) = lagging();
    cluster.isolated.clear();
    for _ in 0..200 {
        for id in [leader, follower] {
            cluster.at(id).step(Event::Tick);
            cluster.at(id).load_snapshot();
            for (to, message) in std::mem::take(&mut cluster.at(id).sent) {
                cluster.deliver(id, to, message);
            }
        }
        cluster.at(leader).write_all();
        if cluster.at(follower).pending_writes.iter().any(|persist| persist.snapshot.is_some()) {
            break;
        }
        cluster.at(follower).write_all();
    }
    let node = cluster.at(follower);
    let at = node.pending_writes.iter().position(|persist| persist.snapshot.is_some()).expect("it was sent");
    let mark = node.pending_writes[at].snapshot.as_ref().unwrap().mark;
    let acknowledged = |node: &Node| {
        node.sent
            .iter()
            .any(|(_, message)| matches!(message.body, Body::Appended { index, .. } if index >= mark.index))
    };
    assert_eq!((acknowledged(node), restored(node)), (false, 0));
    node.write_all();
    assert_eq!((acknowledged(node), restored(node)), (true, 1));
}

#[test]
fn transfer_survives_lost_duplicated_and_reordered_chunks() {
    let (mut cluster, _, follower) = lagging();
    cluster.isolated.clear();
    let mut round = 0_usize;
    while restored(cluster.at(follower)) == 0 {
        round += 1;
        assert!(round < 400, "the snapshot never arrived");
        let ids: Vec<_> = cluster.nodes.keys().copied().collect();
        for id in ids {
            let node = cluster.at(id);
            node.step(Event::Tick);
            node.write_all();
            node.load_snapshot();
            for (at, (to, message)) in std::mem::take(&mut node.sent).into_iter().rev().enumerate() {
                if !(at + round).is_multiple_of(3) {
                    cluster.deliver(id, to, message.clone());
                }
                if !(at + round).is_multiple_of(2) {
                    cluster.deliver(id, to, message);
                }
            }
        }
    }
    let texts = vec!["some fifty bytes, so that a snapshot is due one day"; 40];
    cluster.assert_applied(&texts);
}

#[test]
fn failed_snapshot_load_is_retried() {
    let (mut cluster, leader, follower) = lagging();
    cluster.isolated.clear();
    let mut failed = 0;
    for _ in 0..100 {
        let is_load = |action: &Action| matches!(action, Action::LoadSnapshot { .. });
        if failed < 3 && cluster.at(leader).actions.iter().any(is_load) {
            failed += 1;
            cluster.at(leader).actions.retain(|action| !is_load(action));
            let mark = cluster.at(leader).group.snapshot();
            cluster.at(leader).step(Event::SnapshotLoadFailed { mark });
        }
        if failed < 3 {
            cluster.at(leader).step(Event::Tick);
            let ids: Vec<_> = cluster.nodes.keys().copied().collect();
            for id in ids {
                cluster.at(id).write_all();
                for (to, message) in std::mem::take(&mut cluster.at(id).sent) {
                    cluster.deliver(id, to, message);
                }
            }
        } else {
            cluster.tick();
        }
    }
    assert_eq!((failed, restored(cluster.at(follower))), (3, 1));
}

#[test]
fn corrupt_or_foreign_image_is_not_installed() {
    let (mut cluster, leader, follower) = lagging();
    let from = Member { replica: cluster.at(leader).group.replica(), node: leader };
    let to = cluster.at(follower).group.replica();
    let term = cluster.at(leader).group.term();
    let Snapshot { mark, image } =
        Snapshot { mark: cluster.at(leader).stored.snapshot, image: cluster.at(leader).image.clone() };
    let mut corrupt = image.to_vec();
    corrupt[20] ^= 1;
    let foreign =
        Image::encode(&Members::bootstrap(&[node(7), node(8), node(9)]), b"a list this node is not in");
    for bytes in [Bytes::from(corrupt), foreign] {
        let body = Body::SnapshotChunk { mark, total: bytes.len() as u64, offset: 0, bytes };
        cluster.at(follower).sent.clear();
        cluster.at(follower).step(Event::Receive(Message { from, to, term, body }));
        let (_, reply) = cluster.at(follower).sent.pop_front().unwrap();
        assert_eq!(reply.body, Body::SnapshotChunkReply { mark, received: 0 });
        assert!(cluster.at(follower).pending_writes.is_empty());
    }
}

#[test]
fn a_new_member_is_sent_the_snapshot_and_knows_the_members() {
    let (mut cluster, leader, follower) = lagging();
    cluster.isolated.clear();
    cluster.ticks(20);
    cluster.reconfigure(leader, 100, Change::AddLearner(node(4)));
    cluster.join(4, leader);
    assert_eq!(restored(cluster.at(node(4))), 1);
    cluster.reconfigure(leader, 101, Change::Promote(node(4)));
    let members = cluster.at(leader).group.members().clone();
    assert_eq!(*cluster.at(node(4)).group.members(), members);
    // With one of four voters isolated, the quorum needs the new member.
    cluster.isolated = vec![follower];
    cluster.propose(leader, 102, "with the new one");
    assert_eq!(cluster.at(node(4)).texts().last(), Some(&"with the new one"));
}

#[test]
fn received_snapshot_waits_for_the_local_one() {
    let (mut cluster, leader, follower) = lagging();
    let mut config = Config { snapshot_entries: 1, ..settings(1) };
    config.node = follower;
    let stored = cluster.at(follower).stored.clone();
    let mut node = Node::new(config, stored);
    node.step(Event::Start);
    cluster.nodes.insert(follower, node);
    // Make the follower apply an entry, which triggers a local snapshot.
    let from = Member { replica: cluster.at(leader).group.replica(), node: leader };
    let to = cluster.at(follower).group.replica();
    let term = cluster.at(leader).group.term();
    let send = |body| Event::Receive(Message { from, to, term, body });
    let last = cluster.at(follower).stored.entries.last().unwrap().clone();
    let previous = EntryId { index: last.index, term: last.term };
    let append = Body::Append { previous, commit: last.index, entries: Vec::new() };
    cluster.at(follower).step(send(append));
    assert!(cluster.at(follower).requested_snapshot.is_some());
    let mark = cluster.at(leader).stored.snapshot;
    let bytes = cluster.at(leader).image.clone();
    let chunk = Body::SnapshotChunk { mark, total: bytes.len() as u64, offset: 0, bytes };
    cluster.at(follower).step(send(chunk));
    assert!(cluster.at(follower).pending_writes.is_empty());
    cluster.at(follower).save_snapshot();
    assert!(cluster.at(follower).pending_writes.iter().any(|persist| persist.snapshot.is_some()));
}

// Seed 24472 of the first long run.
#[test]
fn member_does_not_campaign_while_installing_a_snapshot() {
    let (mut cluster, leader, follower) = lagging();
    let from = Member { replica: cluster.at(leader).group.replica(), node: leader };
    let to = cluster.at(follower).group.replica();
    let term = cluster.at(leader).group.term();
    let mark = cluster.at(leader).stored.snapshot;
    let bytes = cluster.at(leader).image.clone();
    let chunk = Body::SnapshotChunk { mark, total: bytes.len() as u64, offset: 0, bytes };
    for body in [chunk, Body::TimeoutNow] {
        cluster.at(follower).step(Event::Receive(Message { from, to, term, body }));
    }
    assert!(cluster.at(follower).pending_writes.iter().any(|persist| persist.snapshot.is_some()));
    for _ in 0..100 {
        cluster.at(follower).step(Event::Tick);
    }
    assert_eq!(cluster.at(follower).group.role(), Role::Follower);
    cluster.at(follower).write_all();
    (0..40).for_each(|_| cluster.at(follower).step(Event::Tick));
    assert_eq!(cluster.at(follower).group.role(), Role::Candidate);
}
