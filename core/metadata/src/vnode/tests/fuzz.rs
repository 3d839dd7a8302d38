//! Fuzz tests: arbitrary input never panics the state machine, or leaves state that panics it later.

use proptest::prelude::*;

use super::steps::{HistoryContext, any_history, entry_of};
use super::*;

/// Runs a history and returns the final state and the log entries.
fn run_history(steps: &[super::steps::Step]) -> (Vnode, Vec<Bytes>) {
    let mut vnode = Vnode::default();
    let mut context = HistoryContext::default();
    let mut entries = Vec::new();
    for step in steps {
        if let Some(entry) = entry_of(step, &vnode, &mut context) {
            vnode.apply(vnode.applied().next(), &entry);
            entries.push(entry);
        }
    }
    (vnode, entries)
}

/// Replaces, removes or inserts a few bytes.
fn mutate(bytes: &[u8], changes: &[(prop::sample::Index, u8, u8)]) -> Bytes {
    let mut bytes = bytes.to_vec();
    for (at, operation, byte) in changes {
        let at = at.index(bytes.len() + 1);
        match operation % 4 {
            0 => bytes.truncate(at.max(bytes.len().saturating_sub(3))),
            1 => bytes.insert(at, *byte),
            _ if at < bytes.len() => bytes[at] = *byte,
            _ => bytes.push(*byte),
        }
    }
    bytes.into()
}

fn changes() -> impl Strategy<Value = Vec<(prop::sample::Index, u8, u8)>> {
    let byte = prop_oneof![0..4_u8, any::<u8>()];
    prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), byte), 1..4)
}

/// Runs queries and commands on every topic and range, to expose inconsistent state.
fn exercise(mut vnode: Vnode) {
    assert_eq!(vnode.overview().len(), vnode.topic_count());
    let topics: Vec<TopicId> = vnode.topics().map(|(id, _)| id).collect();
    for topic in topics {
        assert_eq!(vnode.ancestor_counts(topic).len(), vnode.ranges_of(topic).count());
        assert!(vnode.export(topic).is_some());
        assert!(vnode.leaf_ranges_of(topic).count() > 0);
        let ranges: Vec<RangeId> = vnode.ranges_of(topic).map(|(id, _)| id).collect();
        for id in ranges {
            let range = vnode.range(id).unwrap().clone();
            assert!(vnode.segment_at(id, Offset(0)).is_none_or(|(found, _)| found.range == id));
            assert!(!vnode.open_ancestors_of(id).contains(&id));
            let active = vnode.active_segment(id).map(|(id, _)| id);
            if let Some(segment) = active {
                let length = 1;
                let byte_size = 1;
                let sealed_at = WallTime(1);
                run(
                    &mut vnode,
                    &Command::SealSegment(SealSegment {
                        segment,
                        length,
                        byte_size,
                        lost: 0,
                        sealed_at,
                        activate_prepared: false,
                    }),
                );
            }
            let segment = SegmentId { range: id, seq: range.next_segment_seq };
            let start = range.sealed_end;
            let replicas = vec![NodeId(1)];
            let opened_at = WallTime(1);
            let register = RegisterSegment { segment, start, replicas, opened_at };
            run(&mut vnode, &Command::RegisterSegment(register));
            run(&mut vnode, &Command::SplitRange { range: id });
            let siblings: Vec<RangeSeq> = vnode.children_of(id).to_vec();
            if let [low, high] = siblings[..] {
                let [a, b] = [low, high].map(|seq| RangeId { topic, seq });
                run(&mut vnode, &Command::MergeRanges { a, b });
            }
        }
        run(&mut vnode, &Command::SealTopic { topic });
        delete_topic(&mut vnode, topic);
    }
    assert!(vnode.export(TopicId(0)).is_none_or(|export| export.topic().0 == TopicId(0)));
}

proptest! {
    #[test]
    fn arbitrary_entries_never_panic(
        steps in any_history(5..40),
        bytes in prop::collection::vec(any::<u8>(), 0..60),
        kind in prop::sample::select(&command::Kind::ALL[..]).prop_map(|kind| kind.number() as u8),
        at in any::<prop::sample::Index>(),
        changes in changes(),
    ) {
        let (vnode, entries) = run_history(&steps);
        let known_kind = [&[0, Version::FIRST.0 as u8, 0, kind], &bytes[..]].concat();
        let mutated = mutate(&entries[at.index(entries.len())], &changes);
        for entry in [bytes.into(), known_kind.into(), mutated] {
            let mut before = vnode.clone();
            let mut after = vnode.clone();
            let reply = after.apply(after.applied().next(), &entry);
            if matches!(reply, Reply::Refused(_)) {
                before.unsupported_version = after.unsupported_version;
                before.applied = after.applied;
                prop_assert_eq!(&after, &before);
            }
            exercise(after);
        }
    }

    #[test]
    fn arbitrary_snapshots_never_panic(
        steps in any_history(5..40),
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        changes in changes(),
    ) {
        let (vnode, _) = run_history(&steps);
        let with_header = [b"MVN\x04\x00\x04", &bytes[..]].concat();
        let mutated = mutate(&vnode.encode_snapshot(), &changes);
        for snapshot in [bytes.into(), with_header.into(), mutated] {
            if let Ok(state) = Vnode::decode_snapshot(snapshot.clone()) {
                prop_assert_eq!(state.encode_snapshot(), snapshot);
                exercise(state);
            }
        }
    }

    #[test]
    fn mutated_exports_never_panic(steps in any_history(5..40), at in any::<prop::sample::Index>(), changes in changes()) {
        let (vnode, _) = run_history(&steps);
        let topics: Vec<TopicId> = vnode.topics().map(|(id, _)| id).collect();
        prop_assume!(!topics.is_empty());
        let export = vnode.export(topics[at.index(topics.len())]).unwrap();
        let mutated = mutate(&export.encode(), &changes);
        if let Ok(export) = Export::decode(mutated.clone()) {
            prop_assert_eq!(export.encode(), mutated);
            let mut vnode = Vnode::default();
            run(&mut vnode, &Command::InsertTopic { export: Box::new(export), lease: FenceToken(1) });
            exercise(vnode);
        }
    }
}
