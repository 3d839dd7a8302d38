//! The audit log: one event per login, session change or administrative request, including denied ones.
//!
//! This file lists the event types and describes requests. Events never contain passwords or whole tokens.
//! Like the log stream, the outputs are global to the process. See `docs/operators/security.md`.

mod denial;
mod event;
mod output;

use std::net::IpAddr;

use broker::api::kafka::groups::{self, GroupError, GroupOp, GroupReply};
use broker::api::kafka::{
    Reply as KafkaReply, Request as KafkaRequest, admin, fetch, import, scram, share_offsets,
};
use broker::api::session::{parse_permissions, permission_names};
use broker::{NewPassword, Reply, Request};
use serde_json::Value;
use wire::request::{Acl, ConfigScope, NodeChange};
use wire::{Payload, Reason, Str};

pub use self::event::Event;
pub(crate) use self::event::count;
pub(crate) use self::output::{Settings, dropped_events, flush, start};
use crate::telemetry::to_bounded_string;

/// The type of an audit event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    AuthSuccess,
    AuthFailure,
    AuthLockout,
    AccessDenied,
    AccountUnlocked,
    SessionRevoked,
    SessionCreated,
    SessionExpired,
    SessionHijackAttempt,
    DashboardLoginSuccess,
    DashboardAccess,
    DashboardAuthFailure,
    UserCreated,
    UserDeleted,
    PasswordChanged,
    RoleChanged,
    PermissionsChanged,
    AclGranted,
    AclRevoked,
    TopicCreated,
    TopicSealed,
    TopicAltered,
    TopicDeleted,
    TopicUndeleted,
    TopicPurged,
    RecordsDeleted,
    RangeSplit,
    RangesMerged,
    PolicyDefined,
    PolicyDeleted,
    PolicyBound,
    PolicyAltered,
    ClusterConfigured,
    QuotaChanged,
    LossAccepted,
    GroupReset,
    RecordSkipped,
    GroupDeleted,
    MemberEvicted,
    TransactionAborted,
    NodeDrained,
    NodeUndrained,
    NodeRemoved,
    RingResharded,
    VnodesRebalanced,
    FlagEnabled,
    UpgradeFinalized,
    PasswordHashesExported,
    TopicExported,
    TopicRestored,
    TierChanged,
    ConfigValidationFailed,
}

impl Kind {
    pub(crate) const ALL: [Self; 52] = [
        Self::AuthSuccess,
        Self::AuthFailure,
        Self::AuthLockout,
        Self::AccessDenied,
        Self::AccountUnlocked,
        Self::SessionRevoked,
        Self::SessionCreated,
        Self::SessionExpired,
        Self::SessionHijackAttempt,
        Self::DashboardLoginSuccess,
        Self::DashboardAccess,
        Self::DashboardAuthFailure,
        Self::UserCreated,
        Self::UserDeleted,
        Self::PasswordChanged,
        Self::RoleChanged,
        Self::PermissionsChanged,
        Self::AclGranted,
        Self::AclRevoked,
        Self::TopicCreated,
        Self::TopicSealed,
        Self::TopicAltered,
        Self::TopicDeleted,
        Self::TopicUndeleted,
        Self::TopicPurged,
        Self::RecordsDeleted,
        Self::RangeSplit,
        Self::RangesMerged,
        Self::PolicyDefined,
        Self::PolicyDeleted,
        Self::PolicyBound,
        Self::PolicyAltered,
        Self::ClusterConfigured,
        Self::QuotaChanged,
        Self::LossAccepted,
        Self::GroupReset,
        Self::RecordSkipped,
        Self::GroupDeleted,
        Self::MemberEvicted,
        Self::TransactionAborted,
        Self::NodeDrained,
        Self::NodeUndrained,
        Self::NodeRemoved,
        Self::RingResharded,
        Self::VnodesRebalanced,
        Self::FlagEnabled,
        Self::UpgradeFinalized,
        Self::PasswordHashesExported,
        Self::TopicExported,
        Self::TopicRestored,
        Self::TierChanged,
        Self::ConfigValidationFailed,
    ];

