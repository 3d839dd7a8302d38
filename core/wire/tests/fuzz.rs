//! Property tests that run the decoders on arbitrary, mutated and well-formed input.

#![allow(clippy::unwrap_used)]

extern crate malachi_wire as wire;

#[path = "fuzz/cluster.rs"]
mod cluster;
#[path = "fuzz/groups.rs"]
mod groups;
#[path = "fuzz/malformed.rs"]
mod malformed;
#[path = "golden/operators.rs"]
mod operators;
#[path = "fuzz/produced.rs"]
mod produced;

use bytes::{Buf, Bytes, BytesMut};
use produced::{produce, produce_batch, record, records};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use types::Codec;
use types::record::{Header, Record};
use types::{NodeId, ProducerEpoch, ProducerId, ProducerSequence, VnodeId, WallTime};
use wire::request::{
    Acl, Commit, Depth, Envelope, Fetch, NodeChange, PreviewRetention, Produce, ProduceBatch,
    ProduceIdempotent, ResetGroup, RetentionChange, Routing, SettingChanges, StreamAck, Subject, Subscribe,
};
use wire::response::{
    Batch, BatchPage, ClusterStatus, Explanation, Flag, FlagEnabled, Flags, Grant, NodeChanged, Page,
    RaftGroupStatus, RangeInfo, RangeState, Rebalancing, RemoteInfo, ReplicaHealth, ReplicaInfo, Reply,
    Resharding, RingPage, Route, Routes, SegmentInfo, SegmentPage, TopicInfo, TopicState, TopicSummaries,
    TopicSummary, User, UserPage, UserV2, Verdict, VnodeMove,
};
use wire::{ApiKey, Payload, Reason, Request, Response, Str, VectoredBuf, frame};

const FRAME_BYTES: usize = 1024 * 1024;

fn bytes(len_max: usize) -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..=len_max).prop_map(Bytes::from)
}

fn string() -> impl Strategy<Value = Str> {
    prop::option::of(bytes(12))
}

fn request() -> impl Strategy<Value = Request> {
    let golden = select(operators::requests()).prop_map(|(_, request)| request);
    prop_oneof![7 => request_of_any_key(), 1 => golden]
}

