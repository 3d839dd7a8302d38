//! Golden vectors for every peer message, checked by both encoding and decoding.

#![allow(clippy::unwrap_used)]

extern crate malachi_peer as peer;

use bytes::{Buf, Bytes};
use peer::Message;
use peer::message::survey::{Survey, SurveyReply};
use peer::message::{
    ClockPeriod, ClockSample, DiskSpeed, Heartbeat, JobReply, Kind, Observe, ObserveReply, Propose,
    ProposeRefusal, ProposeReply, RaftGroupMessage, ReadIndexReply, Revocations, copy,
    follow::{Changes, Follow, FollowReply, TopicKey},
    group::{
        self, AssignmentChanged, CommitReply, KafkaGroupReply, MemberCommit, MemberHeartbeat, MemberStatus,
        MembersReply, OffsetCommit,
    },
    load::Load,
    primary::{
        Append, AppendReply, BarrierState, Newcomer, Outcome, Refusal, StoredBatch, SubBatch, SwitchBarrier,
        TraceParent, TransactionRefusal, UnknownOutcome, WatermarkReply, WatermarkRequest,
    },
    replica::{self, Damage, DamageClass, Extent, FailReason, Frame, ReplicaRequest, State},
};
use types::collections::SortedSet;
use types::{
    Epoch, FenceToken, Generation, GroupName, Instant, MemberName, NodeId, Offset, Position, ProducerEpoch,
    ProducerId, ProducerSequence, RaftIndex, RangeId, RangeSeq, SegmentId, SegmentSeq, Term, TopicId,
    VectoredBuf, VnodeId, WallTime,
};