    /// The name used in audit records and metric labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AuthSuccess => "auth_success",
            Self::AuthFailure => "auth_failure",
            Self::AuthLockout => "auth_lockout",
            Self::AccessDenied => "access_denied",
            Self::AccountUnlocked => "account_unlocked",
            Self::SessionRevoked => "session_revoked",
            Self::SessionCreated => "session_created",
            Self::SessionExpired => "session_expired",
            Self::SessionHijackAttempt => "session_hijack_attempt",
            Self::DashboardLoginSuccess => "dashboard_login_success",
            Self::DashboardAccess => "dashboard_access",
            Self::DashboardAuthFailure => "dashboard_auth_failure",
            Self::UserCreated => "user_created",
            Self::UserDeleted => "user_deleted",
            Self::PasswordChanged => "password_changed",
            Self::RoleChanged => "role_changed",
            Self::PermissionsChanged => "permissions_changed",
            Self::AclGranted => "acl_granted",
            Self::AclRevoked => "acl_revoked",
            Self::TopicCreated => "topic_created",
            Self::TopicSealed => "topic_sealed",
            Self::TopicAltered => "topic_altered",
            Self::TopicDeleted => "topic_deleted",
            Self::TopicUndeleted => "topic_undeleted",
            Self::TopicPurged => "topic_purged",
            Self::RecordsDeleted => "records_deleted",
            Self::RangeSplit => "range_split",
            Self::RangesMerged => "ranges_merged",
            Self::PolicyDefined => "policy_defined",
            Self::PolicyDeleted => "policy_deleted",
            Self::PolicyBound => "policy_bound",
            Self::PolicyAltered => "policy_altered",
            Self::ClusterConfigured => "cluster_configured",
            Self::QuotaChanged => "quota_changed",
            Self::LossAccepted => "loss_accepted",
            Self::GroupReset => "group_moved",
            Self::RecordSkipped => "record_skipped",
            Self::GroupDeleted => "group_deleted",
            Self::MemberEvicted => "member_evicted",
            Self::TransactionAborted => "transaction_aborted",
            Self::NodeDrained => "node_drained",
            Self::NodeUndrained => "node_undrained",
            Self::NodeRemoved => "node_removed",
            Self::RingResharded => "ring_resharded",
            Self::VnodesRebalanced => "vnodes_rebalanced",
            Self::FlagEnabled => "flag_enabled",
            Self::UpgradeFinalized => "upgrade_finalized",
            Self::PasswordHashesExported => "password_hashes_exported",
            Self::TopicExported => "topic_exported",
            Self::TopicRestored => "topic_restored",
            Self::TierChanged => "tier_changed",
            Self::ConfigValidationFailed => "config_validation_failed",
        }
    }
}

/// A requested change, held until its outcome is known and can be audited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    kind: Kind,
    object: String,
    details: Vec<(&'static str, Value)>,
}

impl Change {
    /// Describes the change that `request` would make, or returns `None` if the request is not audited.
    pub fn from_request(request: &Request) -> Option<Self> {
        match request {
            Request::Wire(request) | Request::AtLeader(request) => Self::from_wire(request),
            Request::DeleteCheckedGroup { topic, group, .. } => {
                Self::from_wire(&wire::Request::DeleteGroup {
                    topic: topic.clone(),
                    group: group.clone(),
                    force: false,
                })
            }
            Request::Kafka(request) => Self::from_kafka(request),
            // The actor is the target.
            Request::SetPassword { change: NewPassword::Own { .. }, .. } => Some(Self::password_changed(b"")),
            Request::SetPassword { change, .. } => Some(Self::of_password(change)),
            Request::DefinePolicy { name, policy } => {
                // The policy's spread attribute is client-supplied, so it is truncated too.
                let settings = Value::from(broker::api::policy::settings(policy)).to_string();
                Some(
                    Self::new(Kind::PolicyDefined, name)
                        .with("policy", to_bounded_string(settings.as_bytes())),
                )
            }
            Request::Produce(_)
            | Request::Fetch(_)
            | Request::Subscribe(_)
            | Request::OpenStream(_)
            | Request::AckStream { .. }
            | Request::RewindStream { .. }
            | Request::CloseStream { .. }
            | Request::CheckAdmin
            | Request::CheckProduce { .. }
            | Request::CheckDeleteGroup { .. }
            | Request::Overview(_) => None,
        }
    }

