//! What a request needs before it runs: a role, up-to-date metadata, and the vnodes that it depends on.
//!
//! A vnode's outage is confined to its own topics. A node serves nothing of a vnode that it has not loaded
//! since it started. Of a loaded vnode without a quorum, it serves what needs no leader.

use metadata::vnode::Life;
use peer::message::Forward;
use peer::message::follow::TopicKey;
use types::codec::Codec;
use types::{RangeId, RangeSeq, TopicName};
use wire::backup::Request as Step;
use wire::request::{Commit, ConfigScope, Depth, PreviewRetention, ResetGroup, Routing, Subject};
use wire::{Reason, Request as R, Str};

use super::{group_key, kafka_needs, resolve_topic};
use crate::api::overview;
use crate::api::request::{NewPassword, Request};
use crate::api::session::{Operation, Role, Session};
use crate::auth;
use crate::context::Context;
use crate::deferred::Freshness;
use crate::groups;
use crate::metadata::Catalog;
use crate::native::produce::{can_route, may_use_stale_count};

pub(super) fn authorize(ctx: &Context, session: &Session, request: &Request) -> Result<(), Reason> {
    let meta = &ctx.meta;
    let is_allowed = match request {
        Request::Wire(R::CreateFixedTopic { topic, settings, .. })
            if super::settings::are_open_to_creators(ctx, settings) =>
        {
            auth::can_create_topic(ctx, session, topic.as_deref().unwrap_or_default())
        }
        Request::Wire(request) | Request::AtLeader(request) => {
            required_role(request).is_none_or(|role| auth::has_role(meta, session, role))
                || managed_topic(request)
                    .is_some_and(|it| auth::is_authorized(ctx, session, Operation::Manage, it))
        }
        Request::Kafka(request) => kafka_needs::is_permitted(ctx, session, request.needs()),
        // A viewer sees every topic and group, so one answer serves all who may ask.
        Request::Overview(_) => auth::has_role(meta, session, Role::Viewer),
        Request::SetPassword { change: NewPassword::Own { .. }, .. } => {
            auth::user_info(meta, session).is_some()
        }
        _ => auth::has_role(meta, session, Role::Admin),
    };
    if is_allowed { Ok(()) } else { Err(Reason::PermissionDenied) }
}

/// Repeats the checks of a request that has waited. Meanwhile its topic may have been evicted, or have moved to
/// a vnode that is not loaded, and would then seem not to exist.
pub(super) fn check_after_wait(ctx: &Context, session: &Session, request: &Request) -> Result<(), Reason> {
    authorize(ctx, session, request)?;
    if needs_unavailable_vnode(ctx, session, request) { Err(Reason::Unavailable) } else { Ok(()) }
}

/// `None` if the handler checks access to the topic or group, which `is_permitted` must then predict. An
/// operation that is not listed needs `Admin`.
fn required_role(request: &R) -> Option<Role> {
    match request {
        R::CreateTopic { .. } | R::ListTopics { .. } | R::DescribeTopic { .. } | R::Routes { .. } => None,
        R::DescribeLayout { .. } | R::DescribeSetup { .. } | R::SeekTime { .. } | R::ClusterTime => None,
        R::NodeNames | R::NewProducer { .. } | R::FetchRecord { .. } | R::SeekRecord { .. } => None,
        R::CreateTopicWith { settings, .. } if settings.0.is_empty() => Some(Role::Operator),
        R::ListGroups { .. }
        | R::DescribeGroup { .. }
        | R::DescribeKafkaGroup { .. }
        | R::GroupProgress { .. }
        | R::GroupLag { .. } => None,
        R::CreateGroup(_) | R::ResetGroup(_) | R::DeleteGroup { .. } | R::EvictMember { .. } => None,
        R::NextRecords { .. } | R::SkipRecord { .. } | R::ListTrash { .. } => None,
        // Verification reads whole replicas, which is too much load to allow a viewer.
        R::ListSegments { depth: Depth::Verify, .. }
        | R::SealTopic { .. }
        | R::DeleteTopic { .. }
        | R::ForceDeleteTopic { .. }
        | R::PurgeTopic { .. }
        | R::UndeleteTopic { .. }
        | R::SplitRange { .. }
        | R::ForceSplitRange { .. }
        | R::PinTopic { .. }
        | R::MakeElastic { .. }
        | R::AddPartitions { .. }
        | R::MergeRanges { .. }
        | R::BindTopicPolicy { .. }
        | R::FinalizeUpgrade => Some(Role::Operator),
        R::ChangeNode { dry_run, .. }
        | R::Reshard { dry_run, .. }
        | R::Rebalance { dry_run }
        | R::EnableFlag { dry_run, .. } => Some(if *dry_run { Role::Viewer } else { Role::Operator }),
        R::GetPolicy { .. }
        | R::ListPolicies
        | R::PreviewRetention(_)
        | R::DescribeConfig { .. }
        | R::PreviewConfigure { .. }
        | R::PreviewPolicy { .. }
        | R::ClusterStatus { .. }
        | R::DescribeRing { .. }
        | R::ListFlags
        | R::TierStatus
        | R::UpgradeStatus { .. }
        | R::ListSegments { .. }
        | R::Explain(_) => Some(Role::Viewer),
        _ => Some(Role::Admin),
    }
}

