//! Builds a range of remote segments in a vnode's state machine, and folds it as the leader would.

use metadata::machine::Version;
use metadata::vnode::{
    AttachRemote, Command, CompactionStep, CreateTopic, Fold, RegisterSegment, Remote, RemoteChange, Reply,
    SealSegment, Span, UploadName, Vnode,
};
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

const FOLD_ROWS: usize = 64;

/// The size of the snapshot with that many segments.
pub(super) fn bytes(segments: u64) -> f64 {
    let vnode = &mut Vnode::new(Version::BUILD);
    let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
    let length = 1 << 16;
    let byte_size = 64 << 20;
    apply(vnode, &Command::CreateTopic(CreateTopic::new("log".into(), range.topic, 16)));
    for number in 0..segments {
        let seq = SegmentSeq(number);
        let start = Offset(number * length);
        let at = WallTime(number);
        let segment = SegmentId { range, seq };
        let upload = UploadName { random: number.into(), round: 0 };
        let index = Span { part: 4, position: 0, len: 4096 };
        let remote =
            Remote { upload, index, seed: segment, depth: 0, has_gaps: false, sharing: Default::default() };
        let register = RegisterSegment { segment, start, replicas: vec![NodeId(1)], opened_at: at };
        apply(vnode, &Command::RegisterSegment(register));
        let seal =
            SealSegment { segment, length, byte_size, sealed_at: at, activate_prepared: false, lost: 0 };
        apply(vnode, &Command::SealSegment(seal));
        let rows = [(seq, RemoteChange { expected: None, remote: Some(remote) })].into();
        apply(vnode, &Command::AttachRemote(AttachRemote { round: 0, range, rows }));
        apply(vnode, &Command::EvictSegments { range, rows: [(seq, remote)].into() });
        while (segments - number) % FOLD_ROWS as u64 == 1
            && let Some(rows) = vnode.next_fold(range, FOLD_ROWS)
        {
            let list = Remote { depth: rows[0].1.fold_depth() + 1, ..remote };
            apply(vnode, &Command::Compact { range, step: CompactionStep::Fold(Fold { list, rows }.into()) });
        }
    }
    let snapshot = vnode.encode_snapshot();
    let decoded = Vnode::decode_snapshot(snapshot.clone()).expect("the snapshot is invalid");
    assert_eq!(decoded.all_tier_totals().remote_bytes, segments * byte_size);
    snapshot.len() as f64
}

fn apply(vnode: &mut Vnode, command: &Command) {
    let reply = vnode.apply(vnode.applied().next(), &command.encode());
    assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
}