    fn from_kafka(request: &KafkaRequest) -> Option<Self> {
        match request {
            KafkaRequest::Scram(scram::Request::Alter { user, changes }) => Some(
                changes.verifiers.iter().fold(Self::password_changed(user), |change, (mechanism, new)| {
                    change.with(mechanism.name(), if new.is_some() { "set" } else { "deleted" })
                }),
            ),
            KafkaRequest::Import(request) => Self::from_import(request),
            KafkaRequest::Groups(groups::Request::Group(request)) => Self::from_group(request),
            KafkaRequest::ShareOffsets(share_offsets::Request::OnRow(row, op)) => {
                Self::from_share_row(row, op)
            }
            KafkaRequest::Admin(admin::Request::DeleteTopic(topic, _)) => {
                Some(Self::new(Kind::TopicDeleted, topic.as_str().as_bytes()))
            }
            KafkaRequest::Admin(admin::Request::ConfigureIf { topic, changes, .. }) => {
                let topic = Some(topic.as_str().to_owned().into());
                Self::from_wire(&wire::Request::AlterTopic { topic, settings: changes.clone() })
            }
            KafkaRequest::Admin(admin::Request::Place(topic, changes)) => {
                use broker::api::kafka::assignments::Change as Asked;
                let asked = changes.iter().map(|(partition, change)| match change {
                    Asked::Reassign { target, .. } => {
                        format!(
                            "{partition}={}",
                            Vec::from_iter(target.iter().map(ToString::to_string)).join(",")
                        )
                    }
                    Asked::Cancel => format!("{partition}=cancel"),
                    Asked::ElectPreferred => format!("{partition}=elect"),
                });
                let asked = to_bounded_string(asked.collect::<Vec<_>>().join(" ").as_bytes());
                Some(Self::new(Kind::TopicAltered, topic.as_str().as_bytes()).with("assignments", asked))
            }
            KafkaRequest::Fetch(fetch::Request::DeleteRecords { topic, partitions }) => {
                let offsets = partitions.iter().map(|(partition, below)| match below {
                    Some(below) => format!("{partition}={below}"),
                    None => format!("{partition}=end"),
                });
                let below = to_bounded_string(offsets.collect::<Vec<_>>().join(" ").as_bytes());
                Some(Self::new(Kind::RecordsDeleted, topic.as_str().as_bytes()).with("below", below))
            }
            KafkaRequest::Admin(_)
            | KafkaRequest::Scram(scram::Request::Describe(_))
            | KafkaRequest::Groups(_)
            | KafkaRequest::Offsets(_)
            | KafkaRequest::Share(_)
            | KafkaRequest::ShareOffsets(_)
            | KafkaRequest::Transactions(_)
            | KafkaRequest::Produce(_)
            | KafkaRequest::Fetch(_) => None,
        }
    }

    /// Appends are not audited, like those of producers.
    fn from_import(import::Request { topic, source, op }: &import::Request) -> Option<Self> {
        use wire::import::Step;
        let import::Op::Step(step) = op else { return None };
        let change = |kind| Self::new(kind, topic.as_str().as_bytes()).with("source", source.as_str());
        Some(match step {
            Step::Create { starts, dry_run: false, .. } => {
                change(Kind::TopicCreated).with("partitions", starts.len())
            }
            Step::Trim { .. } => change(Kind::RecordsDeleted),
            Step::SetOffsets { group, .. }
            | Step::SetShareStarts { group, .. }
            | Step::SetShareProgress { group, .. } => {
                change(Kind::GroupReset).with("group", to_bounded_string(group))
            }
            Step::ConfigureGroup { group, settings } => Self::new(Kind::ClusterConfigured, b"")
                .with("group", to_bounded_string(group))
                .with("settings", describe_changes(settings)),
            Step::Finish | Step::ForceFinish => change(Kind::TopicAltered).with("importing", false),
            Step::Grow { total } => change(Kind::TopicAltered).with("partitions", *total),
            Step::Report { settings, .. } if !settings.0.is_empty() => {
                change(Kind::TopicAltered).with("settings", describe_changes(settings))
            }
            Step::Report { report, .. } => {
                change(Kind::TopicAltered).with("stopped", report.stop.as_ref()?.cause.name())
            }
            Step::AddRules { rules, .. } => Self::for_rules(Kind::AclGranted, rules),
            Step::RemoveRules { rules, .. } => Self::for_rules(Kind::AclRevoked, rules),
            Step::Create { .. } | Step::Ends | Step::Read { .. } | Step::Jump { .. } => return None,
        })
    }

    /// A group's deletion also sends a native request for each of its topics.
    fn from_group(request: &groups::GroupRequest) -> Option<Self> {
        let change = match &request.op {
            GroupOp::Delete => Self::new(Kind::GroupDeleted, b""),
            GroupOp::DeleteOffsets { topic, partitions } if !partitions.is_empty() => {
                Self::new(Kind::GroupReset, topic.as_str().as_bytes())
                    .with("deleted_partitions", to_bounded_string(format!("{partitions:?}").as_bytes()))
            }
            _ => return None,
        };
        Some(change.with("group", to_bounded_string(&request.group)))
    }

    fn from_share_row(row: &share_offsets::Row, op: &share_offsets::Op) -> Option<Self> {
        let topic = row.topic.as_str().as_bytes();
        let change = match op {
            share_offsets::Op::Reset(starts) => Self::new(Kind::GroupReset, topic)
                .with("starts", to_bounded_string(format!("{starts:?}").as_bytes())),
            share_offsets::Op::Delete => Self::new(Kind::GroupDeleted, topic),
            _ => return None,
        };
        Some(change.with("group", to_bounded_string(row.group.as_bytes())))
    }

