//! The restore plan.

use super::*;
use crate::list;
use crate::restore::{self, Inventory, Mode, Plan};

fn plan(store: &Memory, topic: &Topic, mode: Mode<'_>) -> Plan {
    ok(restore::plan(store, topic, mode, &async |_: &[Batch]| {}))
}

fn uploaded(store: &Memory, segments: u64) -> Log {
    let mut log = Log::new();
    for seq in 0..segments {
        log.add(id(0, seq), Some(ok(write(store, name(seq.into(), 1), seq * 2..seq * 2 + 2)).remote));
    }
    log
}

#[test]
fn nothing_follows_the_chosen_time_even_if_a_clock_went_backwards() {
    let store = Memory::default();
    let mut log = uploaded(&store, 2);
    log.apply(&Command::SplitRange { range: id(0, 0).range });
    log.add(id(1, 0), Some(ok(write(&store, name(9, 1), 0..2)).remote));
    let topic = Topic::new(log.0.export(TOPIC).unwrap(), SortedMap::new());
    let rows = plan(&store, &topic, Mode::Copy { until: WallTime(2) }).rows;
    assert_eq!(Vec::from_iter(rows.iter().map(|row| (row.id, row.end().0))), [(id(0, 0), 2), (id(0, 1), 3)]);
}

#[test]
fn a_folded_row_is_adopted_only_with_all_its_parts_and_keeps_its_numbers() {
    let store = Memory::default();
    let mut log = uploaded(&store, 3);
    let range = id(0, 0).range;
    let remotes =
        log.0.segments_of(range).map(|(id, row)| (id.seq, **row.remote.as_ref().unwrap())).collect();
    log.apply(&Command::EvictSegments { range, rows: remotes });
    let rows = log.0.segments_of(range).skip(1).map(|(id, row)| (id.seq, row.clone())).collect();
    let list = ok(list::write(&store, name(8, 1), range, &rows));
    log.apply(&Command::Compact { range, step: CompactionStep::Fold(vnode::Fold { list, rows }.into()) });
    // The first segment lacks its first record, and becomes two.
    let holed = Content::new(Offset(2), vec![ok(write(&store, name(9, 1), 1..2))]);
    let topic = Topic::new(log.0.export(TOPIC).unwrap(), [(id(0, 0), holed)].into());
    let adopt = || {
        let manifest = Manifest::new(1, 0, WallTime(0), ControlPlaneId(1), Origin::Round);
        let rows = plan(&store, &topic, Mode::Adopt(&ok(Inventory::list(&store, &manifest)))).rows;
        let export =
            Export::decode(topic.export.encode_restored(TOPIC, None, &restore::segments(&rows, TOPIC)))
                .unwrap();
        assert_eq!(export.ranges().next().unwrap().1.next_segment_seq, SegmentSeq(4));
        let mut vnode = Log(Vnode::new(Version::BUILD));
        vnode.apply(&Command::BeginRound { round: 3 });
        let late = vnode.0.apply(vnode.0.applied().next(), &Command::RestoreTopic(export.into()).encode());
        assert_eq!(late, vnode::Reply::Refused(vnode::Refusal::StaleUpload));
        Vec::from_iter(
            rows.into_iter().map(|row| (row.segment.lost(), row.segment.remote.map(|it| it.depth))),
        )
    };
    assert_eq!(adopt(), [(1, None), (0, None), (0, Some(1))]);
    ok(store.perform(Request::Delete { path: upload::path(name(1, 1), 0) }));
    assert_eq!(adopt(), [(1, None), (0, None), (2, None), (0, Some(0))]);
}

#[test]
fn restored_compacted_topic_is_not_cut_after_a_rewritten_segment() {
    let store = Memory::default();
    let mut log = uploaded(&store, 2);
    let range = id(0, 0).range;
    let seq = SegmentSeq(0).with_revision(1);
    let limits = log.export().topic().1.limits_digest();
    let replacement =
        Replacement { seq, expected: vec![SegmentSeq(0)], byte_size: 73, replicas: vec![NodeId(1)], limits };
    for step in [CompactionStep::Stage(seq), CompactionStep::Replace(replacement)] {
        log.apply(&Command::Compact { range, step });
    }
    let remote = ok(write(&store, name(9, 1), 0..2)).remote;
    log.attach(SegmentId { range, seq }, Some(remote));
    let rows = plan(&store, &Topic::new(log.export(), SortedMap::new()), Mode::COPY_ALL).rows;
    let bytes = log.export().encode_restored(TOPIC, None, &restore::segments(&rows, TOPIC));
    let mut restored = Log(Vnode::new(Version::BUILD));
    restored.apply(&Command::RestoreTopic(Export::decode(bytes).unwrap().into()));
    restored.attach(id(0, 0), Some(remote));
    restored.open(id(0, 2));
    let export = restored.export();
    assert_eq!(Vec::from_iter(cut::compacted(&export).map(|(id, _)| id)), [id(0, 0), id(0, 1)]);
    assert_eq!(ends(&cut::topic(export, SortedMap::new(), None)), [0]);
}