/// The topic on which a `manage` grant can stand in for the required role.
fn managed_topic(request: &R) -> Option<&[u8]> {
    match request {
        R::ListSegments { depth: Depth::Verify, .. } => None,
        R::CreateTopicWith { topic, .. }
        | R::AlterTopic { topic, .. }
| R::Configure { scope: ConfigScope::Topic(topic), .. }
| R::DescribeConfig { scope: ConfigScope::Topic(topic) }
| R::AcceptLoss { topic, .. }
        | R::SplitRange { topic, .. }
        | R::CreateFixedTopic { topic, .. }
        | R::AddPartitions { topic, .. }
        | R::PinTopic { topic, .. }
        | R::MakeElastic { topic, .. }
        | R::ForceSplitRange { topic, .. }
        | R::DeleteTopic { topic }
        | R::PurgeTopic { topic, force: false, .. }
        | R::UndeleteTopic { topic, .. }
        // A client shows what a change would delete with these.
        | R::GetPolicy { topic }
        | R::ListSegments { topic, .. }
        | R::PreviewRetention(PreviewRetention { topic, .. }) => topic.as_deref(),
        _ => None,
    }
}

/// Predicts that the request's handler will deny it, for lack of a permission that may be new.
pub(crate) fn lacks_access<'a>(
    ctx: &mut Context,
    session: &Session,
    request: &'a Request,
) -> Option<Freshness<'a>> {
    // No change makes a revoked session valid again.
    (!is_permitted(ctx, session, request) && auth::user_info(&ctx.meta, session).is_some())
        .then_some(Freshness::Cluster)
}

fn is_permitted(ctx: &Context, session: &Session, request: &Request) -> bool {
    fn bytes(name: &Str) -> &[u8] {
        name.as_deref().unwrap_or_default()
    }
    let produces = |topic: &Str| auth::is_authorized(ctx, session, Operation::Produce, bytes(topic));
    let consumes = |topic: &Str, group: &Str| auth::can_consume(ctx, session, bytes(topic), group.as_deref());
    let manages = |topic: &Str, group: &Str| auth::can_manage_group(ctx, session, bytes(topic), bytes(group));
    let sees_topic = |topic: &Str| auth::can_access_topic(ctx, session, bytes(topic));
    let sees_group = |group: &Str| group.is_none() || auth::can_describe_group(ctx, session, bytes(group));
    let operates = || auth::has_role(&ctx.meta, session, Role::Operator);
    match request {
        Request::Produce(produce) => produces(&produce.topic),
        Request::CheckProduce { topic } => produces(topic),
        Request::Kafka(request) => kafka_needs::is_permitted(ctx, session, request.needs()),
        Request::Fetch(fetch) => consumes(&fetch.topic, &fetch.group),
        Request::Subscribe(it) | Request::OpenStream(it) => consumes(&it.consumer.topic, &it.consumer.group),
        // The stream was permitted when it opened.
        Request::AckStream { .. }
        | Request::RewindStream { .. }
        | Request::CloseStream { .. }
        | Request::Wire(R::StreamAck(_)) => true,
        Request::Wire(operation) => match operation {
            R::NewProducer { topic } => produces(topic),
            R::Routes { topic } => produces(topic) || auth::can_manage_topic(ctx, session, bytes(topic)),
            R::DescribeSetup { topic } => {
                sees_topic(topic) && auth::can_read_settings(ctx, session, bytes(topic))
            }
            R::CreateTopic { topic, .. } => auth::can_create_topic(ctx, session, bytes(topic)),
            R::DescribeLayout { topic } | R::FetchRecord { topic, .. } => consumes(topic, &None),
            R::SeekTime { topic, .. } | R::SeekRecord { topic, .. } => consumes(topic, &None) || operates(),
            R::Commit(Commit { topic, group, .. }) | R::LeaveGroup { topic, group, .. } => {
                consumes(topic, group)
            }
            R::DescribeTopic { topic, .. } | R::ListGroups { topic, .. } => sees_topic(topic),
            R::DescribeGroup { topic, group }
            | R::DescribeKafkaGroup { topic, group }
            | R::GroupProgress { topic, group }
            | R::NextRecords { topic, group, .. }
            | R::GroupLag { topic, group, .. } => sees_topic(topic) && sees_group(group),
            R::DeleteGroup { topic, group, .. }
            | R::EvictMember { topic, group, .. }
            | R::SkipRecord { topic, group, .. } => manages(topic, group),
            R::ResetGroup(to) => manages(&to.topic, &to.group) && sees_group(&to.source_group),
            R::CreateGroup(ResetGroup { topic, group, source_group, .. }) => {
                (consumes(topic, group) || manages(topic, group)) && sees_group(source_group)
            }
            _ => authorize(ctx, session, request).is_ok(),
        },
        _ => authorize(ctx, session, request).is_ok(),
    }
}