    /// Has no catch-all arm, so that a new operation does not compile until it is decided here.
    #[warn(clippy::wildcard_enum_match_arm)]
    fn from_wire(request: &wire::Request) -> Option<Self> {
        use wire::Request as Wire;
        let or_none = |name: &Str| to_bounded_string(name.as_deref().unwrap_or(b"none"));
        Some(match request {
            Wire::CreateTopic { topic, keyspace_bits } => {
                Self::named(Kind::TopicCreated, topic).with("keyspace_bits", *keyspace_bits)
            }
            Wire::CreateTopicWith { topic, keyspace_bits, ranges, settings } => {
                Self::named(Kind::TopicCreated, topic)
                    .with("keyspace_bits", *keyspace_bits)
                    .with("ranges", *ranges)
                    .with("settings", describe_changes(settings))
            }
            Wire::AlterTopic { topic, settings } if !settings.0.is_empty() => {
                Self::named(Kind::TopicAltered, topic).with("settings", describe_changes(settings))
            }
            Wire::CreateFixedTopic { topic, partitions, settings, dry_run: false, .. } => {
                Self::named(Kind::TopicCreated, topic)
                    .with("partitions", *partitions)
                    .with("settings", describe_changes(settings))
            }
            Wire::AddPartitions { topic, total, dry_run: false, .. } => {
                Self::named(Kind::TopicAltered, topic).with("partitions", *total)
            }
            Wire::AutoAssign { topic } => {
                Self::named(Kind::TopicAltered, topic).with("assignments", "automatic")
            }
            Wire::MakeElastic { topic } => Self::named(Kind::TopicAltered, topic).with("kind", "elastic"),
            Wire::PinTopic { topic, pinned } => {
                Self::named(Kind::TopicAltered, topic).with("pinned", *pinned)
            }
            Wire::ForceSplitRange { topic, range } => {
                Self::named(Kind::RangeSplit, topic).with("range", range.to_string()).with("force", true)
            }
            Wire::SealTopic { topic } => Self::named(Kind::TopicSealed, topic),
            Wire::UndeleteTopic { topic, id, force } => Self::named(Kind::TopicUndeleted, topic)
                .with("id", id.map(|id| id.to_string()))
                .with("force", *force),
            Wire::PurgeTopic { topic, id, force } => Self::named(Kind::TopicPurged, topic)
                .with("id", id.map(|id| id.to_string()))
                .with("force", *force),
            Wire::DeleteTopic { topic } => Self::named(Kind::TopicDeleted, topic),
            Wire::ForceDeleteTopic { topic } => Self::named(Kind::TopicDeleted, topic).with("force", true),
            Wire::SplitRange { topic, range } => {
                Self::named(Kind::RangeSplit, topic).with("range", range.to_string())
            }
            Wire::MergeRanges { topic, a, b } => {
                Self::named(Kind::RangesMerged, topic).with("ranges", format!("{a},{b}"))
            }
            Wire::ResetGroup(reset) if !reset.dry_run => {
                Self::named(Kind::GroupReset, &reset.topic).with("group", text(&reset.group))
            }
            Wire::ResetPartition { reset, partition, .. } if !reset.dry_run => {
                Self::named(Kind::GroupReset, &reset.topic)
                    .with("group", text(&reset.group))
                    .with("partition", partition.to_string())
            }
            Wire::Redeliver(request) if !request.dry_run => Self::named(Kind::GroupReset, &request.topic)
                .with("group", text(&request.group))
                .with("letters", request.letters.len() as u64),
            Wire::SkipRecord { topic, group, id } => {
                Self::named(Kind::RecordSkipped, topic).with("group", text(group)).with("record", text(id))
            }
            Wire::DeleteGroup { topic, group, .. } => {
                Self::named(Kind::GroupDeleted, topic).with("group", text(group))
            }
            Wire::AbortTransaction { id, number } => {
                Self::named(Kind::TransactionAborted, id).with("number", *number)
            }
            Wire::EvictMember { topic, group, member } => Self::named(Kind::MemberEvicted, topic)
                .with("group", text(group))
                .with("member", text(member)),
            Wire::SetPermissions { username, permissions } => Self::named(Kind::PermissionsChanged, username)
                .with_permissions(parse_permissions(permissions).ok()?),
            Wire::DeleteUser { username } => Self::named(Kind::UserDeleted, username),
            Wire::SetRole { username, role } => {
                Self::named(Kind::RoleChanged, username).with("role", or_none(role))
            }
            Wire::GrantAcl(grant) => Self::for_grant(Kind::AclGranted, grant),
            Wire::AddRules { rules } => Self::for_rules(Kind::AclGranted, rules),
            Wire::RemoveRules { rules } => Self::for_rules(Kind::AclRevoked, rules),
            Wire::RevokeAcl(grant) => Self::for_grant(Kind::AclRevoked, grant),
            Wire::UnlockUser { username, address: None } => Self::named(Kind::AccountUnlocked, username),
            Wire::UnlockUser { username, address } => {
                Self::named(Kind::AccountUnlocked, username).with("address", text(address))
            }
            Wire::Configure { scope, settings, dry_run: false } if !settings.0.is_empty() => {
                let action = match scope {
                    ConfigScope::Cluster => Self::new(Kind::ClusterConfigured, b""),
                    ConfigScope::Broker(broker) => {
                        Self::new(Kind::ClusterConfigured, b"").with("broker", text(broker))
                    }
                    ConfigScope::Group(group) => {
                        Self::new(Kind::ClusterConfigured, b"").with("group", text(group))
                    }
                    ConfigScope::Policy(name) => Self::named(Kind::PolicyAltered, name),
                    ConfigScope::Topic(topic) => Self::named(Kind::TopicAltered, topic),
                };
                action.with("settings", describe_changes(settings))
            }
            Wire::SetQuota { entity, rates, dry_run: false } => {
                Self::new(Kind::QuotaChanged, entity.to_string().as_bytes())
                    .with("settings", describe_changes(rates))
            }
            Wire::AcceptGaps { topic, gaps } => {
                let gaps = gaps.iter().map(|gap| format!("{}:{}-{}", gap.range.0, gap.start, gap.end));
                Self::named(Kind::LossAccepted, topic).with("gaps", Vec::from_iter(gaps).join(","))
            }
            Wire::AcceptLoss { topic, loss } => {
                let action = Self::named(Kind::LossAccepted, topic);
                match *loss {
                    types::AcceptedLoss::Nothing => action.with("withdrawn", true),
                    types::AcceptedLoss::Objects { round } => action.with("round", round),
                    types::AcceptedLoss::Batches { token } => action.with("token", token),
                }
            }
            Wire::DeletePolicy { name, force } => {
                Self::named(Kind::PolicyDeleted, name).with("force", *force)
            }
            Wire::BindTopicPolicy { topic, name } => {
                Self::named(Kind::PolicyBound, topic).with("policy", or_none(name))
            }
            Wire::ChangeNode { node, change, dry_run: false } => {
                let of_node = |kind| Self::new(kind, node.to_string().as_bytes());
                match change {
                    NodeChange::Drain => of_node(Kind::NodeDrained),
                    NodeChange::Shrink => of_node(Kind::NodeDrained).with("shrink", true),
                    NodeChange::Undrain => of_node(Kind::NodeUndrained),
                    NodeChange::Remove => of_node(Kind::NodeRemoved),
                    NodeChange::ForceRemove => of_node(Kind::NodeRemoved).with("force", true),
                }
            }
            Wire::Reshard { to, dry_run: false } => Self::new(Kind::RingResharded, b"").with("vnodes", *to),
            Wire::Rebalance { dry_run: false } => Self::new(Kind::VnodesRebalanced, b""),
            Wire::EnableFlag { flag, dry_run: false } => Self::named(Kind::FlagEnabled, flag),
            Wire::Tier(step) => Self::of_tier(step),
            Wire::FinalizeUpgrade => Self::new(Kind::UpgradeFinalized, b""),
            Wire::Backup(step) => return Self::of_backup(step),
            // Dry runs, and empty lists of settings.
            Wire::AlterTopic { .. }
            | Wire::Configure { .. }
            | Wire::ResetGroup(_)
            | Wire::ResetPartition { .. }
            | Wire::CreateFixedTopic { dry_run: true, .. }
            | Wire::AddPartitions { dry_run: true, .. }
            | Wire::SetQuota { dry_run: true, .. }
            | Wire::ChangeNode { dry_run: true, .. }
            | Wire::Reshard { dry_run: true, .. }
            | Wire::EnableFlag { dry_run: true, .. }
            | Wire::Rebalance { dry_run: true } => return None,
            // What producers and consumers send. A consumer may try to create its group each time that it starts.
            Wire::Produce(_)
            | Wire::Fetch(_)
            | Wire::Commit(_)
            | Wire::Subscribe(_)
            | Wire::StreamAck(_)
            | Wire::LeaveGroup { .. }
            | Wire::ProduceBatch(_)
            | Wire::FetchBatches(_)
            | Wire::NewProducer { .. }
            | Wire::ProduceIdempotent(_)
            | Wire::ProducePartition { .. }
            | Wire::FetchCompressed(_)
            | Wire::OpenStream(_)
            | Wire::AckStream { .. }
            | Wire::CloseStream { .. }
            | Wire::CreateGroup(_)
            | Wire::RewindStream { .. }
            | Wire::ImportAppend(_) => return None,
            // The connection records logins.
            Wire::Auth { .. }
            | Wire::MtlsAuth
            | Wire::TokenAuth { .. }
            | Wire::ResumeSession { .. }
            | Wire::Hello { .. } => return None,
            // These are audited as the requests that the driver makes of them.
            Wire::CreateUser { .. }
            | Wire::CreateUserWithRole { .. }
            | Wire::ImportUser { .. }
            | Wire::ChangePassword { .. }
            | Wire::ChangeOwnPassword { .. }
            | Wire::DefinePolicy { .. }
            | Wire::Import { .. } => return None,
            // Reads.
            Wire::ListUsers
            | Wire::ListAcls { .. }
            | Wire::ListUsersV2
            | Wire::GetPolicy { .. }
            | Wire::ListPolicies
            | Wire::ListTopics { .. }
            | Wire::MeasureTopics { .. }
            | Wire::DescribeTopic { .. }
            | Wire::SeekTime { .. }
            | Wire::ListGroups { .. }
            | Wire::DescribeGroup { .. }
            | Wire::ListUsersPage { .. }
            | Wire::ClusterStatus { .. }
            | Wire::DescribeRing { .. }
            | Wire::ListSegments { .. }
            | Wire::Explain(_)
            | Wire::ListFlags
            | Wire::Routes { .. }
            | Wire::GroupLag { .. }
            | Wire::ListRules { .. }
            | Wire::CheckAccess(_)
            | Wire::DescribeUsers { .. }
            | Wire::UpgradeStatus { .. }
            | Wire::DescribeLayout { .. }
            | Wire::FetchSpan(_)
            | Wire::ClusterTime
            | Wire::NodeNames
            | Wire::NodeLoads
            | Wire::PreviewRetention(_)
            | Wire::PreviewPolicy { .. }
            | Wire::DescribeConfig { .. }
            | Wire::PreviewConfigure { .. }
            | Wire::ListQuotas
            | Wire::ListGaps { .. }
            | Wire::ListClients(_)
            | Wire::DescribeSetup { .. }
            | Wire::DescribeKafkaGroup { .. }
            | Wire::FetchRecord { .. }
            | Wire::SeekRecord { .. }
            | Wire::ListPartitions { .. }
            | Wire::FetchOffset { .. }
            | Wire::NextRecords { .. }
            | Wire::GroupProgress { .. }
            | Wire::DescribeShareGroup { .. }
            | Wire::Redeliver(_)
            | Wire::ListGroupStates { .. }
            | Wire::ListTransactions { .. }
            | Wire::DescribeWithheld { .. }
            | Wire::ListTrash { .. }
            | Wire::TierStatus => return None,
        })
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    fn of_backup(step: &wire::backup::Request) -> Option<Self> {
        use wire::backup::Request as Step;
        Some(match step {
            Step::PasswordHashes => Self::new(Kind::PasswordHashesExported, b""),
            Step::Export { topic } => Self::new(Kind::TopicExported, topic),
            // A cut has every topic. No topic can have this name.
            Step::BeginCut => Self::new(Kind::TopicExported, b"*"),
            Step::PollCut { .. } | Step::ReadCut { .. } | Step::EndCut { .. } => return None,
            Step::Publish { topic, .. } => Self::new(Kind::TopicRestored, topic),
            Step::ConfigureGroup { group, settings, dead_letter_user } => {
                Self::new(Kind::ClusterConfigured, b"")
                    .with("group", text(&Some(group.clone())))
                    .with("settings", describe_changes(settings))
                    .with("dead_letter_user", text(&Some(dead_letter_user.clone())))
            }
            // Nobody sees what these store until its topic is published.
            Step::Place { .. } | Step::Stage { .. } | Step::StageProducers { .. } => return None,
            // A pause ends by itself.
            Step::PauseCompaction { .. } | Step::PauseCommits { .. } | Step::ResumeCommits { .. } => {
                return None;
            }
            // Reads.
            Step::Topics
            | Step::ReachableTopics { .. }
            | Step::Read { .. }
            | Step::ReadObject { .. }
            | Step::GapEnd { .. }
            | Step::Producers { .. }
            | Step::PreviewExpiry { .. }
            | Step::FindKafkaReader { .. }
            | Step::CheckRoom { .. } => return None,
        })
    }

    fn of_tier(step: &wire::tier::Request) -> Self {
        use wire::tier::Request as R;
        let new = |step: &str, object: &[u8]| Self::new(Kind::TierChanged, object).with("step", step);
        // A location is refused if it has credentials, and the log must not show them.
        let at = |step, name: &str| new(step, name.rsplit('@').next().unwrap_or_default().as_bytes());
        match step {
            R::Enable { location, without_delete } => {
                at("enable", location).with("without_delete", *without_delete)
            }
            R::Disable => new("disable", b""),
            R::BackUpNow => new("backup", b""),
            R::Recall { topic } => new("recall", topic.as_deref().unwrap_or_default()),
            R::TakeOver { location, .. } => at("take_over", location.as_deref().unwrap_or_default()),
            R::FinishTakeOver => new("finish_take_over", b""),
            R::DropManifest { round } => new("drop_manifest", b"").with("round", *round),
        }
    }

    pub fn of_password(change: &NewPassword) -> Self {
        let created =
            |permissions| Self::new(Kind::UserCreated, change.username()).with_permissions(permissions);
        match change {
            NewPassword::Create { permissions, .. } => created(*permissions),
            NewPassword::CreateWithRole { permissions, role, .. } => {
                created(*permissions).with("role", role.as_deref().map(to_bounded_string))
            }
            NewPassword::Change { username } | NewPassword::Own { username } => {
                Self::password_changed(username)
            }
        }
    }

    fn with_permissions(self, permissions: broker::Permissions) -> Self {
        let granted: Vec<String> = permission_names(permissions).iter().map(text).collect();
        self.with("permissions", granted.join(","))
    }

    pub(crate) fn password_changed(username: &[u8]) -> Self {
        Self::new(Kind::PasswordChanged, username)
    }

    fn for_grant(kind: Kind, Acl { username, operation, pattern }: &Acl) -> Self {
        Self::named(kind, username).with("operation", text(operation)).with("pattern", text(pattern))
    }

    fn for_rules(kind: Kind, rules: &[types::acl::Rule]) -> Self {
        const LISTED_MAX: usize = 100;
        let listed = rules.iter().take(LISTED_MAX).map(|rule| to_bounded_string(rule.to_string().as_bytes()));
        let first = rules.first().map_or("", |rule| rule.user().unwrap_or(&rule.principal));
        Self::new(kind, first.as_bytes())
            .with("count", rules.len())
            .with("rules", Vec::from_iter(listed).join("; "))
    }

    fn named(kind: Kind, object: &Str) -> Self {
        Self::new(kind, object.as_deref().unwrap_or_default())
    }

    fn new(kind: Kind, object: &[u8]) -> Self {
        Self { kind, object: to_bounded_string(object), details: Vec::new() }
    }

    fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.details.push((key, value.into()));
        self
    }

