//! The table of lags, and the index of a range's holders.

use super::range_removal::{apply, topic_at};
use super::*;
use crate::golden::assert_golden;

fn change(node: u128, step: LagStep) -> Command {
    Command::ChangeLags {
        topic: TOPIC,
        changes: vec![LagChange { range: ROOT.seq, node: NodeId(node), step }],
    }
}

pub(super) fn commands() -> Vec<Command> {
    vec![
        change(2, LagStep::Report(Offset(7))),
        change(2, LagStep::Clear(Lag { from: Offset(7), reports: 1 })),
        seal_with_lags(5, &[2]),
    ]
}

fn seal_with_lags(length: u64, lagging: &[u128]) -> Command {
    let Command::SealSegment(seal) = seal(0, length) else { unreachable!() };
    Command::SealWithLags { seal, lagging: lagging.iter().copied().map(NodeId).collect() }
}

fn with_open_segment() -> Vnode {
    let mut vnode = topic_at(Version::RELEASE_0_6, 4);
    apply(&mut vnode, register(0, 0));
    vnode
}

#[track_caller]
fn holders(vnode: &Vnode) -> Vec<u128> {
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
    assert_eq!(vnode.restricted_to([TOPIC]).replicas_digest(), vnode.replicas_digest());
    vnode.holders(ROOT).into_iter().flat_map(Holders::nodes).map(|node| node.0).collect()
}

#[test]
fn commands_and_section_match_golden_file() {
    let mut vnode = with_open_segment();
    apply(&mut vnode, commands().remove(0));
    let mut section = bytes::BytesMut::new();
    crate::vnode::table::put_table(&mut section, &vnode.tables.lags);
    assert_golden("vnode/golden/lags.hex", commands().iter().map(Command::encode).chain([section.freeze()]));
}

#[test]
fn clearing_is_refused_after_a_further_report() {
    let mut vnode = with_open_segment();
    let healthy = vnode.replicas_digest();
    assert_refused(&mut vnode, &change(3, LagStep::Report(Offset(0))), Refusal::StaleReplicaSet);
    apply(&mut vnode, change(2, LagStep::Report(Offset(7))));
    assert_ne!(vnode.replicas_digest(), healthy);
    apply(&mut vnode, change(2, LagStep::Report(Offset(9))));
    assert_eq!(holders(&vnode), [1, 2]);
    assert_refused(&mut vnode, &commands()[1], Refusal::StaleReplicaSet);
    apply(&mut vnode, change(2, LagStep::Clear(Lag { from: Offset(7), reports: 2 })));
    assert_eq!(vnode.replicas_digest(), healthy);

    apply(&mut vnode, change(2, LagStep::Report(Offset(0))));
    delete_topic(&mut vnode, TOPIC);
    assert_eq!(vnode.replicas_digest(), 0);
}

#[test]
fn seal_records_the_lags_of_its_own_nodes_unless_it_is_empty_or_refused() {
    let mut vnode = with_open_segment();
    assert_eq!(run(&mut vnode, &seal_with_lags(5, &[2, 3])), Reply::SegmentSealed);
    assert_refused(&mut vnode, &seal_with_lags(6, &[1]), Refusal::AlreadySealed);
    let key = RangeReplica { range: ROOT, node: NodeId(2) };
    assert_eq!(Vec::from_iter(vnode.lags_after(None)), [(key, Lag { from: Offset(0), reports: 1 })]);

    let mut empty = with_open_segment();
    apply(&mut empty, seal_with_lags(0, &[2]));
    assert_eq!(empty.lags_after(None).count(), 0);

    let Command::SealWithLags { seal, lagging } = seal_with_lags(5, &[2]) else { unreachable!() };
    assert_eq!(topic_at(Version::SHARE_GROUPS, 4).seal_command(seal, lagging), Command::SealSegment(seal));
}

#[test]
fn lags_move_with_their_topic_but_never_to_another_cluster() {
    let mut source = with_open_segment();
    apply(&mut source, seal(0, 5));
    let healthy = source.portable_export(TOPIC);
    apply(&mut source, change(2, LagStep::Report(Offset(0))));
    assert_eq!(source.portable_export(TOPIC), healthy);

    let export = Export::decode(source.export(TOPIC).unwrap().encode()).unwrap();
    assert_eq!(export.clone().into_vnode().lags_after(None).count(), 1);
    let mut restored = Vnode::new(Version::RELEASE_0_6);
    apply(&mut restored, Command::RestoreTopic(Box::new(export)));
    assert!(restored.stored(TOPIC).is_some());
    assert_eq!(restored.lags_after(None).count(), 0);

    let survivor = Survivor { node: NodeId(1), former_peers: [None; 2], now: WallTime(1) };
    let mut alone = Vnode::default();
    assert!(alone.recover_topic(&source, TOPIC, &SortedMap::new(), survivor));
    assert_eq!(alone.lags_after(None).count(), 0);
}

#[test]
fn holders_follow_the_segments_that_have_records() {
    let mut vnode = with_open_segment();
    let before = vnode.replicas_digest();
    apply(&mut vnode, seal(0, 5));
    apply(&mut vnode, register(1, 5));
    assert_eq!(vnode.replicas_digest(), before, "a roll onto the same nodes");
    apply(&mut vnode, change(2, LagStep::Report(Offset(0))));

    let set = SetSegmentReplicas {
        segment: segment(0),
        expected: vec![NodeId(1), NodeId(2)],
        replicas: vec![NodeId(3)],
    };
    apply(&mut vnode, Command::SetSegmentReplicas(set));
    assert_eq!(holders(&vnode), [1, 2, 3]);
    assert!(vnode.holders(ROOT).unwrap().has_fewer_replicas_than(2));
    assert_eq!(Vec::from_iter(vnode.lagging_nodes(ROOT)), [NodeId(2)]);
    apply(&mut vnode, seal(1, 0));
    assert_eq!(holders(&vnode), [3]);
    assert_eq!(vnode.lagging_nodes(ROOT).count(), 0);
}