/// Predicts that the request's handler will not find its topic or range, which may be new, or will find a
/// closed topic whose name may have been reused.
pub(crate) fn lacks_topic_or_range<'a>(
    ctx: &mut Context,
    session: &Session,
    request: &'a Request,
) -> Option<Freshness<'a>> {
    let (name, range) = match (request, need_of(request)) {
        (Request::Kafka(request), _) => return kafka_needs::lacks_topic(ctx, session, request.needs()),
        // Readers wait for a missing topic, and run their own barrier when they give up.
        (Request::Fetch(_) | Request::Subscribe(_) | Request::OpenStream(_), _) => return None,
        (
            Request::Wire(
                R::CreateTopicWith { .. }
                | R::CreateFixedTopic { .. }
                | R::UndeleteTopic { .. }
                | R::PurgeTopic { id: Some(_), .. }
                | R::CreateTopic { .. }
                | R::LeaveGroup { .. },
            ),
            _,
        ) => {
            return None;
        }
        (
            Request::Wire(
                R::Explain(Subject::Range { topic, range })
                | R::DescribeTopic { topic, from_range: range, .. }
                | R::ListSegments { topic, from_range: range, .. },
            ),
            _,
        ) => (topic, Some(RangeSeq(*range))),
        (Request::Wire(R::Explain(Subject::Group { topic, .. })), _)
        | (_, Need::State(topic) | Need::Leader(topic)) => (topic, None),
        _ => return None,
    };
    let is_missing = match resolve_topic(&ctx.meta, name) {
        Ok(topic) if matches!(request, Request::Produce(_) | Request::Wire(R::NewProducer { .. })) => {
            let routing =
                if let Request::Produce(produce) = request { produce.routing } else { Routing::Current };
            !ctx.meta.resolve(topic).is_ok_and(|topic| topic.life == Life::Open && can_route(&topic, routing))
                || matches!(request, Request::Produce(produce) if may_use_stale_count(ctx, topic, produce))
        }
        Ok(topic) => range.is_some_and(|seq| !ctx.meta.knows_range(RangeId { topic, seq })),
        // A request for an unavailable vnode is refused as such, or gets an explanation of the outage.
        Err(_) => TopicName::new(name.as_deref()?).is_ok_and(|name| {
            ctx.meta.is_name_loaded(&name) && !ctx.raft.lacks_quorum(ctx.meta.vnode_for_name(&name))
        }),
    };
    (is_missing && is_permitted(ctx, session, request)).then_some(Freshness::Topic(name.as_deref()))
}