    /// Writes the audit record for a request that the core replied to.
    pub fn log_reply(&self, actor: &str, client: IpAddr, action: &str, reply: &Reply) {
        if self.kind == Kind::AccessDenied && !matches!(reply, Reply::Failed(Reason::PermissionDenied)) {
            return;
        }
        let cleared = if let Reply::Ok(Payload::Unlocked(count)) = reply { Some(*count) } else { None };
        let passed = matches!(reply, Reply::Ok(Payload::Skipped(None))).then_some(true);
        let event = self.event(actor, client, action, failure_reason(reply));
        event.with("cleared_ips", cleared).with("already_passed", passed).emit();
    }

    /// Writes the audit record for a request that was refused before it reached the core.
    pub fn log_refusal(&self, actor: &str, client: IpAddr, action: &str, reason: Reason) {
        self.event(actor, client, action, Some(reason)).emit();
    }

    fn event<'a>(
        &self,
        actor: &'a str,
        client: IpAddr,
        action: &'a str,
        reason: Option<Reason>,
    ) -> Event<'a> {
        let Self { kind, object, details } = self;
        let action = match kind {
            Kind::AccountUnlocked if details.is_empty() => "unlock_all_ips",
            Kind::AccountUnlocked => "unlock_account",
            _ => action,
        };
        let event = Event::new(*kind, action).user(actor).client(client).failure(reason.map(Reason::as_str));
        let event = event.with("target", (!object.is_empty()).then_some(object.as_str()));
        details.iter().fold(event, |event, (key, value)| event.with(key, value.clone()))
    }
}