fn request_of_any_key() -> impl Strategy<Value = Request> {
    let strings = || [string(), string(), string(), string()];
    let parts = (
        select(ApiKey::ALL.to_vec()),
        strings(),
        (any::<[u32; 2]>(), any::<[u64; 2]>()),
        (produce(), produce_batch()),
        prop::collection::vec(string(), 0..5),
    );
    parts.prop_map(|(api_key, [a, b, c, d], ([n, m], [x, y]), (produce, batch), permissions)| match api_key {
        ApiKey::Auth => Request::Auth { username: a, password: b },
        ApiKey::CreateTopic => Request::CreateTopic { topic: a, keyspace_bits: n as u8 },
        ApiKey::CreateTopicWith => {
            let settings = SettingChanges(vec![(b.unwrap_or_default(), c)]);
            Request::CreateTopicWith { topic: a, keyspace_bits: n as u8, ranges: m, settings }
        }
        ApiKey::CreateFixedTopic => {
            let settings = SettingChanges(vec![(b.unwrap_or_default(), c)]);
            Request::CreateFixedTopic {
                topic: a,
                partitions: m,
                settings,
                dry_run: n % 2 == 0,
                assignments: Vec::new(),
            }
        }
        ApiKey::AddPartitions => {
            Request::AddPartitions { topic: a, total: m, dry_run: n % 2 == 0, assignments: Vec::new() }
        }
        ApiKey::PinTopic => Request::PinTopic { topic: a, pinned: n % 2 == 0 },
        ApiKey::ForceSplitRange => Request::ForceSplitRange { topic: a, range: x },
        ApiKey::AutoAssign => Request::AutoAssign { topic: a },
        ApiKey::MakeElastic => Request::MakeElastic { topic: a },
        ApiKey::DescribeSetup => Request::DescribeSetup { topic: a },
        ApiKey::AlterTopic => {
            Request::AlterTopic { topic: a, settings: SettingChanges(vec![(b.unwrap_or_default(), c)]) }
        }
        ApiKey::PreviewRetention => Request::PreviewRetention(PreviewRetention {
            topic: a,
            change: RetentionChange::Bind(b),
            active: vec![(x, y, n.into())],
        }),
        ApiKey::Configure => Request::Configure {
            scope: wire::request::ConfigScope::Topic(a),
            settings: wire::request::SettingChanges(vec![("name".into(), b)]),
            dry_run: true,
        },
        ApiKey::DescribeConfig => Request::DescribeConfig { scope: wire::request::ConfigScope::Policy(a) },
        ApiKey::PreviewConfigure => Request::PreviewConfigure {
            scope: wire::request::ConfigScope::Cluster,
            settings: wire::request::SettingChanges(vec![(a.unwrap_or_default(), b)]),
        },
        ApiKey::ListGaps => Request::ListGaps { topic: a },
        ApiKey::AcceptGaps => {
            let lost = types::LostOffsets::new(types::RangeSeq(1), types::Offset(2)..types::Offset(5));
            Request::AcceptGaps { topic: a, gaps: vec![lost] }
        }
        ApiKey::AcceptLoss => {
            Request::AcceptLoss { topic: a, loss: types::AcceptedLoss::Objects { round: 7 } }
        }
        ApiKey::PreviewPolicy => Request::PreviewPolicy { name: a, json: b.unwrap_or_default() },
        ApiKey::Produce => Request::Produce(produce),
        ApiKey::Fetch => {
            Request::Fetch(Fetch { topic: a, cursor: b, group: c, member: d, max: n, wait_ms: m })
        }
        ApiKey::Commit => Request::Commit(Commit { topic: a, group: b, cursor: c }),
        ApiKey::Subscribe => {
            Request::Subscribe(Subscribe { topic: a, group: b, member: c, window: n, max: m, process: None })
        }
        ApiKey::StreamAck => {
            Request::StreamAck(StreamAck { topic: a, group: b, member: c, cursor: d, count: n })
        }
        ApiKey::LeaveGroup => Request::LeaveGroup { topic: a, group: b, member: c },
        ApiKey::CreateUser => Request::CreateUser { username: a, password: b, permissions },
        ApiKey::DeleteUser => Request::DeleteUser { username: a },
        ApiKey::ChangePassword => Request::ChangePassword { username: a, new_password: b },
        ApiKey::ListUsers => Request::ListUsers,
        ApiKey::MtlsAuth => Request::MtlsAuth,
        ApiKey::TokenAuth => Request::TokenAuth { jwt: a },
        ApiKey::ResumeSession => Request::ResumeSession { token: a },
        ApiKey::GrantAcl => Request::GrantAcl(Acl { username: a, operation: b, pattern: c }),
        ApiKey::RevokeAcl => Request::RevokeAcl(Acl { username: a, operation: b, pattern: c }),
        ApiKey::ListRules => Request::ListRules {
            filter: Box::new(types::acl::Filter::of_user("u")),
            after: Some(Box::new(rule())),
        },
        ApiKey::CheckAccess => Request::CheckAccess(Box::new(wire::access::Question {
            user: "u".to_owned(),
            address: None,
            operation: types::acl::Operation::Read,
            resource_type: types::acl::ResourceType::Group,
            name: "g".to_owned(),
        })),
        ApiKey::AddRules => Request::AddRules { rules: vec![rule()] },
        ApiKey::RemoveRules => Request::RemoveRules { rules: vec![rule()] },
        ApiKey::ListAcls => Request::ListAcls { username: a },
        ApiKey::Hello => {
            Request::Hello { client: a, features: x, software: "v".repeat(usize::from(n % 2 == 0)) }
        }
        ApiKey::SetPermissions => Request::SetPermissions { username: a, permissions: vec![b, c] },
        ApiKey::ChangeOwnPassword => Request::ChangeOwnPassword { current_password: a, new_password: b },
        ApiKey::CreateUserWithRole => {
            Request::CreateUserWithRole { username: a, password: b, role: c.clone(), permissions: vec![c] }
        }
        ApiKey::ImportUser => {
            Request::ImportUser { username: a, password_hash: b, role: c.clone(), permissions: vec![c] }
        }
        ApiKey::DescribeUsers => Request::DescribeUsers { from: a, max: n },
        ApiKey::SetRole => Request::SetRole { username: a, role: b },
        ApiKey::ListUsersV2 => Request::ListUsersV2,
        ApiKey::DefinePolicy => Request::DefinePolicy { name: a, json: b.unwrap_or_default() },
        ApiKey::DeletePolicy => Request::DeletePolicy { name: a, force: n % 2 == 0 },
        ApiKey::BindTopicPolicy => Request::BindTopicPolicy { topic: a, name: b },
        ApiKey::GetPolicy => Request::GetPolicy { topic: a },
        ApiKey::ListPolicies => Request::ListPolicies,
        ApiKey::ListClients => {
            Request::ListClients(Box::new(wire::clients::Query { max: n, ..Default::default() }))
        }
        ApiKey::ListQuotas => Request::ListQuotas,
        ApiKey::SetQuota => Request::SetQuota {
            entity: Box::new(types::quota::Entity {
                user: Some(types::quota::Name::Default),
                ..Default::default()
            }),
            rates: wire::request::SettingChanges(vec![("request_percentage".into(), a)]),
            dry_run: true,
        },
        ApiKey::MeasureTopics => Request::MeasureTopics { prefix: a, after: b },
        ApiKey::ListTopics => Request::ListTopics { prefix: a, after: b, max: n },
        ApiKey::DescribeTopic => Request::DescribeTopic { topic: a, from_range: x, max: n },
        ApiKey::SealTopic => Request::SealTopic { topic: a },
        ApiKey::DeleteTopic => Request::DeleteTopic { topic: a },
        ApiKey::ForceDeleteTopic => Request::ForceDeleteTopic { topic: a },
        ApiKey::SplitRange => Request::SplitRange { topic: a, range: x },
        ApiKey::MergeRanges => Request::MergeRanges { topic: a, a: x, b: y },
        ApiKey::ProduceBatch => Request::ProduceBatch(batch),
        ApiKey::ProducePartition => Request::ProducePartition { partition: n, batch },
        ApiKey::FetchBatches => {
            Request::FetchBatches(Fetch { topic: a, cursor: b, group: c, member: d, max: n, wait_ms: m })
        }
        ApiKey::SeekTime => Request::SeekTime { topic: a, at_ms: x },
        ApiKey::FetchRecord => Request::FetchRecord { topic: a, id: b.unwrap_or_default() },
        ApiKey::SeekRecord => Request::SeekRecord { topic: a, id: b.unwrap_or_default(), is_end: n % 2 == 1 },
        ApiKey::ListGroups => Request::ListGroups { topic: a, after: b, max: n },
        ApiKey::DescribeGroup => Request::DescribeGroup { topic: a, group: b },
        ApiKey::DescribeKafkaGroup => Request::DescribeKafkaGroup { topic: a, group: b },
        ApiKey::NextRecords => {
            Request::NextRecords { topic: a, group: b, ranges: vec![x], from_range: n.into() }
        }
        ApiKey::SkipRecord => Request::SkipRecord { topic: a, group: b, id: c },
        ApiKey::NodeLoads => Request::NodeLoads,
        ApiKey::NodeNames => Request::NodeNames,
        ApiKey::ClusterTime => Request::ClusterTime,
        ApiKey::ListPartitions => Request::ListPartitions { topic: a, from: n, max: m },
        ApiKey::FetchOffset => Request::FetchOffset { topic: a, partition: n, offset: x },
        ApiKey::ResetPartition => {
            let reset =
                ResetGroup { topic: a, group: b, cursor: c, source_group: d, force: true, dry_run: false };
            Request::ResetPartition { reset: Box::new(reset), partition: n, offset: (n < m).then_some(x) }
        }
        ApiKey::DescribeLayout => Request::DescribeLayout { topic: a },
        ApiKey::FetchSpan => {
            let cursor = b.unwrap_or_default();
            let until = c.map(|_| types::Offset(x));
            Request::FetchSpan(wire::scan::FetchSpan { topic: a, cursor, until, max: n, wait_ms: m })
        }
        ApiKey::FetchCompressed => {
            Request::FetchCompressed(Fetch { topic: a, cursor: b, max: n, ..Fetch::default() })
        }
        ApiKey::OpenStream => {
            let process = wire::request::Process { started_ms: x, id: x, processing_timeout_ms: n };
            let process = (m % 2 == 0).then_some(process);
            Request::OpenStream(Subscribe { topic: a, group: b, member: c, window: n, max: m, process })
        }
        ApiKey::AckStream => Request::AckStream { stream: n, cursor: a, count: m, held_ms: n / 2 },
        ApiKey::RewindStream => Request::RewindStream { stream: n, cursor: a },
        ApiKey::EvictMember => Request::EvictMember { topic: a, group: b, member: c },
        ApiKey::CloseStream => Request::CloseStream { stream: n },
        ApiKey::ListTransactions => Request::ListTransactions { topic: a, id: b },
        ApiKey::AbortTransaction => Request::AbortTransaction { id: a, number: x },
        ApiKey::DescribeWithheld => Request::DescribeWithheld { topic: a },
        ApiKey::ListGroupStates => {
            Request::ListGroupStates { topic: a, group: b, from: c.zip(d).map(Box::new) }
        }
        ApiKey::GroupProgress => Request::GroupProgress { topic: a, group: b },
        ApiKey::DescribeShareGroup => Request::DescribeShareGroup { topic: a, group: b },
        ApiKey::Redeliver => Request::Redeliver(Box::new(wire::redelivery::Redeliver {
            topic: a,
            group: b,
            purpose: wire::redelivery::Purpose::Copy,
            dry_run: d.is_some(),
            key: c,
            letters: vec![wire::redelivery::Letter {
                partition: n,
                offset: x,
                topic: None,
                written_at_ms: x,
            }],
        })),
        ApiKey::GroupLag => Request::GroupLag { topic: a, group: b, from_range: x, max: n },
        ApiKey::UnlockUser => Request::UnlockUser { username: a, address: b },
        ApiKey::ListUsersPage => Request::ListUsersPage { after: a, max: n },
        ApiKey::ClusterStatus => Request::ClusterStatus { after: a.map(|_| NodeId(x.into())), max: n },
        ApiKey::ChangeNode => Request::ChangeNode {
            node: NodeId(x.into()),
            change: NodeChange::ALL[n as usize % NodeChange::ALL.len()],
            dry_run: m % 2 == 0,
        },
        ApiKey::DescribeRing => Request::DescribeRing { from_token: n, max: m },
        ApiKey::Reshard => Request::Reshard { to: n, dry_run: m % 2 == 0 },
        ApiKey::Rebalance => Request::Rebalance { dry_run: m % 2 == 0 },
        ApiKey::Backup => Request::Backup(wire::backup::Request::Export { topic: a.unwrap_or_default() }),
        key @ (ApiKey::Import | ApiKey::ImportAppend) => {
            use wire::import::{Append, Step, Target};
            let target = Target { topic: a.unwrap_or_default(), source: m.to_string() };
            let from = types::Offset(x);
            let batches = b.unwrap_or_default();
            match key {
                ApiKey::Import => Request::Import { target, step: Step::Read { partition: n, from } },
                _ => Request::ImportAppend(Append { target, partition: n, offsets: from..from, batches }),
            }
        }
        ApiKey::Tier => Request::Tier(wire::tier::Request::DropManifest { round: x }),
        ApiKey::TierStatus => Request::TierStatus,
        ApiKey::ListFlags => Request::ListFlags,
        ApiKey::ListTrash => {
            Request::ListTrash { topic: a, after: b.zip(Some(types::TopicId(x.into()))), max: n }
        }
        ApiKey::UndeleteTopic => {
            Request::UndeleteTopic { topic: a, id: b.map(|_| types::TopicId(x.into())), force: m % 2 == 0 }
        }
        ApiKey::PurgeTopic => Request::PurgeTopic { topic: a, id: None, force: m % 2 == 0 },
        ApiKey::UpgradeStatus => Request::UpgradeStatus { stop: a.map(|_| NodeId(x.into())) },
        ApiKey::FinalizeUpgrade => Request::FinalizeUpgrade,
        ApiKey::EnableFlag => Request::EnableFlag { flag: a, dry_run: m % 2 == 0 },
        ApiKey::ListSegments => Request::ListSegments {
            topic: a,
            from_range: x,
            from_segment: y,
            max: n,
            depth: Depth::ALL[m as usize % Depth::ALL.len()],
        },
        ApiKey::Explain => Request::Explain(match n % 5 {
            0 => Subject::Range { topic: a, range: x },
            1 => Subject::Node { node: NodeId(y.into()) },
            2 => Subject::Balance,
            3 => Subject::NodeDump { node: NodeId(y.into()) },
            _ => Subject::Group { topic: a, group: b },
        }),
        ApiKey::NewProducer => Request::NewProducer { topic: a },
        ApiKey::Routes => Request::Routes { topic: a },
        key @ (ApiKey::CreateGroup | ApiKey::ResetGroup) => {
            let force = n % 2 == 0;
            let dry_run = m % 2 == 0;
            let reset = ResetGroup { topic: a, group: b, cursor: c, source_group: d, force, dry_run };
            if key == ApiKey::ResetGroup { Request::ResetGroup(reset) } else { Request::CreateGroup(reset) }
        }
        ApiKey::DeleteGroup => Request::DeleteGroup { topic: a, group: b, force: n % 2 == 0 },
        ApiKey::ProduceIdempotent | ApiKey::ProduceAfter | ApiKey::ProduceRouted => {
            let producer = ProducerId(x.max(1));
            let epoch = ProducerEpoch(m);
            let first = n.clamp(1, u32::MAX - batch.count);
            let first_sent_at = WallTime((y >> 1).max(1));
            let is_routed = api_key == ApiKey::ProduceRouted;
            let after = (api_key == ApiKey::ProduceAfter || is_routed && m > n).then_some(first - 1);
            let sequence = ProducerSequence {
                producer,
                epoch,
                first,
                resolved_below: first / 2,
                first_sent_at,
                after,
                is_retry: y & 1 == 1,
            };
            let routing = [Routing::Current, Routing::Count(m.max(2)), Routing::Partition(m)][n as usize % 3];
            let routing = if is_routed { routing } else { Routing::Unstated };
            Request::ProduceIdempotent(ProduceIdempotent { sequence, routing, batch })
        }
    })
}