/// The metadata that a list or description shows. Operators need these during an outage too, so the local
/// state answers if it cannot be brought up to date. A seal or deletion is then refused if it resolves the name
/// to a former topic.
pub(super) fn reported_metadata<'a>(meta: &Catalog, request: &'a Request) -> Option<Freshness<'a>> {
    if let Request::Kafka(request) = request {
        return super::kafka::reported_metadata(request);
    }
    if let Request::Overview(request) = request {
        return matches!(**request, overview::Request::List(_)).then_some(Freshness::CompleteVnodes);
    }
    let Request::Wire(request) = request else { return None };
    match request {
        R::DescribeTopic { topic, .. }
        | R::DescribeLayout { topic }
        | R::DescribeSetup { topic }
        | R::ListSegments { topic, .. }
        | R::SealTopic { topic }
        | R::DeleteTopic { topic }
        | R::ForceDeleteTopic { topic }
        | R::PurgeTopic { topic, .. }
        | R::SeekTime { topic, at_ms: 0 }
        | R::DescribeGroup { topic, .. }
        | R::GroupLag { topic, .. }
        | R::GroupProgress { topic, .. }
        | R::ListGroups { topic, .. } => {
            resolve_topic(meta, topic).ok().map(|_| Freshness::Topic(topic.as_deref()))
        }
        // The producer will hash its keys over the count in the reply.
        R::NewProducer { topic } => {
            let live = meta.resolve(resolve_topic(meta, topic).ok()?).ok()?;
            live.is_fixed().then_some(Freshness::Topic(topic.as_deref()))
        }
        R::ListTopics { .. } | R::ListTrash { topic: None, .. } => Some(Freshness::CompleteVnodes),
        R::ListUsers
        | R::ListUsersV2
        | R::ListUsersPage { .. }
        | R::DescribeUsers { .. }
        | R::ListAcls { .. }
        | R::DescribeConfig { .. }
        | R::ListFlags => Some(Freshness::Cluster),
        _ => None,
    }
}

/// The metadata in which the request must see the changes that were acknowledged by other nodes.
pub(super) fn freshness<'a>(ctx: &mut Context, request: &'a Request) -> Option<Freshness<'a>> {
    if let Request::Kafka(request) = request {
        return super::kafka::freshness(request);
    }
    if let Request::DefinePolicy { .. } = request {
        return Some(Freshness::Cluster);
    }
    let Request::Wire(request) = request else { return None };
    match request {
        R::DescribeGroup { topic, group }
        | R::DeleteGroup { topic, group, .. }
        | R::NextRecords { topic, group, .. }
        | R::SkipRecord { topic, group, .. }
        | R::EvictMember { topic, group, .. }
        | R::ResetGroup(ResetGroup { topic, group, .. })
        | R::CreateGroup(ResetGroup { topic, group, .. }) => {
            let key = group_key(resolve_topic(&ctx.meta, topic).ok()?, group).ok()?;
            let reads_known_group =
                matches!(request, R::DescribeGroup { .. }) && groups::has_positions(ctx, &key);
            (!reads_known_group).then_some(Freshness::Topic(topic.as_deref()))
        }
        R::DescribeUsers { from: Some(user), .. } | R::ListAcls { username: Some(user) } => {
            ctx.meta.cluster().user(str::from_utf8(user).ok()?).is_none().then_some(Freshness::Cluster)
        }
        R::BindTopicPolicy { topic, .. }
        | R::GetPolicy { topic }
        | R::Tier(wire::tier::Request::Recall { topic })
        | R::AlterTopic { topic, .. }
        | R::Configure { scope: ConfigScope::Topic(topic), .. }
        | R::DescribeConfig { scope: ConfigScope::Topic(topic) }
        | R::AcceptLoss { topic, .. }
        | R::PreviewRetention(PreviewRetention { topic, .. }) => {
            Some(Freshness::ClusterAndTopic(topic.as_deref()))
        }
        // These are refused, or pass a dry run, by the local state.
        R::CreateFixedTopic { topic, .. } | R::AddPartitions { topic, .. } => {
            Some(Freshness::Topic(topic.as_deref()))
        }
        R::UndeleteTopic { topic, .. }
        | R::PurgeTopic { topic, id: Some(_), .. }
        | R::FetchRecord { topic, .. }
        | R::SeekRecord { topic, .. } => Some(Freshness::Topic(topic.as_deref())),
        R::PreviewPolicy { .. } | R::DeletePolicy { .. } | R::ListPolicies => Some(Freshness::Cluster),
        R::Configure { .. } | R::PreviewConfigure { .. } | R::Tier(_) => Some(Freshness::Cluster),
        R::Backup(step) => match step {
            Step::Topics | Step::Place { .. } | Step::Stage { .. } | Step::Publish { .. } => None,
            Step::ReachableTopics { .. } | Step::PreviewExpiry { .. } | Step::PauseCompaction { .. } => None,
            Step::FindKafkaReader { .. } => None,
            Step::PauseCommits { .. } | Step::CheckRoom { .. } | Step::ResumeCommits { .. } => None,
            Step::PasswordHashes | Step::ReadObject { .. } => Some(Freshness::Cluster),
            // By stale metadata, an evicted segment looks lost.
            Step::GapEnd { segment, .. } if ctx.meta.cluster().tier().location().is_some() => {
                Some(ctx.meta.owner_of(segment.range.topic).map_or(Freshness::Everything, Freshness::Vnode))
            }
            Step::Read { segment, .. } | Step::GapEnd { segment, .. }
                if ctx.meta.contains_segment(*segment) =>
            {
                None
            }
            Step::Export { topic } if TopicName::new(topic).is_ok() => Some(Freshness::Topic(Some(topic))),
            _ => Some(Freshness::Everything),
        },
        _ => None,
    }
}

