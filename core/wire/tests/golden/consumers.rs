//! The vectors of record ids (RI), skips (SK), a group's progress (GP) and share groups (SG).

use types::keyspace::KeyHash;
use types::{Compression, KeySpan, Keyspace, Offset, RangeSeq, RecordId, TopicId};
use wire::import::{Step, Target};
use wire::request::SettingChanges;
use wire::response::{
    Batch, BatchPage, BlockedKey, Blocker, DeadLetterTopic, GroupInfo, GroupProgress, GroupRow, GroupRows,
    GroupState, GroupType, KeyOrder, MemberClient, NextRecord, NextRecords, Preview, RecordLock, Run,
    ShareDetails, ShareGroup, StoredAt, UnreadableRecord,
};
use wire::{ApiKey, Payload, Request, Response};

use super::{check_request, check_response, s};

const ID: RecordId = RecordId { topic: TopicId(7), range: RangeSeq(3), offset: Offset(350) };

fn check_payload(name: &str, key: ApiKey, payload: Payload) {
    check_response(name, 1, key, Response::Ok(payload));
}

#[test]
fn record_ids() {
    check_request("RI1", 1, Request::FetchRecord { topic: s("t"), id: "id".into() });
    check_request("RI2", 1, Request::SeekRecord { topic: s("t"), id: "id".into(), is_end: false });
    let runs = vec![Run { first: ID, count: 2, span: KeySpan::new(4, 8).unwrap() }];
    let keyspace = Keyspace::from_bits(3).unwrap();
    let stored = StoredAt { count: 2, keyspace, hash: KeyHash::Xxh32, runs: runs.clone() };
    check_payload("RI3", ApiKey::ProduceBatch, Payload::StoredAt(Box::new(stored)));
    let batch =
        Batch { compression: Compression::Lz4, append_time: 5, count: 2, crc: 6, records: "r".into() };
    let page = BatchPage { batches: vec![batch], next_cursor: "c".into(), runs, ..BatchPage::default() };
    check_payload("RI4", ApiKey::FetchCompressed, Payload::CompressedBatches(page));
}

#[test]
fn skips() {
    check_request(
        "SK1",
        1,
        Request::NextRecords { topic: s("t"), group: s("g"), ranges: vec![2], from_range: 3 },
    );
    let preview = Some(Preview { key: s("k"), value: "v".into(), key_bytes: 1, value_bytes: 9 });
    let record = NextRecord { id: ID, range: 4, append_time: 5, missing: 6, preview };
    let next = NextRecords { records: vec![record.clone()], unknown: vec![8], next_range: Some(9) };
    check_payload("SK2", ApiKey::NextRecords, Payload::NextRecords(next));
    check_request("SK3", 1, Request::SkipRecord { topic: s("t"), group: s("g"), id: s("id") });
    check_payload("SK4", ApiKey::SkipRecord, Payload::Skipped(Some(Box::new(record))));
    check_payload("SK5", ApiKey::SkipRecord, Payload::Skipped(None));
}

#[test]
fn progress() {
    check_request("GP1", 1, Request::GroupProgress { topic: s("t"), group: s("g") });
    let progress = GroupProgress {
        state: GroupState::FallingBehind,
        lag: 1,
        lag_exact: true,
        append_rate: Some(2),
        commit_rate: Some(3),
        catch_up_ms: Some(4),
        headroom: wire::response::Headroom::Retention { ms: 5 },
        stalled_ms: Some(6),
        lost_records: 7,
        ranges: vec![8],
        withheld: 9,
        blocked_ms: Some(10),
    };
    check_payload("GP2", ApiKey::GroupProgress, Payload::GroupProgress(Box::new(progress)));
    let client = MemberClient { user: "u".into(), address: "a".into(), held_ms: Some(3), is_blocked: true };
    let group =
        GroupInfo { generation: 1, members: Vec::new(), lag: 2, lag_exact: true, clients: vec![client] };
    check_payload("GP3", ApiKey::DescribeGroup, Payload::Group(group));
}

#[test]
fn share_groups() {
    check_request("SG1", 1, Request::DescribeShareGroup { topic: s("t"), group: s("g") });
    let group = ShareGroup {
        locked: 1,
        redeliveries: 2,
        backing_off: 3,
        dead: 4,
        full_partitions: 5,
        is_topic_full: true,
        oldest_lock: Some(RecordLock { member: "m".into(), partition: 6, offset: 7, held_ms: 8 }),
        dead_letter_failure: Some("f".into()),
        details: None,
        delayed: None,
    };
    check_payload("SG2", ApiKey::DescribeShareGroup, Payload::ShareGroup(Some(Box::new(group))));
    let import = |step| Request::Import { target: Target { topic: "t".into(), source: "s".into() }, step };
    check_request("SG3", 1, import(Step::SetShareStarts { group: "g".into(), starts: vec![Offset(9)] }));
    let settings = SettingChanges(vec![("n".into(), s("v"))]);
    check_request("SG4", 1, import(Step::ConfigureGroup { group: "g".into(), settings }));
}

#[test]
fn share_details() {
    let key =
        |state| BlockedKey { partition: 6, offset: 7, waiting: 8, deliveries: 9, state, is_stuck: true };
    let held = Blocker::Held { member: "m".into(), held_ms: 10 };
    let order = KeyOrder {
        waiting: 2,
        ready: 3,
        is_lookahead_full: true,
        unreadable: Some(UnreadableRecord { partition: 4, offset: 5 }),
        blocked_keys: [held, Blocker::BackingOff, Blocker::Dead, Blocker::Ready].map(key).into(),
    };
    let dead_letter_topic = DeadLetterTopic::Named("d".into());
    let details = ShareDetails { dead_total: 1, dead_letter_topic, key_order: Some(order) };
    let group = ShareGroup { details: Some(details), ..ShareGroup::default() };
    check_payload("SG5", ApiKey::DescribeShareGroup, Payload::ShareGroup(Some(Box::new(group))));

    let types = [Some(GroupType::Consumer), None, Some(GroupType::Share), Some(GroupType::OrderedShare)];
    let rows = types.map(|group_type| GroupRow { group_type, ..GroupRow::default() }).into();
    check_payload(
        "SG6",
        ApiKey::ListGroupStates,
        Payload::GroupRows(Box::new(GroupRows { rows, next: None })),
    );
}
