//! The needs of every request. Each family of Kafka requests declares its own, in Kafka's terms.

#![warn(clippy::wildcard_enum_match_arm, reason = "every request must say who may send it")]

use types::acl::Operation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
use types::{RangeSeq, SegmentId};
use wire::request::{Commit, ConfigScope, Depth, PreviewRetention, ResetGroup, Subject};
use wire::{Request as R, Str, backup, tier};

use super::{Access, Existing, Metadata, Needs, Topic, Vnode};
use crate::api::kafka;
use crate::api::overview::{self, Poll};
use crate::api::request::{NewPassword, Request};
use crate::api::session::{Operation, Resource, Role};

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Wire(request) | Self::AtLeader(request) => of_wire(request),
            Self::Kafka(request) => of_kafka(request),
            Self::Overview(request) => of_overview(request),
            Self::Produce(produce) => {
                on_topic(Write, &produce.topic).existing(Existing::Writable(Some(produce)))
            }
            Self::CheckProduce { topic, .. } => on_topic(Write, topic).existing(Existing::Writable(None)),
            Self::CheckDeleteGroup { topic, group } | Self::DeleteCheckedGroup { topic, group, .. } => {
                to_change_group(Access::DeleteGroup(bytes(group)), topic)
            }
            // Readers wait for a missing topic, and run their own barrier when they give up.
            Self::Fetch(fetch) => {
                let needs = as_consumer(&fetch.topic, &fetch.group).existing(Existing::Nothing);
                if fetch.group.is_some() { needs.leader() } else { needs }
            }
            Self::Subscribe(stream) | Self::OpenStream(stream) => {
                as_consumer(&stream.consumer.topic, &stream.consumer.group)
                    .existing(Existing::Nothing)
                    .leader()
            }
            // A stream checks its own session, and ends once that is denied.
            Self::AckStream { .. } | Self::RewindStream { .. } | Self::CloseStream { .. } => {
                only(Access::Unchecked)
            }
            Self::SetPassword { change: NewPassword::Own { .. }, .. } => only(Access::AlterOwnUser),
            Self::CheckAdmin | Self::SetPassword { .. } => on_cluster(Alter),
            Self::DefinePolicy { .. } => on_cluster(AlterConfigs).fresh(Metadata::Cluster),
        }
    }
}

