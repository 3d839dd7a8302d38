//! The table of losses, and the state of the gaps between segments.

use types::LostOffsets;

use super::range_removal::{apply, topic_at};
use super::*;
use crate::cluster::Cluster;
use crate::golden::assert_golden;

fn change(step: LossStep, offsets: std::ops::Range<u64>) -> Command {
    let lost = LostOffsets::new(ROOT.seq, Offset(offsets.start)..Offset(offsets.end));
    Command::ChangeLosses { topic: TOPIC, step, offsets: vec![lost] }
}

pub(super) fn commands() -> Vec<Command> {
    vec![change(LossStep::Found, 2..6), change(LossStep::Readable, 3..4), change(LossStep::Accepted, 4..6)]
}

/// Segment 0 has the offsets up to 10, and has lost those up to 15.
fn with_gap(witnesses: &[u128]) -> Vnode {
    let mut vnode = topic_at(Version::RELEASE_0_7, 4);
    apply(&mut vnode, register(0, 0));
    let witnesses = witnesses.iter().copied().map(NodeId).collect();
    let doubt =
        Doubt { segment: segment(0), end: Offset(10), witnesses, confirmations_needed: 1, unknown_ends: 1 };
    apply(&mut vnode, Command::RecordDoubt(doubt));
    let Command::SealSegment(seal) = seal(0, 10) else { unreachable!() };
    apply(&mut vnode, Command::SealSegment(SealSegment { lost: 5, ..seal }));
    vnode
}

/// The start, the end and the suspicion of each open gap. They must also survive a snapshot.
fn open(vnode: &Vnode) -> Vec<(u64, u64, bool)> {
    let gaps = vnode.open_gaps(&Cluster::default(), TOPIC);
    let decoded = Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap();
    assert_eq!(decoded.open_gaps(&Cluster::default(), TOPIC), gaps);
    gaps.iter().map(|gap| (gap.lost.start.0, gap.lost.end.0, gap.is_suspected)).collect()
}

#[test]
fn commands_and_section_match_golden_file() {
    let mut vnode = with_gap(&[]);
    commands().into_iter().for_each(|command| apply(&mut vnode, command));
    let mut section = bytes::BytesMut::new();
    crate::vnode::table::put_table(&mut section, &vnode.tables.losses);
    assert_golden(
        "vnode/golden/losses.hex",
        commands().iter().map(Command::encode).chain([section.freeze()]),
    );
}

#[test]
fn acceptance_covers_only_its_own_offsets() {
    let mut vnode = with_gap(&[]);
    commands().into_iter().for_each(|command| apply(&mut vnode, command));
    assert_eq!(open(&vnode), [(2, 3, false), (10, 15, false)]);
    apply(&mut vnode, change(LossStep::Accepted, 10..99));
    apply(&mut vnode, change(LossStep::Found, 0..8));
    assert_eq!(open(&vnode), [(0, 2, false), (2, 3, false), (3, 4, false), (6, 8, false)]);
    apply(&mut vnode, change(LossStep::Readable, 0..10));
    assert_eq!(open(&vnode), []);
    let is_accepted = |start, end| vnode.is_loss_accepted(ROOT, Offset(start)..Offset(end));
    assert!(is_accepted(4, 6) && is_accepted(10, 15));
    assert!(!is_accepted(4, 7) && !is_accepted(3, 6));
    assert!(!is_accepted(15, 16), "offsets that are yet to be written cannot be given up");

    apply(&mut vnode, Command::AcceptLoss { topic: TOPIC, loss: types::AcceptedLoss::Nothing });
    assert_eq!(open(&vnode), [(10, 15, false)]);
}

#[test]
fn gap_is_suspected_until_its_witness_testifies() {
    for (testimony, expected) in
        [(Testimony::Confirms, &[][..]), (Testimony::Inconclusive, &[(10, 15, false)])]
    {
        let mut vnode = with_gap(&[1]);
        assert_eq!(open(&vnode), [(10, 15, true)]);
        apply(&mut vnode, Command::Testify { segment: segment(0), node: NodeId(1), testimony });
        assert_eq!(open(&vnode), expected);
    }
}

#[test]
fn losses_move_with_their_topic_and_expire_with_their_segment() {
    let mut vnode = with_gap(&[]);
    commands().into_iter().for_each(|command| apply(&mut vnode, command));
    let export = Export::decode(vnode.export(TOPIC).unwrap().encode()).unwrap();
    assert_eq!(export.version(), Version::RELEASE_0_7);
    assert_eq!(export.into_vnode().open_gaps(&Cluster::default(), TOPIC).len(), 2);
    apply(&mut vnode, Command::DeleteSegment { segment: segment(0) });
    assert!(vnode.topics_with_gaps().is_empty());
}
