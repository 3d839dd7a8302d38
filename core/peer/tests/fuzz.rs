//! Property tests that run the peer message decoders on arbitrary, mutated and well-formed input.

#![allow(clippy::unwrap_used)]

extern crate malachi_peer as peer;

use bytes::{Buf, Bytes};
use peer::Message;
use peer::message::follow::{Changes, Follow, FollowReply, TopicKey};
use peer::message::survey::{Survey, SurveyReply};
use peer::message::{
    ClockPeriod, ClockSample, DiskSpeed, Heartbeat, JobReply, Kind, Observe, ObserveReply, Propose,
    ProposeRefusal, ProposeReply, RaftGroupMessage, ReadIndexReply, Revocations, copy,
    group::{
        self, AssignmentChanged, CommitReply, KafkaGroupReply, MemberCommit, MemberHeartbeat, MemberStatus,
        MembersReply, OffsetCommit,
    },
    load::Load,
    primary::{
        Append, AppendReply, BarrierState, Newcomer, Outcome, Refusal, StoredBatch, SubBatch, SwitchBarrier,
        TraceParent, UnknownOutcome, WatermarkReply, WatermarkRequest,
    },
    replica::{self, Damage, DamageClass, Extent, FailReason, Frame, ReplicaRequest, State},
};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use types::{
    Epoch, FenceToken, Generation, GroupName, Instant, MemberName, NodeId, Offset, Position, ProducerEpoch,
    ProducerId, ProducerSequence, RaftIndex, RangeId, RangeSeq, SegmentId, SegmentSeq, Term, TopicId,
    VectoredBuf, VnodeId, WallTime,
};

fn bytes(len_max: usize) -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..=len_max).prop_map(Bytes::from)
}

fn node() -> impl Strategy<Value = Option<NodeId>> {
    prop::option::of(any::<u128>().prop_map(NodeId))
}

prop_compose! {
    fn raft_message()(vnode in any::<u64>(), message in bytes(900)) -> RaftGroupMessage {
        RaftGroupMessage { vnode: VnodeId(vnode), message }
    }
}

fn segment(a: u64, b: u64) -> SegmentId {
    let range = RangeId { topic: TopicId(u128::from(a) << 64 | u128::from(b)), seq: RangeSeq(b) };
    SegmentId { range, seq: SegmentSeq(a ^ b) }
}

fn replica_request(variant: u8, number: u64, other: u64, (long, short): (Bytes, Bytes)) -> replica::Request {
    let offset = Offset(number);
    let epoch = Epoch(number);
    let at = WallTime(other);
    match variant % 11 {
        0 => {
            replica::Request::Create { base: offset, epoch, expect_full: other == 0, rebuilding: number == 0 }
        }
        1 => {
            let frame = Frame { header: short, payload: long.into() };
            replica::Request::Append { epoch, frames: vec![frame; 1 + other as usize % 3] }
        }
        2 => replica::Request::Read { from: offset, bytes_max: other as u32 },
        3 => replica::Request::SeekTime { at },
        4 => replica::Request::Fence { epoch },
        5 => replica::Request::Seal { end: offset, at },
        6 => replica::Request::Quarantine { reason: fail_reason(other) },
        7 => replica::Request::Verify,
        8 => replica::Request::Delete,
        9 => replica::Request::Inspect,
        _ => replica::Request::Rebuilt,
    }
}

