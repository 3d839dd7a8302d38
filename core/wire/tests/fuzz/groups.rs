//! Proptest strategies for consumer group responses.

use proptest::prelude::*;
use wire::response::{
    Assignment, Batch, BatchPage, GroupInfo, GroupLag, GroupNames, GroupProgress, GroupState, KafkaGroup,
    KafkaMember, LagOffsets, MemberInfo, Notices, RangeLag,
};

use super::{batch, bytes};

pub(crate) fn names() -> impl Strategy<Value = GroupNames> {
    (prop::collection::vec(bytes(12), 0..4), any::<bool>())
        .prop_map(|(names, more)| GroupNames { names, more })
}

pub(crate) fn info() -> impl Strategy<Value = GroupInfo> {
    let member = (bytes(12), any::<u32>(), any::<u64>()).prop_map(|(name, ranges, idle_ms)| MemberInfo {
        name,
        ranges,
        idle_ms,
    });
    (any::<[u64; 2]>(), prop::collection::vec(member, 0..3), any::<bool>()).prop_map(
        |([generation, lag], members, lag_exact)| GroupInfo {
            generation,
            members,
            lag,
            lag_exact,
            clients: Vec::new(),
        },
    )
}

pub(crate) fn kafka() -> impl Strategy<Value = Option<Box<KafkaGroup>>> {
    prop::option::of(any::<(String, Vec<u32>, u64)>().prop_map(|(id, partitions, generation)| {
        let members = vec![KafkaMember { id, partitions, ..KafkaMember::default() }];
        Box::new(KafkaGroup { generation, members, ..KafkaGroup::default() })
    }))
}

pub(crate) fn progress() -> impl Strategy<Value = Box<GroupProgress>> {
    let states = [GroupState::CaughtUp, GroupState::Unknown, GroupState::LostRecords];
    any::<(u8, u64, [Option<u64>; 2], Vec<u64>)>().prop_map(
        move |(state, lag, [append_rate, stalled_ms], ranges)| {
            let state = states[usize::from(state) % states.len()];
            Box::new(GroupProgress {
                state,
                lag,
                append_rate,
                stalled_ms,
                ranges,
                ..GroupProgress::default()
            })
        },
    )
}

pub(crate) fn lag() -> impl Strategy<Value = GroupLag> {
    let range = (any::<[u64; 2]>(), any::<bool>(), any::<[Option<u64>; 2]>()).prop_map(
        |([range, records], exact, [oldest_ms, retention_headroom_ms])| RangeLag {
            range,
            records,
            exact,
            oldest_ms,
            retention_headroom_ms,
            offsets: exact.then_some(LagOffsets { committed: oldest_ms, end: retention_headroom_ms }),
        },
    );
    let numbers = (any::<u64>(), any::<[bool; 2]>(), any::<[Option<u64>; 3]>());
    (numbers, prop::collection::vec(range, 0..4)).prop_map(
        |((records, [exact, more], [oldest_ms, commit_rate, retention_headroom_ms]), ranges)| GroupLag {
            records,
            exact,
            oldest_ms,
            commit_rate,
            retention_headroom_ms,
            ranges,
            more,
        },
    )
}

pub(crate) fn compressed_page() -> impl Strategy<Value = BatchPage> {
    let codec = prop::sample::select(&types::Compression::ALL[..]);
    let assignment = any::<(Vec<u64>, [u32; 3])>().prop_map(|(ranges, [pending, members, topic_ranges])| {
        Assignment { ranges, pending, members, topic_ranges }
    });
    let notices = (0..2_u64, any::<[bool; 2]>(), prop::option::of(assignment))
        .prop_map(|(expired, [at_end, reset], assignment)| Notices { expired, at_end, reset, assignment });
    (batch(), codec, bytes(40), 0..3_u64, notices).prop_map(
        |(batch, compression, next_cursor, lost, notices)| BatchPage {
            notices,
            batches: vec![Batch { compression, ..batch }],
            next_cursor,
            lost,
            runs: Vec::new(),
        },
    )
}

pub(crate) fn next() -> impl Strategy<Value = wire::response::NextRecords> {
    use wire::response::{NextRecord, NextRecords, Preview};
    any::<([u64; 4], Option<Vec<u8>>, Option<u64>)>().prop_map(
        |([range, offset, time, missing], value, next_range)| {
            let id = types::RecordId {
                topic: types::TopicId(1),
                range: types::RangeSeq(range),
                offset: types::Offset(offset >> 2),
            };
            let preview = value.map(|value| Preview { value: value.into(), ..Preview::default() });
            let records = vec![NextRecord { id, range, append_time: time, missing, preview }];
            NextRecords { records, unknown: vec![range], next_range }
        },
    )
}