fn of_wire(request: &R) -> Needs<'_> {
    use Metadata::{Cluster, ClusterAndTopic, CompleteVnodes, FixedTopic, KnownTopic};
    match request {
        // Records.
        R::NewProducer { topic } => {
            // The producer will hash its keys over the count in the reply.
            on_topic(Write, topic).existing(Existing::Writable(None)).reported(FixedTopic)
        }
        R::Routes { topic } => on_topic(Describe, topic),
        R::DescribeLayout { topic } => on_topic(Read, topic).reported(KnownTopic),
        R::FetchRecord { topic, .. } | R::FetchOffset { topic, .. } => {
            on_topic(Read, topic).leader().fresh(Metadata::Topic)
        }
        R::SeekRecord { topic, .. } => to_seek(topic).fresh(Metadata::Topic),
        R::SeekTime { topic, at_ms: 0 } => to_seek(topic).reported(KnownTopic),
        R::SeekTime { topic, .. } => to_seek(topic),

        // Descriptions of topics. A list leaves out what the session may not see.
        R::ListTopics { .. }
        | R::MeasureTopics { .. }
        | R::ListTrash { topic: None, .. }
        | R::ListGroupStates { topic: None, .. } => {
            only(Access::Session).vnode(Vnode::AllLoaded).reported(CompleteVnodes)
        }
        R::ListTrash { .. } => only(Access::Session),
        // Verification reads whole replicas, which is too much load to allow everyone.
        R::ListSegments { topic, from_range, depth: Depth::Verify, .. } => {
            as_operator(Describe, topic).range(*from_range).reported(KnownTopic)
        }
        R::DescribeTopic { topic, from_range, .. } | R::ListSegments { topic, from_range, .. } => {
            on_topic(Describe, topic).range(*from_range).reported(KnownTopic)
        }
        R::ListPartitions { topic, .. } => on_topic(Describe, topic).reported(KnownTopic),
        R::DescribeSetup { topic } => {
            on_topic(Describe, topic).and(Access::Topic(DescribeConfigs)).reported(KnownTopic)
        }

        // Changes of topics. Those that are refused, or pass a dry run, by the local state need it fresh.
        R::CreateTopic { topic, .. } => to_create(topic),
        R::CreateTopicWith { topic, settings, .. } => to_create(topic).and(Access::ElasticSetup(settings)),
        R::CreateFixedTopic { topic, settings, .. } => {
            to_create(topic).and(Access::FixedSetup(settings)).fresh(Metadata::Topic)
        }
        R::AddPartitions { topic, .. } => on_topic(Alter, topic).leader().fresh(Metadata::Topic),
        R::SplitRange { topic, .. }
        | R::ForceSplitRange { topic, .. }
        | R::PinTopic { topic, .. }
        | R::MakeElastic { topic } => on_topic(Alter, topic).leader(),
        R::MergeRanges { topic, .. } => as_operator(Alter, topic).leader(),
        R::AutoAssign { topic } => as_operator(Alter, topic).leader().fresh(Metadata::Topic),
        R::SealTopic { topic } => as_operator(Alter, topic).leader().reported(KnownTopic),
        R::DeleteTopic { topic } | R::PurgeTopic { topic, id: None, force: false } => {
            about(topic, Access::DeleteTopic).leader().reported(KnownTopic)
        }
        R::ForceDeleteTopic { topic } | R::PurgeTopic { topic, id: None, force: true } => {
            to_force_deletion(topic).leader().reported(KnownTopic)
        }
        R::PurgeTopic { topic, id: Some(_), force: false } => about(topic, Access::DeleteTopic).in_trash(),
        R::PurgeTopic { topic, id: Some(_), force: true } => to_force_deletion(topic).in_trash(),
        R::UndeleteTopic { topic, .. } => {
            about(topic, Access::DeleteTopic).and(Access::NotDenied(Create)).in_trash()
        }
        R::AcceptLoss { topic, .. } => on_settings(AlterConfigs, topic).and(Access::NotDenied(Delete)),
        R::AcceptGaps { topic, .. } => on_settings(AlterConfigs, topic).and(Access::NotDenied(Delete)),
        R::ListGaps { topic } => on_topic(Describe, topic).reported(KnownTopic),

        // Settings and policies.
        R::AlterTopic { topic, .. } => on_settings(AlterConfigs, topic),
        R::Configure { scope: ConfigScope::Topic(topic), .. } => on_settings(AlterConfigs, topic),
        R::DescribeConfig { scope: ConfigScope::Topic(topic) } | R::GetPolicy { topic } => {
            on_settings(DescribeConfigs, topic)
        }
        R::Configure { scope, .. } => only(Access::On(AlterConfigs, resource_of(scope))).fresh(Cluster),
        R::DescribeConfig { scope } => {
            only(Access::On(DescribeConfigs, resource_of(scope))).reported(Cluster)
        }
        R::PreviewRetention(PreviewRetention { topic, .. }) => {
            on_settings(DescribeConfigs, topic).and(Access::Preview)
        }
        R::BindTopicPolicy { topic, .. } => as_operator(AlterConfigs, topic).leader().fresh(ClusterAndTopic),
        R::ListPolicies => on_cluster(DescribeConfigs).fresh(Cluster),
        R::SetQuota { .. } => on_cluster(AlterConfigs).fresh(Cluster),
        R::ListQuotas => on_cluster(DescribeConfigs).reported(Cluster),
        R::DeletePolicy { .. } => on_cluster(AlterConfigs).fresh(Cluster),
        // These name every topic that would lose records.
        R::PreviewPolicy { .. } | R::PreviewConfigure { .. } => {
            on_cluster(DescribeConfigs).and(Access::On(Describe, Resource::Cluster)).fresh(Cluster)
        }

        // Consumer groups.
        R::Commit(Commit { topic, group, .. }) => as_consumer(topic, group).leader(),
        R::LeaveGroup { topic, group, .. } => as_consumer(topic, group).existing(Existing::Nothing),
        R::StreamAck(_) => only(Access::Unchecked),
        R::ListGroups { topic, .. } | R::ListGroupStates { topic, .. } => {
            on_topic(Describe, topic).reported(KnownTopic)
        }
        R::DescribeKafkaGroup { topic, group } => to_see_group(topic, group),
        R::GroupProgress { topic, group }
        | R::GroupLag { topic, group, .. }
        | R::DescribeShareGroup { topic, group } => to_see_group(topic, group).reported(KnownTopic),
        R::DescribeGroup { topic, group } => to_see_group(topic, group)
            .leader()
            .fresh(Metadata::UnknownGroup(bytes(group)))
            .reported(KnownTopic),
        R::NextRecords { topic, group, .. } => to_see_group(topic, group).leader().fresh(KnownTopic),
        R::CreateGroup(ResetGroup { topic, group, source_group, .. }) => {
            to_change_group(Access::CreateGroup(bytes(group)), topic).and(sight_of(source_group))
        }
        R::ResetGroup(ResetGroup { topic, group, source_group, .. }) => {
            to_change_group(Access::MoveGroup(bytes(group)), topic).and(sight_of(source_group))
        }
        R::ResetPartition { reset, .. } => {
            to_change_group(Access::MoveGroup(bytes(&reset.group)), &reset.topic)
                .and(sight_of(&reset.source_group))
        }
        R::SkipRecord { topic, group, .. } | R::EvictMember { topic, group, .. } => {
            to_change_group(Access::MoveGroup(bytes(group)), topic)
        }
        R::Redeliver(request) => as_consumer(&request.topic, &request.group).leader().fresh(Metadata::Topic),
        R::DeleteGroup { topic, group, .. } => to_change_group(Access::DeleteGroup(bytes(group)), topic),

        // Transactions. Their coordinator also checks who owns the id.
        R::ListTransactions { topic: None, .. } => only(Access::Session),
        R::ListTransactions { topic, .. } | R::DescribeWithheld { topic } => {
            on_topic(Describe, topic).reported(KnownTopic)
        }
        R::AbortTransaction { id, .. } => {
            only(Access::OnOrRole(Write, Resource::TransactionalId(bytes(id)), Role::Operator))
        }

        // An explanation describes an outage of its vnode, instead of failing.
        R::Explain(Subject::Range { topic, range }) => {
            on_topic(Describe, topic).range(*range).vnode(Vnode::Nothing)
        }
        R::Explain(Subject::Group { topic, group }) => to_see_group(topic, group).vnode(Vnode::Nothing),
        R::Explain(Subject::Node { .. } | Subject::Balance) => on_cluster(Describe),
        // The metrics name every topic and group, whatever the rules deny.
        R::Explain(Subject::NodeDump { .. }) => only(Access::Superuser),

        // Users and ACLs.
        R::DeleteUser { .. }
        | R::SetRole { .. }
        | R::SetPermissions { .. }
        | R::UnlockUser { .. }
        | R::GrantAcl(_)
        | R::RevokeAcl(_)
        | R::AddRules { .. }
        | R::RemoveRules { .. } => on_cluster(Alter),
        R::ListRules { filter, .. } if filter.principal.is_some() => {
            on_cluster_as(Role::Admin, Describe).reported(Cluster)
        }
        R::CheckAccess(_) => on_cluster_as(Role::Admin, Describe).reported(Cluster),
        // A backup must not miss a deny rule.
        R::ListRules { .. } => on_cluster_as(Role::Admin, Describe).fresh(Cluster),
        R::DescribeUsers { from: Some(user), .. } | R::ListAcls { username: Some(user) } => {
            on_cluster_as(Role::Admin, Describe).fresh(Metadata::UnknownUser(user)).reported(Cluster)
        }
        R::ListUsers
        | R::ListUsersV2
        | R::ListUsersPage { .. }
        | R::DescribeUsers { .. }
        | R::ListAcls { .. } => on_cluster_as(Role::Admin, Describe).reported(Cluster),

        // The cluster.
        R::ListClients(query) => match &query.topic {
            Some(topic) => only(Access::On(Describe, Resource::Topic(topic.as_bytes()))),
            None => only(Access::Session),
        },
        R::ClusterTime | R::NodeNames => only(Access::Session),
        R::ClusterStatus { .. } | R::DescribeRing { .. } | R::UpgradeStatus { .. } | R::TierStatus => {
            on_cluster(Describe)
        }
        R::NodeLoads => on_cluster(Describe),
        R::ListFlags => on_cluster(Describe).reported(Cluster),
        R::ChangeNode { dry_run, .. }
        | R::Reshard { dry_run, .. }
        | R::Rebalance { dry_run }
        | R::EnableFlag { dry_run, .. } => {
            if *dry_run {
                on_cluster(Describe)
            } else {
                on_cluster_as(Role::Operator, Alter)
            }
        }
        R::FinalizeUpgrade => on_cluster_as(Role::Operator, Alter),
        R::Tier(tier::Request::Recall { topic }) => {
            let needs = about(topic, Access::On(Alter, Resource::Cluster));
            needs.and(Access::NotDenied(AlterConfigs)).leader().fresh(ClusterAndTopic)
        }
        R::Tier(_) => on_cluster(Alter).fresh(Cluster),
        R::Backup(step) => of_backup(step),

        // The driver answers these, or turns them into other requests. The node has no handler for them.
        R::Auth { .. }
        | R::MtlsAuth
        | R::TokenAuth { .. }
        | R::ResumeSession { .. }
        | R::Hello { .. }
        | R::Produce(_)
        | R::ProduceBatch(_)
        | R::ProduceIdempotent(_)
        | R::ProducePartition { .. }
        | R::Fetch(_)
        | R::FetchBatches(_)
        | R::FetchCompressed(_)
        | R::FetchSpan(_)
        | R::Subscribe(_)
        | R::OpenStream(_)
        | R::AckStream { .. }
        | R::RewindStream { .. }
        | R::CloseStream { .. }
        | R::CreateUser { .. }
        | R::CreateUserWithRole { .. }
        | R::ImportUser { .. }
        | R::ChangePassword { .. }
        | R::ChangeOwnPassword { .. }
        | R::DefinePolicy { .. }
        | R::Import { .. }
        | R::ImportAppend(_) => only(Access::Superuser),
    }
}