/// Whether the request could only time out or get a wrong answer.
pub(crate) fn needs_unavailable_vnode(ctx: &Context, session: &Session, request: &Request) -> bool {
    if let Request::Kafka(request) = request {
        return kafka_needs::is_unavailable(ctx, session, request.needs());
    }
    let meta = &ctx.meta;
    // Explanations describe the outage instead.
    if meta.has_partial_views() && !matches!(request, Request::Wire(R::Explain(_)))
        || !meta.is_fully_loaded() && matches!(request, Request::Wire(R::Backup(_)))
    {
        match topic_of(request).filter(|topic| may_load(ctx, session, request, topic)) {
            Some(TopicKey::Name(name)) if !meta.is_name_loaded(&name) => return true,
            Some(TopicKey::Id(topic)) if !meta.is_topic_loaded(topic) => return true,
            _ => {}
        }
    }
    if ctx.raft.are_all_vnodes_available(meta) {
        return false;
    }
    let (topic, needs_leader) = match need_of(request) {
        Need::Nothing => return false,
        Need::AllStates => return !meta.is_fully_loaded(),
        Need::State(topic) => (topic, false),
        Need::Leader(topic) => (topic, true),
    };
    let topic = topic.as_deref().unwrap_or_default();
    let Ok(name) = TopicName::new(topic) else { return false };
    // This node may have missed the vnode's last entries, so it cannot say that a topic does not exist.
    let is_unavailable = !meta.is_name_loaded(&name)
        || ctx.raft.lacks_quorum(meta.vnode_for_name(&name))
            && (needs_leader || meta.topic_by_name(&name).is_none());
    is_unavailable && may_load(ctx, session, request, &TopicKey::Name(name))
}

/// The topic that must be loaded before the request runs.
pub(crate) fn topic_of(request: &Request) -> Option<TopicKey> {
    let name = match (request, need_of(request)) {
        (_, Need::State(topic) | Need::Leader(topic)) => topic.as_ref()?,
        (Request::Kafka(request), _) => return request.needs().topic.cloned().map(TopicKey::Name),
        (Request::Wire(R::Explain(Subject::Range { topic, .. } | Subject::Group { topic, .. })), _) => {
            topic.as_ref()?
        }
        (Request::Wire(R::Backup(step)), _) => match step {
            Step::Export { topic } | Step::Publish { topic, .. } => topic,
            Step::Read { segment, .. }
            | Step::GapEnd { segment, .. }
            | Step::Place { segment, .. }
            | Step::Stage { segment, .. } => {
                return Some(TopicKey::Id(segment.range.topic));
            }
            Step::PauseCompaction { range } => return Some(TopicKey::Id(range.topic)),
            Step::PauseCommits { .. } | Step::CheckRoom { .. } | Step::ResumeCommits { .. } => return None,
            Step::Topics | Step::PasswordHashes | Step::ReadObject { .. } => return None,
            Step::ReachableTopics { .. } | Step::PreviewExpiry { .. } | Step::FindKafkaReader { .. } => {
                return None;
            }
        },
        _ => return None,
    };
    TopicName::new(name).ok().map(TopicKey::Name)
}