fn b(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn raft_message(vnode: u64, message: &'static str) -> RaftGroupMessage {
    RaftGroupMessage { vnode: VnodeId(vnode), message: b(message) }
}

const NODE: &str = "0100000000000000000000000000000005";

fn vectors() -> Vec<(Message, String)> {
    [raft_vectors(), replica_vectors(), copy_vectors(), primary_vectors(), consumer_group_vectors()].concat()
}

fn copy_vectors() -> Vec<(Message, String)> {
    let order = copy::Order {
        segment: SegmentId { range: RANGE, seq: SegmentSeq(3) },
        source: NodeId(5),
        from: Offset(6),
        end: Offset(7),
        epoch: Epoch(8),
        largest_batch: 9,
        is_throttled: true,
        priority: copy::Priority { is_balancing: false, copies: 2 },
    };
    let progress = |next| Message::CopyReply(copy::Progress { next, bytes: 4 });
    vec![
        (
            Message::Copy(order),
            format!("{RANGE_HEX}{}{:032x}{}{}{}00000009010002", n(3), 5, n(6), n(7), n(8)),
        ),
        (progress(Some(Offset(6))), format!("01{}{}", n(6), n(4))),
        (progress(None), format!("00{}", n(4))),
        (Message::CopyCharge { bytes: 4 }, n(4)),
        (Message::CopyChargeReply { wait_micros: 5 }, n(5)),
    ]
}

fn raft_vectors() -> Vec<(Message, String)> {
    let hint = Some(NodeId(5));
    let applied = ProposeReply::Applied { index: RaftIndex(6), reply: b("ok") };
    let refused = |refusal| Message::ProposeReply(ProposeReply::Refused(refusal));
    vec![
        (
            Message::Raft(vec![raft_message(1, "hi"), raft_message(2, "")]),
            "000000020000000000000001000000026869000000000000000200000000".into(),
        ),
        (Message::RaftBulk(raft_message(1, "hi")), "0000000000000001000000026869".into()),
        (
            Message::Observe(Observe {
                vnode: VnodeId(1),
                from: RaftIndex(6),
                snapshot_progress: None,
                wait_ms: 9,
            }),
            "000000000000000100000000000000060000000009".into(),
        ),
        (
            Message::Observe(Observe {
                vnode: VnodeId(1),
                from: RaftIndex(6),
                snapshot_progress: Some((RaftIndex(7), 8)),
                wait_ms: 9,
            }),
            "000000000000000100000000000000060100000000000000070000000000000008".to_owned() + "00000009",
        ),
        (
            Message::Propose(Propose { vnode: VnodeId(1), fence: Some(FenceToken(2)), command: b("c") }),
            "00000000000000010100000000000000020000000163".into(),
        ),
        (
            Message::Propose(Propose { vnode: VnodeId(1), fence: None, command: b("") }),
            "00000000000000010000000000".into(),
        ),
        (Message::ReadIndex { vnode: VnodeId(1) }, "0000000000000001".into()),
        (Message::JobReply(JobReply::Response(b("a"))), "000000000161".into()),
        (Message::JobReply(JobReply::NotServed { hint }), format!("01{NODE}")),
        (
            Message::ObserveReply(ObserveReply::Entries(vec![(Term(3), b("x")), (Term(4), b(""))])),
            "0000000002000000000000000300000001780000000000000004".to_owned() + "00000000",
        ),
        (
            Message::ObserveReply(ObserveReply::SnapshotChunk {
                index: RaftIndex(6),
                total: 10,
                offset: 8,
                bytes: b("xy"),
            }),
            "010000000000000006000000000000000a0000000000000008000000027879".into(),
        ),
        (Message::ObserveReply(ObserveReply::NotHosted { hint: None }), "0200".into()),
        (Message::ObserveReply(ObserveReply::Overloaded), "03".into()),
        (Message::ProposeReply(applied), "000000000000000006000000026f6b".into()),
        (Message::ProposeReply(ProposeReply::NotLeader { hint }), format!("01{NODE}")),
        (Message::ProposeReply(ProposeReply::Unknown), "02".into()),
        (refused(ProposeRefusal::NoVnode), "0300".into()),
        (refused(ProposeRefusal::Overloaded), "0301".into()),
        (refused(ProposeRefusal::Fenced), "0302".into()),
        (refused(ProposeRefusal::TooLarge), "0303".into()),
        (Message::ReadIndexReply(ReadIndexReply::Ready(RaftIndex(6))), "000000000000000006".into()),
        (Message::ReadIndexReply(ReadIndexReply::NotLeader { hint: None }), "0100".into()),
        (Message::ReadIndexReply(ReadIndexReply::Overloaded), "02".into()),
    ]
}

const RANGE: RangeId = RangeId { topic: TopicId(7), seq: RangeSeq(2) };
const RANGE_HEX: &str = "000000000000000000000000000000070000000000000002";

/// Formats a big-endian `u64` as hex.
fn n(value: u64) -> String {
    format!("{value:016x}")
}

fn replica_vectors() -> Vec<(Message, String)> {
    let segment = SegmentId { range: RANGE, seq: SegmentSeq(3) };
    let header = |bulk: &str| format!("{RANGE_HEX}{}{bulk}", n(3));
    let message = |bulk, request| Message::Replica(ReplicaRequest { segment, bulk, request });
    let frame = || Frame { header: b("hd"), payload: b("rec").into() };
    let frame_hex = "00000002686400000003726563";
    let extent = |state| Extent {
        base: Offset(1),
        end: Offset(9),
        bytes: 5,
        epoch: Epoch(2),
        last_append: Some(WallTime(4)),
        rebuilding: true,
        state,
    };
    let extent_hex =
        |tag: &str, state: &str| format!("{tag}{}{}{}{}01{}01{state}", n(1), n(9), n(5), n(2), n(4));
    let bare = Extent { last_append: None, rebuilding: false, ..extent(State::Sealed) };
    let bare_hex = format!("05{}{}{}{}000001", n(1), n(9), n(5), n(2));
    let damage = |class| Damage { position: 6, offset: Offset(7), class, resume_at: Some(Offset(8)) };
    let damage_hex = |class: &str| format!("{}{}{class}01{}", n(6), n(7), n(8));
    let create =
        replica::Request::Create { base: Offset(1), epoch: Epoch(2), expect_full: true, rebuilding: false };
    let mut all = vec![
        (message(false, create), format!("{}00{}{}0100", header("00"), n(1), n(2))),
        (
            message(true, replica::Request::Append { epoch: Epoch(2), frames: vec![frame(), frame()] }),
            format!("{}01{}00000002{frame_hex}{frame_hex}", header("01"), n(2)),
        ),
        (
            message(true, replica::Request::Read { from: Offset(4), bytes_max: 5 }),
            format!("{}02{}00000005", header("01"), n(4)),
        ),
        (
            message(false, replica::Request::SeekTime { at: WallTime(4) }),
            format!("{}03{}", header("00"), n(4)),
        ),
        (message(false, replica::Request::Fence { epoch: Epoch(4) }), format!("{}04{}", header("00"), n(4))),
        (
            message(false, replica::Request::Seal { end: Offset(4), at: WallTime(5) }),
            format!("{}05{}{}", header("00"), n(4), n(5)),
        ),
        (
            message(false, replica::Request::Quarantine { reason: FailReason::Erofs }),
            format!("{}0602", header("00")),
        ),
        (message(false, replica::Request::Verify), format!("{}07", header("00"))),
        (message(false, replica::Request::Delete), format!("{}08", header("00"))),
        (message(false, replica::Request::Inspect), format!("{}09", header("00"))),
        (message(false, replica::Request::Rebuilt), format!("{}0a", header("00"))),
    ];
    let replies = vec![
        (replica::Reply::Created, "00".to_owned()),
        (replica::Reply::Appended { end: Offset(4) }, format!("01{}", n(4))),
        (replica::Reply::Read(vec![frame(), frame()]), format!("0200000002{frame_hex}{frame_hex}")),
        (replica::Reply::OffsetForTime(Offset(4)), format!("03{}", n(4))),
        (replica::Reply::Fenced(extent(State::Active)), extent_hex("04", "00")),
        (replica::Reply::Sealed(bare), bare_hex),
        (replica::Reply::Quarantined, "06".to_owned()),
        (
            replica::Reply::Verified { records: 1, bytes: 2, damage: Some(damage(DamageClass::Truncated)) },
            format!("07{}{}01{}", n(1), n(2), damage_hex("03")),
        ),
        (replica::Reply::Verified { records: 1, bytes: 2, damage: None }, format!("07{}{}00", n(1), n(2))),
        (replica::Reply::Deleted, "08".to_owned()),
        (replica::Reply::Inspected(extent(State::Stopped(FailReason::Enospc))), extent_hex("09", "0200")),
        (replica::Reply::NotServed, "0b".to_owned()),
        (replica::Reply::TooLarge, "0c".to_owned()),
        (replica::Reply::Rebuilt(extent(State::Quarantined(FailReason::Eio))), extent_hex("0d", "0301")),
    ];
    all.extend(replies.into_iter().map(|(reply, hex)| (Message::ReplicaReply(reply), hex)));
    let errors = vec![
        (replica::Error::NoSuchSegment, "00".to_owned()),
        (replica::Error::Exists, "01".to_owned()),
        (replica::Error::Sealed { end: Offset(4) }, format!("02{}", n(4))),
        (replica::Error::Fenced { epoch: Epoch(4) }, format!("03{}", n(4))),
        (replica::Error::OutOfSync { end: Offset(4) }, format!("04{}", n(4))),
        (replica::Error::OutOfRange { base: Offset(4) }, format!("05{}", n(4))),
        (replica::Error::EndOfData { end: Offset(4) }, format!("06{}", n(4))),
        (replica::Error::CannotSeal { end: Offset(4) }, format!("07{}", n(4))),
        (replica::Error::Damaged(damage(DamageClass::Header)), format!("08{}", damage_hex("00"))),
        (replica::Error::Damaged(damage(DamageClass::Payload)), format!("08{}", damage_hex("01"))),
        (replica::Error::Damaged(damage(DamageClass::Order)), format!("08{}", damage_hex("02"))),
        (replica::Error::Damaged(damage(DamageClass::Unsupported)), format!("08{}", damage_hex("04"))),
        (replica::Error::Damaged(damage(DamageClass::Meta)), format!("08{}", damage_hex("05"))),
        (replica::Error::Quarantined(FailReason::Other), "0903".to_owned()),
        (replica::Error::Storage { detail: b("why") }, "0a00000003776879".to_owned()),
        (replica::Error::Overloaded, "0b".to_owned()),
    ];
    let failed = |(error, hex)| (Message::ReplicaReply(replica::Reply::Failed(error)), format!("0a{hex}"));
    all.extend(errors.into_iter().map(failed));
    all
}

const SEQUENCE: ProducerSequence = ProducerSequence {
    producer: ProducerId(9),
    epoch: ProducerEpoch(1),
    first: 7,
    resolved_below: 6,
    first_sent_at: WallTime(5),
    after: Some(6),
    is_retry: true,
};
/// The encoding of `SEQUENCE` after the producer id, and of its user.
const SEQUENCE_TAIL_HEX: &str = "0000000100000007000000068000000000000005000000060000000000000008";

fn primary_vectors() -> Vec<(Message, String)> {
    let segment = SegmentId { range: RANGE, seq: SegmentSeq(3) };
    let hint = Some(NodeId(5));
    let reply = |outcome| Message::AppendReply(AppendReply(vec![outcome]));
    let not_stored = |refusal| reply(Outcome::NotStored(refusal));
    let unknown = |cause| reply(Outcome::Unknown(cause));
    let sub_batch = |sequence: Option<ProducerSequence>| SubBatch {
        encoding: types::Encoding::PLAIN,
        count: 2,
        crc: 3,
        records: b("rec").into(),
        sequence,
        transaction: None,
        import: None,
        user: types::UserTag(sequence.map_or(0, |_| 8)),
        acks: types::Acks::All,
        is_pipelined: false,
    };
    let wrapped = ProducerSequence::kafka(ProducerId(9), ProducerEpoch(1), 0);
    let wrapped = ProducerSequence { after: Some(ProducerSequence::KAFKA_END - 1), ..wrapped };
    let kafka = SubBatch { encoding: types::Encoding::Kafka, ..sub_batch(Some(wrapped)) };
    vec![
        (
            Message::Append(Append {
                range: RANGE,
                sub_batches: vec![sub_batch(None), sub_batch(Some(SEQUENCE))],
            }),
            format!(
                "{RANGE_HEX}000000020000000002000000030000000372656300{}{}{SEQUENCE_TAIL_HEX}",
                "0000000002000000030000000372656301",
                n(9)
            ),
        ),
        (
            Message::Append(Append {
                range: RANGE,
                sub_batches: vec![SubBatch { is_pipelined: true, ..sub_batch(None) }],
            }),
            format!("{RANGE_HEX}000000010000000002000000030000000372656302"),
        ),
        (
            Message::Append(Append { range: RANGE, sub_batches: vec![kafka] }),
            format!(
                "{RANGE_HEX}000000014000000002000000030000000372656301{}00000001{}{}7fffffff0000000000000008000000",
                n(9),
                n(0),
                n(0)
            ),
        ),
        (not_stored(Refusal::Transaction(TransactionRefusal::Denied)), "00000001011b02".to_owned()),
        (not_stored(Refusal::WrongSequence), "00000001010b".to_owned()),
        (not_stored(Refusal::TableFull), "000000010129".to_owned()),
        (
            Message::AppendReply(AppendReply(vec![Outcome::Stored { count: 2, batches: Vec::new() }; 2])),
            "00000002000000000200000000000000000200000000".to_owned(),
        ),
        (
            reply(Outcome::Stored {
                count: 2,
                batches: vec![StoredBatch {
                    range: RangeSeq(1),
                    base: Offset(7),
                    count: 3,
                    time: WallTime(9),
                }],
            }),
            format!("00000001000000000200000001{}{}00000003{}", n(1), n(7), n(9)),
        ),
        (not_stored(Refusal::NotPrimary { hint }), format!("000000010100{NODE}")),
        (not_stored(Refusal::Sealed), "000000010101".to_owned()),
        (not_stored(Refusal::NoSuchTopic), "000000010102".to_owned()),
        (not_stored(Refusal::Unroutable), "000000010103".to_owned()),
        (not_stored(Refusal::Overloaded), "000000010104".to_owned()),
        (not_stored(Refusal::Unavailable), "000000010105".to_owned()),
        (not_stored(Refusal::ProducerForgotten), "000000010106".to_owned()),
        (not_stored(Refusal::ClockAhead { now_ms: 9 }), format!("000000010109{}", n(9))),
        (not_stored(Refusal::Fenced), "000000010107".to_owned()),
        (not_stored(Refusal::OutOfOrder), "00000001010a".to_owned()),
        (not_stored(Refusal::InsufficientDomains), "000000010108".to_owned()),
        (unknown(UnknownOutcome::Storage), "000000010200".to_owned()),
        (unknown(UnknownOutcome::Timeout), "000000010201".to_owned()),
        (
            Message::Watermark(WatermarkRequest { segment, known_end: Offset(4), wait_ms: 5 }),
            format!("{RANGE_HEX}{}{}00000005", n(3), n(4)),
        ),
        (Message::WatermarkReply(WatermarkReply::Committed { end: Offset(4) }), format!("00{}", n(4))),
        (
            Message::WatermarkReply(WatermarkReply::Transactional {
                end: Offset(4),
                oldest: None,
                aborted: vec![types::transaction::Aborted {
                    producer: ProducerId(9),
                    first: Offset(1),
                    marker: Offset(3),
                }],
            }),
            format!("13{}0000000001{}{}{}", n(4), n(9), n(1), n(3)),
        ),
        (Message::WatermarkReply(WatermarkReply::Sealed), "01".to_owned()),
        (Message::WatermarkReply(WatermarkReply::NotPrimary { hint }), format!("02{NODE}")),
        (Message::WatermarkReply(WatermarkReply::Overloaded), "03".to_owned()),
    ]
}

fn consumer_group_vectors() -> Vec<(Message, String)> {
    let key = || group::GroupKey { topic: RANGE.topic, group: GroupName::new(b"g").unwrap() };
    let key_hex = format!("{}0000000167", &RANGE_HEX[..32]);
    let member = || MemberName::new(b"m").unwrap();
    let hint = Some(NodeId(5));
    let generation = Generation(7);
    let as_of = RaftIndex(8);
    let heartbeat = MemberHeartbeat {
        key: key(),
        member: member(),
        known_generation: Generation(6),
        idle_ms: 9,
        leaving: true,
        waiting_ms: Some(10),
        since_delivery_ms: None,
        claim: group::Claim::default(),
        profile: None,
    };
    let assignment = MemberStatus::Assignment {
        generation,
        as_of,
        ranges: vec![RangeSeq(1), RangeSeq(2)],
        standing: group::Standing { members: 3, pending: 4, must_release: true, reset_after: Generation(5) },
    };
    let statuses = vec![
        assignment,
        MemberStatus::Unchanged,
        MemberStatus::Removed,
        MemberStatus::Full,
        MemberStatus::NotCoordinator { hint },
        MemberStatus::Retry,
    ];
    let refused = |refusal| Message::CommitReply(CommitReply::Refused(refusal));
    let members = vec![group::Member { name: member(), ranges: 3, idle_ms: 4 }];
    let profile = group::Profile {
        user: "u".into(),
        address: "a".into(),
        process: Some((1, 2)),
        processing_timeout_ms: 3,
        held_ms: 4,
        joined_at: Instant(5),
    };
    let profile_hex = format!("0000000175000000016101{}{}0000000300000004{}", n(1), n(2), n(5));
    let claim = group::Claim { ranges: vec![RangeSeq(2)], has_released: true, is_relocating: false };
    let with_profile = MemberHeartbeat { claim, profile: Some(profile.clone()), ..heartbeat.clone() };
    let dismissals = [group::Dismissal::Fenced, group::Dismissal::NameTaken, group::Dismissal::Evicted];
    vec![
        (
            Message::MemberHeartbeats(vec![with_profile]),
            format!(
                "00000001{key_hex}000000016d{}{}0101{}0000000001{}010001{profile_hex}",
                n(6),
                n(9),
                n(10),
                n(2)
            ),
        ),
        (
            Message::MemberHeartbeatReply(dismissals.map(MemberStatus::Dismissed).into()),
            "00000003070007010702".to_owned(),
        ),
        (
            Message::MembersReply(MembersReply::Members {
                generation,
                members: members.clone(),
                commit_rate: None,
                profiles: vec![profile],
                delayed: [].into(),
            }),
            format!("00{}00000001000000016d00000003{}0000000001{profile_hex}", n(7), n(4)),
        ),
        (Message::EvictReply(group::EvictReply::Evicted), "00".to_owned()),
        (Message::EvictReply(group::EvictReply::NotCoordinator { hint }), format!("01{NODE}")),
        (
            Message::AssignmentChanged(AssignmentChanged { key: key(), generation }),
            format!("{key_hex}{}", n(7)),
        ),
        (
            Message::MemberHeartbeats(vec![heartbeat]),
            format!("00000001{key_hex}000000016d{}{}0101{}0000000000000000", n(6), n(9), n(10)),
        ),
        (
            Message::MemberHeartbeatReply(statuses),
            format!(
                "0000000606{}{}00000002{}{}000000030000000401{}01020304{NODE}05",
                n(7),
                n(8),
                n(1),
                n(2),
                n(5)
            ),
        ),
        (
            Message::MemberCommit(MemberCommit { key: key(), cursor: b("cur") }),
            format!("{key_hex}00000003637572"),
        ),
        (Message::CommitReply(CommitReply::Stored { as_of }), format!("00{}", n(8))),
        (Message::CommitReply(CommitReply::NotCoordinator { hint }), format!("01{NODE}")),
        (refused(group::Refusal::InvalidCursor), "0200".to_owned()),
        (refused(group::Refusal::NoSuchTopic), "0201".to_owned()),
        (refused(group::Refusal::TooManyGroups), "0202".to_owned()),
        (refused(group::Refusal::Overloaded), "0203".to_owned()),
        (refused(group::Refusal::Unavailable), "0204".to_owned()),
        (refused(group::Refusal::Migrating), "0205".to_owned()),
        (refused(group::Refusal::GroupActive), "0206".to_owned()),
        (refused(group::Refusal::ShareGroup), "0207".to_owned()),
        (Message::CommitReply(CommitReply::Unknown), "03".to_owned()),
        (Message::Positions(key()), key_hex.clone()),
        (Message::PositionsReply(group::PositionsReply::Unavailable), "00".to_owned()),
        (
            Message::PositionsReply(group::PositionsReply::Share(Box::new(group::SharePositions {
                committed: group::Committed::default(),
                outcomes: [(
                    RangeSeq(1),
                    group::RangeOutcomes { finished: 2, unfinished: 3, is_estimate: true },
                )]
                .into(),
            }))),
            format!("02{}00000001{:016x}{:016x}{:016x}01", "00".repeat(30), 1, 2, 3),
        ),
        (
            Message::PositionsReply(group::PositionsReply::Ordinary(group::Committed {
                reset_epoch: types::ResetEpoch::ZERO,
                positions: vec![types::cursor::SpanPosition {
                    range: RangeSeq(1),
                    span: types::KeySpan::new(4, 8).unwrap(),
                    next: Offset(7),
                }],
                at: Some(WallTime(9)),
                topic_groups: 2,
                charged_bytes: 3,
                leader: Some(NodeId(5)),
            })),
            format!(
                "0100000001{:016x}{:016x}{:016x}{:016x}01{:016x}{:016x}{:016x}{NODE}{:016x}",
                1, 4, 8, 7, 9, 2, 3, 0
            ),
        ),
        (
            Message::OffsetCommit(Box::new(OffsetCommit {
                key: key(),
                user: "u".into(),
                is_from_member: true,
                changes: "c".into(),
            })),
            format!("{key_hex}0000000175010000000163"),
        ),
        (Message::OffsetCommitReply(CommitReply::Unknown), "03".to_owned()),
        (
            Message::KafkaGroup { group: key().group, topic: types::TopicName::new(b"t").unwrap() },
            "00000001670000000174".to_owned(),
        ),
        (Message::KafkaGroupReply(KafkaGroupReply::Group("g".into())), "000000000167".to_owned()),
        (
            Message::KafkaGroupReply(KafkaGroupReply::EmptyGroup {
                group: "g".into(),
                since: types::WallTime(5),
            }),
            "0300000001670000000000000005".to_owned(),
        ),
        (
            Message::Transaction(Box::new(peer::message::transaction::Question {
                producer: types::ProducerId(1),
                topic: types::TopicId(2),
                name: types::TopicName::new(b"t").unwrap(),
                part: peer::message::transaction::Part::Partition(3),
                write: Some(peer::message::transaction::Write {
                    epoch: types::ProducerEpoch(4),
                    user: "u".into(),
                    may_add: true,
                    id: peer::message::transaction::IdDigest(5),
                }),
                overdue: None,
            })),
            format!("{:016x}{:032x}000000017400000000030100000004000000017501{:032x}00", 1, 2, 5),
        ),
        (
            Message::TransactionReply(peer::message::transaction::Answer::Open {
                number: 1,
                id: key().group,
                remaining_ms: 2,
            }),
            "000000000000000001000000016700000002".to_owned(),
        ),
        (Message::Job { leader_of: None, kind: 2, body: "g".into() }, "00020000000167".to_owned()),
        (Message::JobReply(JobReply::Overloaded), "02".to_owned()),
        (Message::Evict { key: key(), member: member() }, format!("{key_hex}000000016d")),
        (Message::EvictReply(group::EvictReply::NoSuchMember), "02".to_owned()),
        (Message::ConfirmClosed { topic: types::TopicId(2), undeletes: 3 }, format!("{:032x}{:016x}", 2, 3)),
        (
            Message::Newcomer(Newcomer { range: RANGE, sealed_end: Offset(2), producer: ProducerId(3) }),
            format!("{RANGE_HEX}{:016x}{:016x}", 2, 3),
        ),
        (Message::NewcomerReply(true), "01".to_owned()),
        (
            Message::SwitchBarrier(SwitchBarrier {
                range: RANGE,
                started_at: WallTime(2),
                user: types::UserTag(3),
            }),
            format!("{RANGE_HEX}{:016x}{:016x}", 2, 3),
        ),
        (Message::SwitchBarrierReply(BarrierState::Waiting), "02".to_owned()),
        (Message::ConfirmClosedReply(true), "01".to_owned()),
        (Message::Readers(key()), key_hex.clone()),
        (Message::ReadersReply(true), "01".to_owned()),
        (Message::Members(key()), key_hex),
        (
            Message::MembersReply(MembersReply::Members {
                generation,
                members,
                commit_rate: Some(5),
                profiles: Vec::new(),
                delayed: [].into(),
            }),
            format!("00{}00000001000000016d00000003{}01{}00000000", n(7), n(4), n(5)),
        ),
        (Message::MembersReply(MembersReply::NotCoordinator { hint }), format!("01{NODE}")),
        (Message::Loads(vec![load()]), format!("00000001{LOAD}")),
        (
            Message::Heartbeat(Heartbeat {
                withdrawn: true,
                raft_log_failed: false,
                full: true,
                leaderless: false,
                revocations: Revocations { last_logged: Some(RaftIndex(7)), last_acknowledged: None },
                sent_at: Instant(8),
                echo: Instant(9),
                fault: Some("a".to_owned()),
            }),
            format!("0100010001{}00{}{}010000000161", n(7), n(8), n(9)),
        ),
        (
            Message::TraceParent(TraceParent { range: load().range, index: 3, crc: 4, trace: 5, span: 6 }),
            format!("{:032x}{}0000000300000004{:032x}{}", 1, n(2), 5, n(6)),
        ),
        (
            Message::Follow(Box::new(Follow {
                vnode: VnodeId(1),
                after: RaftIndex(2),
                until: RaftIndex(3),
                loaded: [TopicKey::Name(types::TopicName::new(b"a").unwrap())].into(),
                missing: [TopicKey::Id(TopicId(4))].into(),
                is_starting: true,
                wait_ms: 5,
            })),
            format!("{}{}{}000000010000000001610000000101{:032x}0100000005", n(1), n(2), n(3), 4),
        ),
        (
            Message::FollowReply(FollowReply::Changes(Changes {
                through: RaftIndex(3),
                entries: vec![(RaftIndex(2), types::Term(1), "a".into())],
                is_reset: false,
                rows: "b".into(),
            })),
            format!("00{}00000001{}{}0000000161000000000162", n(3), n(2), n(1)),
        ),
        (Message::FollowReply(FollowReply::NotServed { hint }), format!("01{NODE}")),
        (Message::FollowReply(FollowReply::TooLarge), "02".to_owned()),
        (Message::FollowDropped, String::new()),
        (Message::DiskSpeed(DiskSpeed { fsync_ms: 2, is_slow: true }), "0000000201".to_owned()),
        (Message::ReplicasAudited, String::new()),
        (Message::Expelled, String::new()),
        (
            Message::Survey(Survey { groups: [VnodeId(1)].into(), offset: 2 }),
            format!("00000001{}{}", n(1), n(2)),
        ),
        (
            Message::SurveyReply(SurveyReply::Chunk { bytes: "a".into(), is_last: true }),
            "00000000016101".to_owned(),
        ),
        (Message::SurveyReply(SurveyReply::Declined("a".to_owned())), "010000000161".to_owned()),
        (Message::TopicName(TopicId(1)), format!("{:032x}", 1)),
        (Message::TopicNameReply(types::TopicName::new(b"a").ok()), "010000000161".to_owned()),
        (Message::Gossip("a".into()), "0000000161".to_owned()),
        (Message::ClockProbe(Instant(1)), n(1)),
        (
            Message::ClockSample(ClockSample {
                probed_at: Instant(1),
                wall: WallTime(2),
                cluster_time: Some(WallTime(3)),
                periods: vec![CLOCK_PERIOD],
            }),
            format!("{}{}01{}00000001{}", n(1), n(2), n(3), [4, 5, 6, 7, 8].map(n).concat()),
        ),
    ]
}

const CLOCK_PERIOD: ClockPeriod = ClockPeriod {
    first: WallTime(4),
    last: WallTime(5),
    ended_at: WallTime(6),
    behind_ms: 7,
    unmeasured_ms: 8,
};

const LOAD: &str = concat!(
    "00000000000000000000000000000001",
    "0000000000000002",
    "0000000000000003",
    "0000000000000004",
    "0005",
    "0000000200000006",
    "00000007",
);

fn load() -> Load {
    let range = RangeId { topic: TopicId(1), seq: RangeSeq(2) };
    Load { range, records: 3, bytes: 4, keyless: 5, keys: vec![Position(6), Position(7)] }
}

#[test]
fn encodings_match_golden_vectors() {
    let mut kinds = SortedSet::new();
    for (message, hex) in vectors() {
        let mut out = VectoredBuf::new();
        message.encode(&mut out);
        let bytes = out.copy_to_bytes(out.remaining());
        let written: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(written, hex, "{message:?}");
        assert_eq!(Message::decode(message.kind(), bytes), Ok(message.clone()));
        kinds.insert(message.kind());
    }
    assert_eq!(kinds.len(), Kind::ALL.len(), "every kind has a vector");
}

#[test]
fn inconsistent_messages_are_rejected() {
    let decode = |kind, hex: &str| {
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        Message::decode(kind, bytes.collect())
    };
    assert!(decode(Kind::Raft, "00000000").is_err(), "empty batch");
    assert!(decode(Kind::Raft, "00000002000000000000000100000000").is_err(), "count too high");
    let chunk = "010000000000000006000000000000000900000000000000080000000278";
    assert!(decode(Kind::ObserveReply, &format!("{chunk}79")).is_err(), "chunk extends past the snapshot");
    let index = "00ffffffffffffffff";
    assert!(decode(Kind::ReadIndexReply, index).is_err(), "index could overflow");
    assert!(decode(Kind::ReadIndexReply, "03").is_err());
    assert!(decode(Kind::ReadIndex, "000000000000000100").is_err(), "trailing byte");
    let high = "ffffffffffffffff";
    assert!(decode(Kind::ReplicaReply, &format!("01{high}")).is_err(), "offset could overflow");
    assert!(decode(Kind::ReplicaReply, &format!("0a03{high}")).is_err(), "epoch could overflow");
    let backwards = format!("04{}{}{}{}000000", n(9), n(1), n(5), n(2));
    assert!(decode(Kind::ReplicaReply, &backwards).is_err(), "an extent that ends before it begins");
    assert!(decode(Kind::ReplicaReply, "020000000200000000").is_err(), "count too high");
    assert!(decode(Kind::Append, &format!("{RANGE_HEX}000000000000000300000000")).is_err(), "no record");
    assert!(decode(Kind::MemberHeartbeats, "00000000").is_err(), "empty heartbeat batch");
    let duplicate = format!("0000000100{}{}00000002{}{}", n(7), n(8), n(1), n(1));
    assert!(decode(Kind::MemberHeartbeatReply, &duplicate).is_err(), "duplicate range");
}