/// Backups and restores name segments by id, and so pass by the rules of every topic.
fn of_backup(step: &backup::Request) -> Needs<'_> {
    use backup::Request as Step;
    let any = only(Access::Superuser).vnode(Vnode::Loaded);
    let of_segment = |segment: SegmentId| Needs { topic: Topic::Id(segment.range.topic), ..any };
    match step {
        Step::Topics => any.vnode(Vnode::AllLoaded),
        Step::Export { topic } | Step::Producers { topic, .. } => {
            Needs { topic: Topic::Name(topic), ..any }.fresh(Metadata::Topic)
        }
        Step::Publish { topic, .. } | Step::StageProducers { topic, .. } => {
            Needs { topic: Topic::Name(topic), ..any }.vnode(Vnode::AllLoaded)
        }
        Step::Read { segment, .. } => of_segment(*segment).fresh(Metadata::UnknownSegment(*segment)),
        Step::GapEnd { segment, .. } => of_segment(*segment).fresh(Metadata::SegmentCopies(*segment)),
        Step::Place { segment, .. } | Step::Stage { segment, .. } => {
            of_segment(*segment).vnode(Vnode::AllLoaded)
        }
        Step::PauseCompaction { range } => Needs { topic: Topic::Id(range.topic), ..any },
        Step::PasswordHashes | Step::ReadObject { .. } | Step::ConfigureGroup { .. } => {
            any.fresh(Metadata::Cluster)
        }
        Step::ReachableTopics { .. }
        | Step::PreviewExpiry { .. }
        | Step::FindKafkaReader { .. }
        | Step::PauseCommits { .. }
        | Step::ResumeCommits { .. }
        | Step::BeginCut
        | Step::PollCut { .. }
        | Step::ReadCut { .. }
        | Step::EndCut { .. }
        | Step::CheckRoom { .. } => any,
    }
}