prop_compose! {
    fn batch()(records in prop::collection::vec(record(), 1..4), append_time in any::<u64>(), crc in any::<u32>())
        -> Batch {
        let Produce { records, count, .. } = Produce::new(b"", &records);
        Batch { compression: types::Compression::None, append_time, count, crc, records }
    }
}

prop_compose! {
    fn routes()(
        keyspace_bits in any::<u8>(), key_hash in any::<u8>(), brokers in prop::collection::vec(bytes(12), 1..4),
        steps in prop::collection::vec((1_u64..1 << 20, prop::option::of(any::<Index>())), 0..6),
    ) -> Routes {
        let mut end = 0;
        let routes = steps.into_iter().map(|(step, broker)| {
            end += step;
            Route { key_end: end, broker: broker.map(|broker| broker.index(brokers.len()) as u16) }
        });
        let routes = routes.collect();
        Routes { keyspace_bits, key_hash, brokers, routes }
    }
}

prop_compose! {
    fn summary()(
        name in bytes(12), is_active in any::<bool>(), keyspace_bits in any::<u8>(), counts in any::<[u32; 4]>(),
        bytes in any::<u64>(),
    ) -> TopicSummary {
        let [ranges, active_ranges, segments, groups] = counts;
        let state = if is_active { TopicState::Active } else { TopicState::Sealed };
        TopicSummary { name, state, keyspace_bits, ranges, active_ranges, segments, bytes, groups }
    }
}