/// Whether the session may make this node load the topic. Otherwise its request is denied without it.
pub(crate) fn may_load(ctx: &Context, session: &Session, request: &Request, topic: &TopicKey) -> bool {
    match topic {
        _ if matches!(request, Request::Kafka(_)) => is_permitted(ctx, session, request),
        TopicKey::Name(name) => {
            let name = name.as_str().as_bytes();
            auth::can_access_topic(ctx, session, name) || auth::can_create_topic(ctx, session, name)
        }
        TopicKey::Id(_) => auth::has_role(&ctx.meta, session, Role::Admin),
    }
}

/// The topic that a peer wants explained, if any.
pub(crate) fn topic_of_forward(forward: &Forward) -> Option<TopicKey> {
    topic_of(&R::Explain(Subject::from_bytes(forward.body.clone()).ok()?).into())
}

/// What a request needs from the vnodes.
enum Need<'a> {
    Nothing,
    /// The local state of the named topic.
    State(&'a Str),
    /// The leader of the named topic's vnode.
    Leader(&'a Str),
    AllStates,
}

fn need_of(request: &Request) -> Need<'_> {
    match request {
        Request::Produce(produce) => Need::State(&produce.topic),
        Request::Fetch(fetch) if fetch.group.is_some() => Need::Leader(&fetch.topic),
        Request::Fetch(fetch) => Need::State(&fetch.topic),
        Request::Subscribe(stream) | Request::OpenStream(stream) => Need::Leader(&stream.consumer.topic),
        Request::Wire(
            R::NewProducer { topic }
            | R::Routes { topic }
            | R::ListSegments { topic, .. }
            | R::LeaveGroup { topic, .. }
            | R::DescribeTopic { topic, .. }
            | R::DescribeLayout { topic }
            | R::DescribeSetup { topic }
            | R::ListGroups { topic, .. }
            | R::DescribeKafkaGroup { topic, .. }
            | R::GroupProgress { topic, .. }
            | R::GroupLag { topic, .. },
        ) => Need::State(topic),
        Request::Wire(
            R::CreateTopic { topic, .. }
            | R::BindTopicPolicy { topic, .. }
            | R::CreateTopicWith { topic, .. }
            | R::AlterTopic { topic, .. }
            | R::Configure { scope: ConfigScope::Topic(topic), .. }
            | R::DescribeConfig { scope: ConfigScope::Topic(topic) }
            | R::AcceptLoss { topic, .. }
            | R::PreviewRetention(PreviewRetention { topic, .. })
            | R::GetPolicy { topic }
            | R::Tier(wire::tier::Request::Recall { topic })
            | R::Commit(Commit { topic, .. })
            | R::SealTopic { topic }
            | R::UndeleteTopic { topic, .. }
            | R::PurgeTopic { topic, .. }
            | R::DeleteTopic { topic }
            | R::ForceDeleteTopic { topic }
            | R::SplitRange { topic, .. }
            | R::CreateFixedTopic { topic, .. }
            | R::AddPartitions { topic, .. }
            | R::PinTopic { topic, .. }
            | R::MakeElastic { topic, .. }
            | R::ForceSplitRange { topic, .. }
            | R::MergeRanges { topic, .. }
            | R::SeekTime { topic, .. }
            | R::FetchRecord { topic, .. }
            | R::SeekRecord { topic, .. }
            | R::DeleteGroup { topic, .. }
            | R::NextRecords { topic, .. }
            | R::SkipRecord { topic, .. }
            | R::EvictMember { topic, .. }
            | R::DescribeGroup { topic, .. }
            | R::ResetGroup(ResetGroup { topic, .. })
            | R::CreateGroup(ResetGroup { topic, .. }),
        ) => Need::Leader(topic),
        Request::Wire(
            R::ListTrash { topic: None, .. }
            | R::ListTopics { .. }
            | R::Backup(Step::Topics | Step::Place { .. } | Step::Stage { .. } | Step::Publish { .. }),
        ) => Need::AllStates,
        _ => Need::Nothing,
    }
}