/// Rows and figures leave out what a rule hides from the viewer. None of these loads a topic.
fn of_overview(request: &overview::Request) -> Needs<'_> {
    let viewer = only(Access::Role(Role::Viewer));
    match request {
        overview::Request::List(_) => viewer.reported(Metadata::CompleteVnodes),
        overview::Request::Poll(poll) | overview::Request::Local(poll) => match poll {
            Poll::Loads | Poll::Groups | Poll::Traffic { .. } => viewer,
            Poll::Activity { .. } => on_cluster(Describe),
            Poll::LagHistory { topic, group } => {
                let topic = Resource::Topic(topic.as_str().as_bytes());
                only(Access::On(Describe, topic)).and(Access::On(Describe, Resource::Group(group.as_bytes())))
            }
        },
    }
}

fn of_kafka(request: &kafka::Request) -> Needs<'_> {
    let needs = request.needs();
    Needs {
        topic: needs.topic.map_or(Topic::None, |name| Topic::Name(name.as_str().as_bytes())),
        vnode: if needs.leader { Vnode::Leader } else { Vnode::State },
        existing: if needs.existing { Existing::Kafka(request) } else { Existing::Nothing },
        fresh: needs.fresh,
        reported: needs.reported,
        ..only(needs.access)
    }
}

fn resource_of(scope: &ConfigScope) -> Resource<'_> {
    match scope {
        ConfigScope::Topic(topic) => Resource::Topic(bytes(topic)),
        ConfigScope::Group(group) => Resource::Group(bytes(group)),
        ConfigScope::Cluster | ConfigScope::Policy(_) | ConfigScope::Broker(_) => Resource::Cluster,
    }
}