prop_compose! {
    fn range()(
        state in select(vec![RangeState::Active, RangeState::Sealed, RangeState::Replaced]),
        numbers in any::<[u64; 5]>(), parents in prop::collection::vec(any::<u64>(), 0..3), segments in any::<u32>(),
    ) -> RangeInfo {
        let [range, key_start, key_end, records, bytes] = numbers;
        RangeInfo { range, state, key_start, key_end, parents, segments, records, bytes }
    }
}

/// Responses to the extension operations (API keys 31 and up).
fn extension_response() -> impl Strategy<Value = (ApiKey, Response)> {
    let user = (string(), string(), prop::collection::vec(string(), 0..3))
        .prop_map(|(username, role, permissions)| UserV2 { username, role, permissions });
    let users = prop::collection::vec(user, 0..4).boxed();
    let hello = cluster::hello();
    let topics = (prop::collection::vec(summary(), 0..3), any::<bool>())
        .prop_map(|(topics, more)| TopicSummaries { topics, more });
    let topic = (summary(), prop::collection::vec(range(), 0..3), any::<bool>())
        .prop_map(|(summary, ranges, more)| TopicInfo { summary, ranges, more });
    let page = (prop::collection::vec(batch(), 0..4), bytes(40))
        .prop_map(|(batches, next_cursor)| BatchPage { batches, next_cursor, ..BatchPage::default() });
    let ok = |api_key: ApiKey| move |payload| (api_key, Response::Ok(payload));
    prop_oneof![
        groups::compressed_page().prop_map(Payload::CompressedBatches).prop_map(ok(ApiKey::FetchCompressed)),
        groups::lag().prop_map(Payload::GroupLag).prop_map(ok(ApiKey::GroupLag)),
        hello.prop_map(Payload::Hello).prop_map(ok(ApiKey::Hello)),
        users.clone().prop_map(Payload::UsersV2).prop_map(ok(ApiKey::ListUsersV2)),
        (users, any::<bool>())
            .prop_map(|(users, more)| Payload::UserPage(UserPage { users, more }))
            .prop_map(ok(ApiKey::ListUsersPage)),
        any::<u32>().prop_map(Payload::Unlocked).prop_map(ok(ApiKey::UnlockUser)),
        bytes(60).prop_map(Payload::Policies).prop_map(ok(ApiKey::GetPolicy)),
        topics.prop_map(Payload::Topics).prop_map(ok(ApiKey::ListTopics)),
        topic.prop_map(Payload::Topic).prop_map(ok(ApiKey::DescribeTopic)),
        any::<[u64; 2]>()
            .prop_map(|[left, right]| Payload::Split { left, right })
            .prop_map(ok(ApiKey::SplitRange)),
        any::<[u64; 2]>()
            .prop_map(|[id, now_ms]| Payload::Producer { id, now_ms, partitions: 1 })
            .prop_map(ok(ApiKey::NewProducer)),
        routes().prop_map(Payload::Routes).prop_map(ok(ApiKey::Routes)),
        any::<[u64; 2]>()
            .prop_map(|[lag_before, lag_after]| {
                let effect = wire::response::ResetEffect { skipped: lag_before, repeated: 1, is_exact: true };
                Payload::GroupReset {
                    lag_before,
                    lag_after,
                    effect: (lag_before < lag_after).then_some(effect),
                }
            })
            .prop_map(ok(ApiKey::ResetGroup)),
        any::<u32>().prop_map(Payload::Stored).prop_map(ok(ApiKey::ProduceIdempotent)),
        any::<u64>().prop_map(Payload::Merged).prop_map(ok(ApiKey::MergeRanges)),
        page.prop_map(Payload::Batches).prop_map(ok(ApiKey::FetchBatches)),
        bytes(40).prop_map(Payload::Cursor).prop_map(ok(ApiKey::SeekTime)),
        groups::names().prop_map(Payload::Groups).prop_map(ok(ApiKey::ListGroups)),
        groups::progress().prop_map(Payload::GroupProgress).prop_map(ok(ApiKey::GroupProgress)),
        groups::kafka().prop_map(Payload::KafkaGroup).prop_map(ok(ApiKey::DescribeKafkaGroup)),
        groups::next().prop_map(Payload::NextRecords).prop_map(ok(ApiKey::NextRecords)),
        groups::info().prop_map(Payload::Group).prop_map(ok(ApiKey::DescribeGroup)),
    ]
}