fn text(name: &Str) -> String {
    to_bounded_string(name.as_deref().unwrap_or_default())
}

fn failure_reason(reply: &Reply) -> Option<Reason> {
    // A deletion counts as done if any partition's succeeded.
    if let Reply::Kafka(reply) = reply
        && let KafkaReply::Fetch(fetch::Reply::Offsets { results, .. }) = &**reply
        && results.iter().all(Result::is_err)
    {
        let is_unknown = results.contains(&Err(fetch::Error::Unavailable));
        return Some(if is_unknown { Reason::Timeout } else { Reason::InvalidOperation });
    }
    match reply {
        Reply::Failed(reason) => Some(*reason),
        Reply::Ok(Payload::Tier(wire::tier::Response::Refused(_))) => Some(Reason::InvalidOperation),
        Reply::Kafka(reply) => {
            if let KafkaReply::ShareOffsets(share_offsets::Reply::Failed(error)) = &**reply {
                return Some(match error {
                    share_offsets::Error::Unknown => Reason::Timeout,
                    share_offsets::Error::NoTopic => Reason::NoSuchTopic,
                    share_offsets::Error::NoRow | share_offsets::Error::WrongKind => Reason::NoSuchGroup,
                    share_offsets::Error::InvalidOffset => Reason::InvalidOperation,
                    _ => Reason::Unavailable,
                });
            }
            let KafkaReply::Groups(GroupReply::Failed(error)) = &**reply else { return None };
            Some(match error {
                GroupError::Denied => Reason::PermissionDenied,
                GroupError::NonEmpty | GroupError::Subscribed => Reason::GroupActive,
                GroupError::UnknownPartition => Reason::NoSuchTopic,
                _ => Reason::Unavailable,
            })
        }
        _ => None,
    }
}