fn only(access: Access<'_>) -> Needs<'_> {
    Needs { access: [access, Access::Unchecked], ..Needs::default() }
}

fn on_cluster(operation: Operation) -> Needs<'static> {
    only(Access::On(operation, Resource::Cluster))
}

fn on_cluster_as(role: Role, operation: Operation) -> Needs<'static> {
    only(Access::OnOrRole(operation, Resource::Cluster, role))
}

/// For a request about a topic that should exist.
fn about<'a>(topic: &'a Str, access: Access<'a>) -> Needs<'a> {
    Needs { topic: Topic::Name(bytes(topic)), vnode: Vnode::State, existing: Existing::Topic, ..only(access) }
}

fn on_topic(operation: Operation, topic: &Str) -> Needs<'_> {
    about(topic, Access::Topic(operation))
}

/// A topic's settings depend on those of its policy and of the cluster.
fn on_settings(operation: Operation, topic: &Str) -> Needs<'_> {
    on_topic(operation, topic).leader().fresh(Metadata::ClusterAndTopic)
}

/// For what Kafka has no operation for, and a topic's owner may not do. A deny rule still stops it.
fn as_operator(operation: Operation, topic: &Str) -> Needs<'_> {
    about(topic, Access::Role(Role::Operator)).and(Access::NotDenied(operation))
}

fn as_consumer<'a>(topic: &'a Str, group: &'a Str) -> Needs<'a> {
    about(topic, group.as_deref().map_or(Access::Topic(Read), Access::ConsumeAs))
}

fn to_create(topic: &Str) -> Needs<'_> {
    about(topic, Access::CreateTopic(bytes(topic))).existing(Existing::Nothing).leader()
}

fn to_force_deletion(topic: &Str) -> Needs<'_> {
    about(topic, Access::DeleteTopic).and(Access::Role(Role::Operator))
}

/// An operator needs a cursor to reset a group.
fn to_seek(topic: &Str) -> Needs<'_> {
    about(topic, Access::OnOrRole(Read, Resource::Topic(bytes(topic)), Role::Operator)).leader()
}

fn to_see_group<'a>(topic: &'a Str, group: &'a Str) -> Needs<'a> {
    on_topic(Describe, topic).and(sight_of(group))
}

fn to_change_group<'a>(access: Access<'a>, topic: &'a Str) -> Needs<'a> {
    about(topic, access).leader().fresh(Metadata::KnownTopic)
}

fn sight_of(group: &Str) -> Access<'_> {
    group.as_deref().map_or(Access::Unchecked, |group| Access::On(Describe, Resource::Group(group)))
}

fn bytes(name: &Str) -> &[u8] {
    name.as_deref().unwrap_or_default()
}

impl<'a> Needs<'a> {
    fn and(self, second: Access<'a>) -> Self {
        let [first, Access::Unchecked] = self.access else { panic!("a request has at most two permissions") };
        Self { access: [first, second], ..self }
    }

    fn vnode(self, vnode: Vnode) -> Self {
        Self { vnode, ..self }
    }

    fn leader(self) -> Self {
        self.vnode(Vnode::Leader)
    }

    fn existing(self, existing: Existing<'a>) -> Self {
        Self { existing, ..self }
    }

    fn range(self, range: u64) -> Self {
        self.existing(Existing::Range(RangeSeq(range)))
    }

    fn in_trash(self) -> Self {
        self.existing(Existing::Nothing).leader().fresh(Metadata::Topic)
    }

    fn fresh(self, fresh: Metadata<'a>) -> Self {
        Self { fresh, ..self }
    }

    fn reported(self, reported: Metadata<'a>) -> Self {
        Self { reported, ..self }
    }
}