fn response() -> impl Strategy<Value = (ApiKey, Response)> {
    let golden = select(operators::payloads()).prop_map(|(_, key, payload)| (key, Response::Ok(payload)));
    prop_oneof![base_response(), extension_response(), cluster_response(), golden]
}

prop_compose! {
    fn replica()(
        node in any::<u128>(), health in select(ReplicaHealth::ALL.to_vec()), end in any::<Option<u64>>(),
        size in any::<u64>(), detail in bytes(12),
    ) -> ReplicaInfo {
        ReplicaInfo { node: NodeId(node), health, end, bytes: size, detail }
    }
}

prop_compose! {
    fn segment()(
        numbers in any::<[u64; 4]>(), end in any::<Option<u64>>(), replicas in prop::collection::vec(replica(), 0..4),
    ) -> SegmentInfo {
        let [range, segment, start, bytes] = numbers;
        let remote = replicas.first().map(|first| RemoteInfo { health: first.health, detail: first.detail.clone() });
        SegmentInfo { range, segment, start, end, bytes, replicas, remote }
    }
}

prop_compose! {
    fn explanation()(
        reported_by in any::<u128>(), verdict in select(vec![Verdict::Progressing, Verdict::Waiting, Verdict::Stalled]),
        texts in [bytes(12), bytes(12), bytes(12)], since_ms in any::<Option<u64>>(),
        facts in prop::collection::vec((bytes(8), bytes(8)), 0..4), segment in prop::option::of(segment()),
    ) -> Explanation {
        let [cause, text, next] = texts;
        Explanation { reported_by: NodeId(reported_by), verdict, cause, text, since_ms, next, facts, segment }
    }
}

