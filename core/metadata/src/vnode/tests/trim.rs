//! Start offsets of ranges, and summaries of segments.

use super::*;

fn trim(start: u64) -> Command {
    Command::TrimRanges { topic: TOPIC, starts: vec![(ROOT.seq, Offset(start))] }
}

fn with_active_segment() -> Vnode {
    let mut vnode = vnode();
    run(&mut vnode, &register(0, 0));
    vnode
}

/// The topic after a trip through its encoding.
fn exported(vnode: &Vnode) -> Export {
    let export = Export { tables: vnode.tables.copy_topic(TOPIC) };
    assert_eq!(Export::decode(export.encode()).unwrap(), export);
    export
}

#[test]
fn start_only_rises_and_never_hides_future_records() {
    let mut vnode = with_active_segment();
    for (command, start) in [(trim(7), 7), (trim(3), 7), (seal(0, 5), 5), (trim(9), 5)] {
        run(&mut vnode, &command);
        assert_eq!(vnode.start_of(ROOT), Offset(start), "after {command:?}");
    }
    let export = exported(&vnode);
    let restored_start = |segments: &SortedMap<_, _>| {
        let restored = Export::decode(export.encode_restored(TOPIC, None, segments)).unwrap();
        restored.tables.ranges.get(ROOT).unwrap().start
    };
    assert_eq!(restored_start(&export.segments().map(|(id, it)| (id, it.clone())).collect()), Offset(5));
    assert_eq!(restored_start(&SortedMap::new()), Offset(0), "restored to a time before the first record");
}

#[test]
fn sealed_segment_keeps_its_first_summary() {
    let mut vnode = with_active_segment();
    let summary = Summary { timestamp_max: 8, lead_ms_max: 2 };
    let summarize = |summary| Command::SummarizeSegment { segment: segment(0), summary };
    assert_refused(&mut vnode, &summarize(summary), Refusal::SegmentActive);
    for command in [seal(0, 5), summarize(summary), summarize(Summary::default()), seal(0, 5)] {
        assert!(!matches!(run(&mut vnode, &command), Reply::Refused(_)));
    }
    assert_eq!(exported(&vnode).segments().next().unwrap().1.summary(), Some(summary));
}