fn replica_reply(variant: u8, number: u64, other: u64, (long, short): (Bytes, Bytes)) -> replica::Reply {
    let offset = Offset(number);
    let extent = Extent {
        base: Offset(number / 2),
        end: offset,
        bytes: other,
        epoch: Epoch(number),
        last_append: other.is_multiple_of(2).then_some(WallTime(other)),
        rebuilding: other.is_multiple_of(3),
        state: match other % 4 {
            0 => State::Active,
            1 => State::Sealed,
            2 => State::Stopped(fail_reason(number)),
            _ => State::Quarantined(fail_reason(number)),
        },
    };
    let damage = Damage {
        position: other,
        offset,
        class: damage_class(other),
        resume_at: other.is_multiple_of(2).then_some(offset),
    };
    match variant % 14 {
        0 => replica::Reply::Created,
        1 => replica::Reply::Appended { end: offset },
        2 => {
            let frame = Frame { header: short, payload: long.into() };
            replica::Reply::Read(vec![frame; (other % 3) as usize])
        }
        3 => replica::Reply::OffsetForTime(offset),
        4 => replica::Reply::Fenced(extent),
        5 => replica::Reply::Sealed(extent),
        6 => replica::Reply::Quarantined,
        7 => {
            let damage = other.is_multiple_of(2).then_some(damage);
            replica::Reply::Verified { records: number, bytes: other, damage }
        }
        8 => replica::Reply::Deleted,
        9 => replica::Reply::Inspected(extent),
        10 => replica::Reply::NotServed,
        11 => replica::Reply::TooLarge,
        12 => replica::Reply::Rebuilt(extent),
        _ => replica::Reply::Failed(match other % 12 {
            0 => replica::Error::NoSuchSegment,
            1 => replica::Error::Exists,
            2 => replica::Error::Sealed { end: offset },
            3 => replica::Error::Fenced { epoch: Epoch(number) },
            4 => replica::Error::OutOfSync { end: offset },
            5 => replica::Error::OutOfRange { base: offset },
            6 => replica::Error::EndOfData { end: offset },
            7 => replica::Error::CannotSeal { end: offset },
            8 => replica::Error::Damaged(damage),
            9 => replica::Error::Quarantined(fail_reason(number)),
            10 => replica::Error::Storage { detail: short },
            _ => replica::Error::Overloaded,
        }),
    }
}

fn fail_reason(number: u64) -> FailReason {
    match number % 4 {
        0 => FailReason::Enospc,
        1 => FailReason::Eio,
        2 => FailReason::Erofs,
        _ => FailReason::Other,
    }
}

fn damage_class(number: u64) -> DamageClass {
    match number % 6 {
        0 => DamageClass::Header,
        1 => DamageClass::Payload,
        2 => DamageClass::Order,
        3 => DamageClass::Truncated,
        4 => DamageClass::Unsupported,
        _ => DamageClass::Meta,
    }
}

fn outcome(variant: u8, hint: Option<NodeId>) -> Outcome {
    let batch = StoredBatch { range: RangeSeq(1), base: Offset(variant.into()), count: 3, time: WallTime(9) };
    match variant % 14 {
        12 => Outcome::Stored { count: 2, batches: vec![batch] },
        13 => Outcome::Stored { count: 2, batches: vec![batch; 2] },
        9 => Outcome::NotStored(Refusal::ProducerForgotten),
        11 => Outcome::NotStored(Refusal::ClockAhead { now_ms: variant.into() }),
        10 => Outcome::NotStored(Refusal::Fenced),
        0 => Outcome::Stored { count: u32::from(variant), batches: Vec::new() },
        1 => Outcome::NotStored(Refusal::NotPrimary { hint }),
        2 => Outcome::NotStored(Refusal::Sealed),
        3 => Outcome::NotStored(Refusal::NoSuchTopic),
        4 => Outcome::NotStored(Refusal::Unroutable),
        5 => Outcome::NotStored(Refusal::Overloaded),
        6 => Outcome::NotStored(Refusal::Unavailable),
        7 => Outcome::NotStored(Refusal::InsufficientDomains),
        8 => Outcome::Unknown(UnknownOutcome::Storage),
        _ => Outcome::Unknown(UnknownOutcome::Timeout),
    }
}

fn key(topic: u64, group: &[u8]) -> group::GroupKey {
    group::GroupKey { topic: TopicId(topic.into()), group: GroupName::new(group).unwrap() }
}

fn member_statuses(selector: u8, as_of: RaftIndex, hint: Option<NodeId>) -> Vec<MemberStatus> {
    let ranges = (0..u64::from(selector)).map(|seq| RangeSeq(seq * 3)).collect();
    let standing = group::Standing { members: 3, pending: 1, must_release: true, reset_after: Generation(2) };
    let assignment = MemberStatus::Assignment { generation: Generation(as_of.0), as_of, ranges, standing };
    let all = [
        assignment,
        MemberStatus::Unchanged,
        MemberStatus::Removed,
        MemberStatus::Full,
        MemberStatus::NotCoordinator { hint },
        MemberStatus::Retry,
        MemberStatus::Dismissed(group::Dismissal::Fenced),
    ];
    all.into_iter().cycle().skip(usize::from(selector)).take(usize::from(selector % 9)).collect()
}