/// Responses to the cluster administration operations.
fn cluster_response() -> impl Strategy<Value = (ApiKey, Response)> {
    let status = (
        (any::<u128>(), any::<[u64; 2]>(), any::<[u32; 3]>(), any::<[Option<u128>; 2]>(), any::<bool>()),
        (cluster::raft_group_status(), prop::collection::vec(any::<u128>(), 0..3)),
        prop::option::of(cluster::step()),
        prop::collection::vec(cluster::node(), 0..3),
    )
        .prop_map(
            |(
                (responder, [term, ring_version], counts, leader_and_lease, more),
                (group, unlisted),
                pending,
                nodes,
            )| {
                let [vnodes, leaderless, node_count] = counts;
                let [leader, lease] = leader_and_lease.map(|node| node.map(NodeId));
                let responder = NodeId(responder);
                ClusterStatus {
                    responder,
                    term,
                    leader,
                    group,
                    ring_version,
                    vnodes,
                    pending,
                    lease,
                    leaderless,
                    unlisted: unlisted.into_iter().map(NodeId).collect(),
                    node_count,
                    nodes,
                    more,
                }
            },
        );
    let changed = (string(), any::<(u32, bool, u64)>(), prop::collection::vec(any::<u64>(), 0..4)).prop_map(
        |(refusal, (vnode_count, in_cluster_group, segments), vnodes)| {
            let vnodes = vnodes.into_iter().map(VnodeId).collect();
            NodeChanged {
                obstacle: refusal.clone(),
                refusal,
                vnode_count,
                vnodes,
                in_cluster_group,
                segments,
            }
        },
    );
    let ring = (any::<u64>(), prop::collection::vec(cluster::vnode(), 0..4), any::<bool>())
        .prop_map(|(version, vnodes, more)| RingPage { version, vnodes, more });
    let resharding = (any::<[u32; 3]>(), prop::collection::vec(cluster::step(), 0..4), string()).prop_map(
        |([from, to, step_count], steps, refusal)| Resharding { from, to, step_count, steps, refusal },
    );
    let nodes = || prop::collection::vec(any::<u128>().prop_map(NodeId), 0..4);
    let vnode_move = (any::<u64>(), nodes(), nodes());
    let vnode_move =
        vnode_move.prop_map(|(vnode, add, remove)| VnodeMove { vnode: VnodeId(vnode), add, remove });
    let rebalancing = (any::<u32>(), prop::collection::vec(vnode_move, 0..4), string())
        .prop_map(|(move_count, moves, refusal)| Rebalancing { move_count, moves, refusal });
    let names = || prop::collection::vec(string().prop_map(Option::unwrap_or_default), 0..3);
    let flag =
        (string(), any::<[bool; 2]>(), names()).prop_map(|(name, [known, enabled], unsupported_by)| Flag {
            name: name.unwrap_or_default(),
            known,
            enabled,
            unsupported_by,
        });
    let flags = prop::collection::vec(flag, 0..4).prop_map(|flags| Flags { flags });
    let enabled =
        (string(), names()).prop_map(|(refusal, unsupported_by)| FlagEnabled { refusal, unsupported_by });
    let segments = (prop::collection::vec(segment(), 0..4), any::<bool>())
        .prop_map(|(segments, more)| SegmentPage { segments, more });
    let explanation = explanation().prop_map(Box::new);
    let ok = |api_key: ApiKey| move |payload| (api_key, Response::Ok(payload));
    prop_oneof![
        segments.prop_map(Payload::Segments).prop_map(ok(ApiKey::ListSegments)),
        explanation.prop_map(Payload::Explanation).prop_map(ok(ApiKey::Explain)),
        status
            .prop_map(|status| Payload::ClusterStatus(Box::new(status)))
            .prop_map(ok(ApiKey::ClusterStatus)),
        changed.prop_map(Payload::NodeChanged).prop_map(ok(ApiKey::ChangeNode)),
        ring.prop_map(Payload::Ring).prop_map(ok(ApiKey::DescribeRing)),
        resharding.prop_map(Payload::Resharding).prop_map(ok(ApiKey::Reshard)),
        rebalancing.prop_map(Payload::Rebalancing).prop_map(ok(ApiKey::Rebalance)),
        flags.prop_map(Payload::Flags).prop_map(ok(ApiKey::ListFlags)),
        enabled.prop_map(Payload::FlagEnabled).prop_map(ok(ApiKey::EnableFlag)),
    ]
}