fn describe_changes(settings: &wire::request::SettingChanges) -> String {
    let pairs = settings
        .0
        .iter()
        .map(|(name, value)| [&name[..], value.as_deref().unwrap_or(b"default")].join(&b'='));
    to_bounded_string(&pairs.collect::<Vec<_>>().join(&b' '))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::config::LogFormat;
    use crate::telemetry::{FIELD_BYTES_MAX, capture};

    /// Runs `action` and returns the JSON log lines it emitted.
    fn capture_logs(action: impl FnOnce()) -> Vec<serde_json::Value> {
        capture(LogFormat::Json, action).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn bytes(text: &'static str) -> Str {
        Some(text.into())
    }

    #[test]
    fn a_cut_is_an_export_of_every_topic() {
        let begin = wire::Request::Backup(wire::backup::Request::BeginCut);
        let change = Change::from_request(&Request::Wire(begin)).unwrap();
        assert!(change.kind == Kind::TopicExported && change.object == "*");
    }

    #[test]
    fn record_has_every_field_on_success_and_failure() {
        let grant = Acl { username: bytes("ann"), operation: bytes("produce"), pattern: bytes("orders.*") };
        let change = Change::from_request(&Request::Wire(wire::Request::GrantAcl(grant))).unwrap();
        let client: IpAddr = "192.0.2.7".parse().unwrap();
        let lines = capture_logs(|| {
            change.log_reply("root", client, "grant_acl", &Reply::DONE);
            change.log_reply("eve", client, "grant_acl", &Reply::Failed(Reason::PermissionDenied));
        });
        let fields = |line: &serde_json::Value| {
            [
                "target",
                "message",
                "event_type",
                "actor",
                "client",
                "action",
                "result",
                "reason",
                "object",
                "detail",
            ]
            .map(|name| line[name].as_str().unwrap().to_owned())
        };
        let common = ["grant_acl", "ann", "operation=produce pattern=orders.*"];
        assert_eq!(
            fields(&lines[0]),
            [
                "audit",
                "audit",
                "acl_granted",
                "root",
                "192.0.2.7",
                common[0],
                "success",
                "",
                common[1],
                common[2]
            ]
        );
        assert_eq!(lines[1]["result"], "failure");
        assert_eq!(lines[1]["reason"], "permission_denied");
        assert_eq!(lines[1]["actor"], "eve");
    }

    #[test]
    fn passwords_are_omitted_and_client_input_is_truncated() {
        let hash = "$argon2id$secret".into();
        let long: Vec<u8> = "\u{e9}".repeat(5000).into_bytes();
        let create = Request::SetPassword {
            change: NewPassword::Create {
                username: long.into(),
                permissions: broker::Permissions { produce: true, ..Default::default() },
            },
            hash,
        };
        let change = Change::from_request(&create).unwrap();
        assert!(!format!("{change:?}").contains("secret"));
        assert_eq!(change.object.len(), FIELD_BYTES_MAX);
        assert_eq!(change.details, [("permissions", Value::from("produce"))]);
        let lines = capture_logs(|| {
            let actor = "x".repeat(1000);
            Event::new(Kind::AuthFailure, "authenticate").user(&actor).emit();
        });
        assert_eq!(lines[0]["actor"].as_str().unwrap().len(), FIELD_BYTES_MAX);
        assert_eq!(lines[0]["client"], "unknown");
    }

    #[test]
    fn reads_and_dry_runs_are_not_audited() {
        assert_eq!(Change::from_request(&Request::CheckAdmin), None);
        for users in [wire::Request::ListUsers, wire::Request::ListUsersPage { after: None, max: 0 }] {
            assert_eq!(Change::from_request(&Request::Wire(users)), None);
        }
        let list = wire::Request::ListTopics { prefix: None, after: None, max: 0 };
        assert_eq!(Change::from_request(&Request::Wire(list)), None);
        let drain = |dry_run| {
            let node = types::NodeId(7);
            let change = NodeChange::Drain;
            Change::from_request(&Request::Wire(wire::Request::ChangeNode { node, change, dry_run }))
        };
        assert_eq!(drain(true), None);
        assert_eq!(drain(false).unwrap().kind, Kind::NodeDrained);
    }

    #[test]
    fn event_type_names_are_unique() {
        let mut names: Vec<&str> = Kind::ALL.iter().map(|kind| kind.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Kind::ALL.len());
    }
}