fn commit_reply(variant: u8, as_of: RaftIndex, hint: Option<NodeId>) -> CommitReply {
    match variant % 9 {
        0 => CommitReply::Stored { as_of },
        1 => CommitReply::NotCoordinator { hint },
        2 => CommitReply::Refused(group::Refusal::InvalidCursor),
        3 => CommitReply::Refused(group::Refusal::NoSuchTopic),
        4 => CommitReply::Refused(group::Refusal::TooManyGroups),
        5 => CommitReply::Refused(group::Refusal::Overloaded),
        6 => CommitReply::Refused(group::Refusal::Unavailable),
        7 => CommitReply::Refused(group::Refusal::Migrating),
        _ => CommitReply::Unknown,
    }
}

fn members(count: u8) -> Vec<group::Member> {
    let member = |n| group::Member { name: MemberName::new(&[n]).unwrap(), ranges: n.into(), idle_ms: 7 };
    (0..count).map(member).collect()
}

fn message() -> impl Strategy<Value = Message> {
    let parts = (
        (select(Kind::ALL.to_vec()), 0_u8..32, node()),
        (any::<[u64; 2]>(), 0_u64..1 << 62, 0_u64..1000),
        (bytes(900), bytes(20)),
        prop::collection::vec(raft_message(), 1..5),
    );
    parts.prop_map(|((kind, variant, hint), ([a, b], index, offset), (long, short), batch)| {
        let vnode = VnodeId(a);
        let index = RaftIndex(index);
        let selector = variant;
        let variant = variant % 4;
        match kind {
            Kind::Replica => Message::Replica(ReplicaRequest {
                segment: segment(a, b),
                bulk: variant == 0,
                request: replica_request(selector, index.0, offset, (long, short)),
            }),
            Kind::ReplicaReply => {
                Message::ReplicaReply(replica_reply(selector, index.0, offset, (long, short)))
            }
            Kind::Copy => Message::Copy(copy::Order {
                segment: segment(a, b),
                source: types::NodeId(a.into()),
                from: Offset(offset),
                end: Offset(index.0),
                epoch: Epoch(offset),
                largest_batch: selector.into(),
                is_throttled: variant == 0,
                priority: copy::Priority { is_balancing: a < b, copies: selector },
            }),
            Kind::CopyReply => {
                Message::CopyReply(copy::Progress { next: (a < b).then_some(Offset(offset)), bytes: a })
            }
            Kind::CopyCharge => Message::CopyCharge { bytes: a },
            Kind::CopyChargeReply => Message::CopyChargeReply { wait_micros: a },
            Kind::Append => {
                let count = 1 + u32::from(selector);
                let producer = ProducerId(a.max(1));
                let epoch = ProducerEpoch(count);
                let first = u32::from(selector);
                let first_sent_at = WallTime((b >> 1).max(1));
                let sequence = ProducerSequence {
                    producer,
                    epoch,
                    first,
                    resolved_below: first / 2,
                    first_sent_at,
                    after: first.checked_sub(3),
                    is_retry: b & 1 == 1,
                };
                let sequence = (b % 3 > 0 && sequence.is_valid_for(count)).then_some(sequence);
                let sub_batch = SubBatch {
                    encoding: types::Encoding::PLAIN,
                    count,
                    crc: b as u32,
                    records: long.into(),
                    sequence,
                    transaction: None,
                    import: None,
                    user: types::UserTag(sequence.map_or(0, |_| b)),
                    acks: types::Acks::All,
                    is_pipelined: b & 2 == 2,
                };
                Message::Append(Append {
                    range: segment(a, b).range,
                    sub_batches: vec![sub_batch; 1 + b as usize % 3],
                })
            }
            Kind::AppendReply => {
                Message::AppendReply(AppendReply(vec![outcome(selector, hint); 1 + b as usize % 3]))
            }
            Kind::Watermark => {
                let wait_ms = u32::from(selector);
                Message::Watermark(WatermarkRequest {
                    segment: segment(a, b),
                    known_end: Offset(index.0),
                    wait_ms,
                })
            }
            Kind::WatermarkReply => Message::WatermarkReply(match variant {
                0 => WatermarkReply::Committed { end: Offset(index.0) },
                1 => WatermarkReply::Sealed,
                2 => WatermarkReply::NotPrimary { hint },
                _ => WatermarkReply::Overloaded,
            }),
            Kind::AssignmentChanged => Message::AssignmentChanged(AssignmentChanged {
                key: key(a, &short),
                generation: Generation(b),
            }),
            Kind::MemberHeartbeats => Message::MemberHeartbeats(vec![
                MemberHeartbeat {
                    key: key(a, &short),
                    member: MemberName::new(&short).unwrap(),
                    known_generation: Generation(b),
                    idle_ms: offset,
                    leaving: variant == 0,
                    waiting_ms: (variant == 1).then_some(b),
                    since_delivery_ms: (variant == 2).then_some(offset),
                    claim: group::Claim {
                        ranges: vec![RangeSeq(b)],
                        has_released: variant == 1,
                        is_relocating: variant == 2
                    },
                    profile: hint
                        .filter(|_| variant > 0)
                        .map(|_| group::Profile { process: Some((b, offset)), ..group::Profile::default() })
                };
                1 + usize::from(variant)
            ]),
            Kind::MemberHeartbeatReply => {
                Message::MemberHeartbeatReply(member_statuses(selector, index, hint))
            }
            Kind::MemberCommit => Message::MemberCommit(MemberCommit { key: key(a, &short), cursor: long }),
            Kind::CommitReply => Message::CommitReply(commit_reply(selector, index, hint)),
            Kind::Evict => Message::Evict { key: key(a, &short), member: MemberName::new(&short).unwrap() },
            Kind::EvictReply => Message::EvictReply(match variant {
                0 => group::EvictReply::Evicted,
                _ => group::EvictReply::NotCoordinator { hint },
            }),
            Kind::Members => Message::Members(key(a, &short)),
            Kind::MembersReply => Message::MembersReply(match variant {
                0 => MembersReply::NotCoordinator { hint },
                _ => MembersReply::Members {
                    generation: Generation(b),
                    members: members(variant),
                    commit_rate: (variant == 1).then_some(b),
                    profiles: vec![group::Profile::default(); usize::from(variant / 2)],
                    delayed: (variant == 1).then_some((0, b)).into_iter().collect(),
                },
            }),
            Kind::Positions => Message::Positions(key(a, &short)),
            Kind::PositionsReply => {
                let committed = group::Committed {
                    topic_groups: a,
                    charged_bytes: b,
                    leader: hint,
                    ..Default::default()
                };
                let counts = group::RangeOutcomes { finished: a, unfinished: b, is_estimate: variant > 9 };
                let outcomes = [(types::RangeSeq(a >> 2), counts)].into();
                Message::PositionsReply(match variant % 3 {
                    0 => group::PositionsReply::Unavailable,
                    1 => group::PositionsReply::Ordinary(committed),
                    _ => {
                        group::PositionsReply::Share(Box::new(group::SharePositions { committed, outcomes }))
                    }
                })
            }
            Kind::Follow => Message::Follow(Box::new(Follow {
                vnode: VnodeId(a),
                after: RaftIndex(a >> 2),
                until: RaftIndex(b >> 2),
                loaded: types::TopicName::new(&short).map(TopicKey::Name).into_iter().collect(),
                missing: [TopicKey::Id(segment(a, b).range.topic)].into(),
                is_starting: variant == 0,
                wait_ms: variant.into(),
            })),
            Kind::FollowReply => Message::FollowReply(match variant % 3 {
                0 => FollowReply::TooLarge,
                1 => FollowReply::NotServed { hint: Some(NodeId(a.into())) },
                _ => FollowReply::Changes(Changes {
                    through: RaftIndex(a >> 2),
                    entries: vec![(RaftIndex(b), types::Term(a), short.clone())],
                    is_reset: a < b,
                    rows: short,
                }),
            }),
            Kind::FollowDropped => Message::FollowDropped,
            Kind::DiskSpeed => Message::DiskSpeed(DiskSpeed { fsync_ms: variant.into(), is_slow: a < b }),
            Kind::ReplicasAudited => Message::ReplicasAudited,
            Kind::Expelled => Message::Expelled,
            Kind::Survey => Message::Survey(Survey { groups: [VnodeId(a)].into(), offset: b }),
            Kind::SurveyReply => Message::SurveyReply(match variant {
                0 => SurveyReply::Declined(a.to_string()),
                _ => SurveyReply::Chunk { bytes: short, is_last: a < b },
            }),
            Kind::TopicName => Message::TopicName(segment(a, b).range.topic),
            Kind::TopicNameReply => Message::TopicNameReply(types::TopicName::new(&short).ok()),
            Kind::OffsetCommit => Message::OffsetCommit(Box::new(OffsetCommit {
                key: key(a, &short),
                user: b.to_string().into(),
                is_from_member: a < b,
                changes: short,
            })),
            Kind::OffsetCommitReply => Message::OffsetCommitReply(CommitReply::Unknown),
            Kind::ConfirmClosed => Message::ConfirmClosed { topic: types::TopicId(a.into()), undeletes: b },
            Kind::Newcomer => Message::Newcomer(Newcomer {
                range: RangeId { topic: TopicId(a.into()), seq: RangeSeq(b) },
                sealed_end: Offset(a),
                producer: ProducerId(b),
            }),
            Kind::NewcomerReply => Message::NewcomerReply(a < b),
            Kind::SwitchBarrier => Message::SwitchBarrier(SwitchBarrier {
                range: RangeId { topic: TopicId(a.into()), seq: RangeSeq(b) },
                started_at: types::WallTime(a),
                user: types::UserTag(b),
            }),
            Kind::SwitchBarrierReply => {
                Message::SwitchBarrierReply(if a < b { BarrierState::Clear } else { BarrierState::Waiting })
            }
            Kind::ConfirmClosedReply => Message::ConfirmClosedReply(a < b),
            Kind::KafkaGroup => Message::KafkaGroup {
                group: key(a, &short).group,
                topic: types::TopicName::new(b"t").unwrap(),
            },
            Kind::KafkaGroupReply => Message::KafkaGroupReply(match variant {
                0 => KafkaGroupReply::NoSuchGroup,
                _ => KafkaGroupReply::Group(short),
            }),
            Kind::Transaction => Message::Transaction(Box::new(peer::message::transaction::Question {
                producer: types::ProducerId(a),
                topic: key(a, &short).topic,
                name: types::TopicName::new(b"t").unwrap(),
                part: peer::message::transaction::Part::Offsets(key(a, &short).group),
                write: None,
                overdue: Some(peer::message::transaction::Overdue { number: a, spans_loss: true }),
            })),
            Kind::TransactionReply => Message::TransactionReply(match variant {
                0 => peer::message::transaction::Answer::NotIncluded,
                _ => peer::message::transaction::Answer::Open {
                    number: a,
                    id: key(a, &short).group,
                    remaining_ms: 1,
                },
            }),
            Kind::Readers => Message::Readers(key(a, &short)),
            Kind::ReadersReply => Message::ReadersReply(variant == 0),
            Kind::Loads => Message::Loads(vec![
                Load {
                    range: segment(a, b).range,
                    records: b,
                    bytes: a,
                    keyless: u16::from(selector) * 31,
                    keys: (0..u32::from(selector)).map(Position).collect(),
                };
                1 + usize::from(variant)
            ]),
            Kind::Heartbeat => Message::Heartbeat(Heartbeat {
                withdrawn: a & 1 == 1,
                raft_log_failed: a & 2 == 2,
                full: a & 8 == 8,
                leaderless: a & 16 == 16,
                revocations: Revocations {
                    last_logged: (b & 2 == 2).then_some(RaftIndex(offset)),
                    last_acknowledged: (b & 4 == 4).then_some(RaftIndex(a)),
                },
                sent_at: Instant(a),
                echo: Instant(b),
                fault: (b & 1 == 1).then(|| b.to_string()),
            }),
            Kind::TraceParent => Message::TraceParent(TraceParent {
                range: RangeId { topic: TopicId(a.into()), seq: RangeSeq(b) },
                index: a as u32,
                crc: b as u32,
                trace: offset.into(),
                span: a,
            }),
            Kind::Gossip => Message::Gossip(a.to_string().into()),
            Kind::ClockProbe => Message::ClockProbe(Instant(a)),
            Kind::ClockSample => Message::ClockSample(ClockSample {
                probed_at: Instant(a),
                wall: WallTime(b),
                cluster_time: (variant > 0).then_some(WallTime(offset)),
                periods: vec![ClockPeriod {
                    first: WallTime(a),
                    last: WallTime(b),
                    ended_at: WallTime(offset),
                    behind_ms: a.cast_signed(),
                    unmeasured_ms: b,
                }],
            }),
            Kind::Raft => Message::Raft(batch),
            Kind::RaftBulk => Message::RaftBulk(batch[0].clone()),
            Kind::Job => Message::Job { leader_of: hint.map(|_| vnode), kind: variant, body: long },
            Kind::Observe => {
                let snapshot_progress = hint.map(|_| (index, b));
                Message::Observe(Observe { vnode, from: index, snapshot_progress, wait_ms: variant.into() })
            }
            Kind::Propose => {
                let fence = hint.map(|_| FenceToken(b));
                Message::Propose(Propose { vnode, fence, command: long })
            }
            Kind::ReadIndex => Message::ReadIndex { vnode },
            Kind::JobReply => Message::JobReply(match variant {
                0 => JobReply::Response(long),
                1 => JobReply::NotServed { hint },
                _ => JobReply::Overloaded,
            }),
            Kind::ObserveReply => Message::ObserveReply(match variant {
                0 => ObserveReply::Entries(vec![(Term(a), long), (Term(b), short)]),
                1 => {
                    let total = offset + long.len() as u64 + u64::from(variant);
                    ObserveReply::SnapshotChunk { index, total, offset, bytes: long }
                }
                2 => ObserveReply::NotHosted { hint },
                _ => ObserveReply::Overloaded,
            }),
            Kind::ProposeReply => Message::ProposeReply(match variant {
                0 => ProposeReply::Applied { index, reply: long },
                1 => ProposeReply::NotLeader { hint },
                2 => ProposeReply::Unknown,
                _ => ProposeReply::Refused(match a % 4 {
                    0 => ProposeRefusal::NoVnode,
                    1 => ProposeRefusal::Overloaded,
                    2 => ProposeRefusal::Fenced,
                    _ => ProposeRefusal::TooLarge,
                }),
            }),
            Kind::ReadIndexReply => Message::ReadIndexReply(match variant {
                0 => ReadIndexReply::Ready(index),
                1 => ReadIndexReply::NotLeader { hint },
                _ => ReadIndexReply::Overloaded,
            }),
        }
    })
}