proptest! {
    #[test]
    fn segment_encoded_len_is_exact(segment in segment()) {
        let page = SegmentPage { segments: vec![segment.clone()], more: false };
        let bytes = encode_response(&Response::Ok(Payload::Segments(page)), 1).len();
        prop_assert_eq!(bytes, 4 + 6 + 4 + segment.encoded_len() + 1);
    }

    #[test]
    fn explanation_and_subject_round_trip_without_a_frame(explanation in explanation(), noise in bytes(80)) {
        prop_assert_eq!(Explanation::from_bytes(explanation.to_bytes()), Ok(explanation));
        // Arbitrary bytes from another node must never cause a panic.
        let _ = Explanation::from_bytes(noise.clone());
        if let Ok(subject) = Subject::from_bytes(noise.clone()) {
            prop_assert_eq!(subject.to_bytes(), noise);
        }
    }

    #[test]
    fn node_and_vnode_sizes_match_their_encoding(node in cluster::node(), vnode in cluster::vnode()) {
        let page = RingPage { vnodes: vec![vnode.clone()], ..RingPage::default() };
        let bytes = encode_response(&Response::Ok(Payload::Ring(page)), 1).len();
        prop_assert!(bytes <= 4 + 6 + 8 + 4 + vnode.max_encoded_len() + 1);
        let status = ClusterStatus {
            responder: NodeId(0),
            term: 0,
            leader: None,
            group: RaftGroupStatus::default(),
            ring_version: 0,
            vnodes: 0,
            pending: None,
            lease: None,
            leaderless: 0,
            unlisted: Vec::new(),
            node_count: 0,
            nodes: Vec::new(),
            more: false,
        };
        let bytes = |status| encode_response(&Response::Ok(Payload::ClusterStatus(Box::new(status))), 1).len();
        let full = ClusterStatus { nodes: vec![node.clone()], ..status.clone() };
        prop_assert_eq!(bytes(full), bytes(status) + node.encoded_len());
    }
}

/// Errors, and responses to API keys 0 to 16.
fn base_response() -> impl Strategy<Value = (ApiKey, Response)> {
    let user = (string(), prop::collection::vec(string(), 0..3))
        .prop_map(|(username, permissions)| User { username, permissions });
    let grant = (string(), string()).prop_map(|(operation, pattern)| Grant { operation, pattern });
    let page = (records(), bytes(60)).prop_map(|(records, next_cursor)| {
        let Produce { records, count, .. } = Produce::new(b"", &records);
        let records = if count == 0 { Vec::new() } else { vec![records] };
        Payload::Page(Page { count, records, next_cursor, ..Page::default() })
    });
    let ok = |api_key: ApiKey| move |payload| (api_key, Response::Ok(payload));
    prop_oneof![
        page.prop_map(ok(ApiKey::Fetch)),
        bytes(43).prop_map(Payload::Token).prop_map(ok(ApiKey::Auth)),
        any::<u32>().prop_map(Payload::Stored).prop_map(ok(ApiKey::Produce)),
        Just(Payload::Empty).prop_map(ok(ApiKey::Commit)),
        prop::collection::vec(user, 0..4).prop_map(Payload::Users).prop_map(ok(ApiKey::ListUsers)),
        prop::collection::vec(grant, 0..4).prop_map(Payload::Grants).prop_map(ok(ApiKey::ListAcls)),
        (select(ApiKey::ALL.to_vec()), select(Reason::ALL.to_vec()))
            .prop_map(|(api_key, reason)| (api_key, Response::Error(reason))),
        prop::collection::vec(select(b"abz019_".to_vec()), 1..64)
            .prop_filter("token must be unknown", |token| Reason::from_token(token).is_none())
            .prop_map(|token| (ApiKey::Produce, Response::UnknownError(token.into()))),
    ]
}

fn encode_request(request: &Request, correlation_id: u32) -> BytesMut {
    let mut out = BytesMut::new();
    request.encode(correlation_id, &mut out);
    out
}

fn encode_response(response: &Response, correlation_id: u32) -> BytesMut {
    let mut out = VectoredBuf::new();
    response.encode(correlation_id, &mut out);
    let mut frame = BytesMut::new();
    while out.has_remaining() {
        let taken = out.chunk().len();
        frame.extend_from_slice(out.chunk());
        out.advance(taken);
    }
    frame
}

/// Any payload that decodes must re-encode to the same bytes. Otherwise two implementations could interpret
/// it differently.
fn request_is_refused_or_canonical(api_key: ApiKey, payload: &Bytes) {
    // These ignore their payload.
    if matches!(api_key, ApiKey::ListUsers | ApiKey::ListUsersV2 | ApiKey::ListPolicies | ApiKey::MtlsAuth) {
        return;
    }
    if let Ok(request) = Request::decode(api_key, payload.clone()) {
        assert_eq!(encode_request(&request, 0)[10..], payload[..]);
    }
}