fn encode(message: &Message) -> Bytes {
    let mut out = VectoredBuf::new();
    message.encode(&mut out);
    out.copy_to_bytes(out.remaining())
}

fn is_refused_or_canonical(kind: Kind, bytes: &Bytes) {
    if let Ok(message) = Message::decode(kind, bytes.clone()) {
        assert_eq!(message.kind(), kind);
        assert_eq!(encode(&message), bytes, "{message:?}");
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_refused_or_canonical(kind in select(Kind::ALL.to_vec()), bytes in bytes(200)) {
        is_refused_or_canonical(kind, &bytes);
    }

    #[test]
    fn messages_round_trip(message in message()) {
        prop_assert_eq!(Message::decode(message.kind(), encode(&message)), Ok(message));
    }

    #[test]
    fn mutated_message_is_refused_or_canonical(
        message in message(), other in select(Kind::ALL.to_vec()),
        changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..4), cut in any::<Index>(),
    ) {
        let mut bytes = encode(&message).to_vec();
        is_refused_or_canonical(other, &bytes.clone().into());
        if bytes.is_empty() {
            return Ok(());
        }
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        is_refused_or_canonical(message.kind(), &bytes.clone().into());
        bytes.truncate(cut.index(bytes.len() + 1));
        is_refused_or_canonical(message.kind(), &bytes.into());
    }

    #[test]
    fn truncated_or_extended_message_is_rejected(message in message(), byte in any::<u8>()) {
        let bytes = encode(&message);
        if let Some(shorter) = bytes.len().checked_sub(1) {
            prop_assert!(Message::decode(message.kind(), bytes.slice(..shorter)).is_err());
        }
        let extended = [&bytes[..], &[byte]].concat();
        prop_assert!(Message::decode(message.kind(), extended.into()).is_err());
    }
}