fn response_is_refused_or_canonical(api_key: ApiKey, body: &Bytes) {
    let Ok(reply) = Reply::split(body.clone()) else { return };
    let id = reply.correlation_id;
    if let Ok(response) = reply.decode(api_key) {
        assert_eq!(encode_response(&response, id)[4..], body[..]);
    }
}

proptest! {
    #[test]
    fn requests_round_trip(request in request(), id in any::<u32>()) {
        let mut frame = encode_request(&request, id);
        let body = frame::take(&mut frame, FRAME_BYTES).unwrap().unwrap();
        prop_assert!(frame.is_empty());
        let (envelope, payload) = Envelope::split(body).unwrap();
        prop_assert_eq!(envelope, Envelope { api_key: request.api_key().number(), correlation_id: id });
        prop_assert_eq!(Request::decode(request.api_key(), payload), Ok(request));
    }

    #[test]
    fn responses_round_trip((api_key, response) in response(), id in any::<u32>()) {
        let mut frame = encode_response(&response, id);
        let body = frame::take(&mut frame, FRAME_BYTES).unwrap().unwrap();
        prop_assert!(frame.is_empty());
        let reply = Reply::split(body).unwrap();
        prop_assert_eq!(reply.correlation_id, id);
        prop_assert_eq!(reply.decode(api_key), Ok(response));
    }

    #[test]
    fn page_decodes_identically_for_any_slicing(records in records(), cuts in any::<[Index; 3]>()) {
        let Produce { records: bytes, count, .. } = Produce::new(b"", &records);
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
        cuts.sort_unstable();
        let starts = [0].into_iter().chain(cuts.iter().copied());
        let ends = cuts.iter().copied().chain([bytes.len()]);
        let slices = starts.zip(ends).map(|(start, end)| bytes.slice(start..end)).collect();
        let page = Page { count, records: slices, next_cursor: Bytes::from_static(b"c"), ..Page::default() };
        let mut frame = encode_response(&Response::Ok(Payload::Page(page)), 1);
        let body = frame::take(&mut frame, FRAME_BYTES).unwrap().unwrap();
        match Reply::split(body).unwrap().decode(ApiKey::Fetch) {
            Ok(Response::Ok(Payload::Page(page))) => prop_assert_eq!(page.decode_records().unwrap(), records),
            other => prop_assert!(false, "{:?}", other),
        }
    }

    // Small values make lengths and counts that nearly fit, which is where decoders go wrong.
    #[test]
    fn arbitrary_bytes_are_refused_or_canonical(
        body in prop_oneof![prop::collection::vec(any::<u8>(), 0..200), prop::collection::vec(0_u8..3, 0..200)],
        api_key in select(ApiKey::ALL.to_vec()),
    ) {
        let body = Bytes::from(body);
        request_is_refused_or_canonical(api_key, &body);
        response_is_refused_or_canonical(api_key, &body);
    }

    #[test]
    fn mutated_request_is_refused_or_canonical(
        request in request(), changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..4),
        cut in any::<Index>(),
    ) {
        let mut payload = encode_request(&request, 7)[10..].to_vec();
        for (at, byte) in changes {
            if !payload.is_empty() {
                let at = at.index(payload.len());
                payload[at] = byte;
            }
        }
        request_is_refused_or_canonical(request.api_key(), &Bytes::from(payload.clone()));
        payload.truncate(cut.index(payload.len() + 1));
        request_is_refused_or_canonical(request.api_key(), &Bytes::from(payload));
    }

    #[test]
    fn mutated_response_is_refused_or_canonical(
        (api_key, response) in response(), changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..4),
        cut in any::<Index>(),
    ) {
        let mut body = encode_response(&response, 7)[4..].to_vec();
        for (at, byte) in changes {
            let at = at.index(body.len());
            body[at] = byte;
        }
        response_is_refused_or_canonical(api_key, &Bytes::from(body.clone()));
        body.truncate(cut.index(body.len() + 1));
        response_is_refused_or_canonical(api_key, &Bytes::from(body));
    }

    #[test]
    fn trailing_byte_is_rejected(request in request(), byte in any::<u8>()) {
        let mut payload = encode_request(&request, 7)[10..].to_vec();
        payload.push(byte);
        // Compressed records extend to the end of the payload, so they absorb the extra byte.
        let compressed = matches!(
            &request,
            Request::ProduceBatch(batch)
                | Request::ProducePartition { batch, .. }
                | Request::ProduceIdempotent(ProduceIdempotent { batch, .. }) if batch.flags != 0
        );
        let ignored = matches!(
            request,
            Request::ListUsers | Request::ListUsersV2 | Request::ListPolicies | Request::MtlsAuth
        );
        let sets_flag = byte == 1 && matches!(request, Request::SeekRecord { is_end: false, .. });
        let is_accepted = Request::decode(request.api_key(), payload.into()).is_ok();
        prop_assert_eq!(is_accepted, ignored || compressed || sets_flag);
    }
}

fn rule() -> types::acl::Rule {
    types::acl::Rule::deny("u", types::acl::Operation::All, types::acl::Resource::Cluster)
}
