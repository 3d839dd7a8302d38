//! The audit log: one event per login, session change or administrative request, including denied ones.
//!
//! This file lists the event types and describes requests. Events never contain passwords or whole tokens.
//! Like the log stream, the outputs are global to the process. See `docs/operators/audit-log.md`.

mod event;
mod output;

use std::net::IpAddr;

use broker::{AclGrant, AdminRequest, ClusterRequest, PolicyRequest, Reply, Request, UserRequest};
use serde_json::Value;
use wire::Reason;
use wire::request::NodeChange;

pub(crate) use self::event::{Event, count};
pub(crate) use self::output::{Settings, dropped_events, flush, start};
use crate::telemetry::{to_bounded_string, truncate};

/// The type of an audit event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    AuthSuccess,
    AuthFailure,
    AuthLockout,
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
    TopicDeleted,
    RangeSplit,
    RangesMerged,
    PolicyDefined,
    PolicyDeleted,
    PolicyBound,
    GroupReset,
    GroupDeleted,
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
    ConfigValidationFailed,
}

impl Kind {
    pub(crate) const ALL: [Self; 39] = [
        Self::AuthSuccess,
        Self::AuthFailure,
        Self::AuthLockout,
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
        Self::TopicDeleted,
        Self::RangeSplit,
        Self::RangesMerged,
        Self::PolicyDefined,
        Self::PolicyDeleted,
        Self::PolicyBound,
        Self::GroupReset,
        Self::GroupDeleted,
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
        Self::ConfigValidationFailed,
    ];

    /// The name used in audit records and metric labels.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::AuthSuccess => "auth_success",
            Self::AuthFailure => "auth_failure",
            Self::AuthLockout => "auth_lockout",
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
            Self::TopicDeleted => "topic_deleted",
            Self::RangeSplit => "range_split",
            Self::RangesMerged => "ranges_merged",
            Self::PolicyDefined => "policy_defined",
            Self::PolicyDeleted => "policy_deleted",
            Self::PolicyBound => "policy_bound",
            Self::GroupReset => "group_moved",
            Self::GroupDeleted => "group_deleted",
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
            Self::ConfigValidationFailed => "config_validation_failed",
        }
    }
}

/// A requested change, held until its outcome is known and can be audited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    kind: Kind,
    object: String,
    details: Vec<(&'static str, Value)>,
}

impl Change {
    /// Describes the change that `request` would make, or returns `None` if the request is not audited.
    pub(crate) fn from_request(request: &Request) -> Option<Self> {
        match request {
            Request::CreateTopic { topic, keyspace_bits } => {
                Some(Self::for_topic(Kind::TopicCreated, topic).with("keyspace_bits", *keyspace_bits))
            }
            Request::Admin(admin) => Self::from_admin(admin),
            Request::Users(users) => Self::from_users(users),
            Request::Cluster(request) => Self::from_cluster(request),
            Request::Backup(step) => Self::from_backup(step),
            Request::Policies(request) => Self::from_policies(request),
            Request::Produce(_)
            | Request::NewProducer { .. }
            | Request::Routes { .. }
            | Request::Fetch(_)
            | Request::Commit(_)
            | Request::LeaveGroup(_)
            | Request::Subscribe(_)
            | Request::OpenStream(_)
            | Request::AckStream { .. }
            | Request::CloseStream { .. }
            | Request::StreamAck(_) => None,
        }
    }

    fn from_backup(step: &wire::backup::Request) -> Option<Self> {
        use wire::backup::Request as Step;
        match step {
            Step::PasswordHashes => Some(Self::new(Kind::PasswordHashesExported, b"")),
            Step::Export { topic } => Some(Self::new(Kind::TopicExported, topic)),
            Step::Publish { topic, .. } => Some(Self::new(Kind::TopicRestored, topic)),
            Step::Topics | Step::Read { .. } | Step::Place { .. } | Step::Stage { .. } => None,
        }
    }

    fn from_admin(admin: &AdminRequest) -> Option<Self> {
        match admin {
            AdminRequest::SealTopic { topic } => Some(Self::for_topic(Kind::TopicSealed, topic)),
            AdminRequest::DeleteTopic { topic } => Some(Self::for_topic(Kind::TopicDeleted, topic)),
            AdminRequest::SplitRange { topic, range } => {
                Some(Self::for_topic(Kind::RangeSplit, topic).with("range", range.to_string()))
            }
            AdminRequest::MergeRanges { topic, a, b } => {
                Some(Self::for_topic(Kind::RangesMerged, topic).with("ranges", format!("{a},{b}")))
            }
            // Like a first commit, which is not audited either.
            AdminRequest::CreateGroup(_) => None,
            AdminRequest::ResetGroup(reset) if reset.dry_run => None,
            AdminRequest::ResetGroup(reset) => Some(
                Self::for_topic(Kind::GroupReset, &reset.topic)
                    .with("group", to_bounded_string(reset.group.as_deref().unwrap_or_default())),
            ),
            AdminRequest::DeleteGroup { topic, group } => Some(
                Self::for_topic(Kind::GroupDeleted, topic)
                    .with("group", to_bounded_string(group.as_deref().unwrap_or_default())),
            ),
            AdminRequest::ListTopics { .. }
            | AdminRequest::DescribeTopic { .. }
            | AdminRequest::Layout { .. }
            | AdminRequest::SeekTime { .. }
            | AdminRequest::ListGroups { .. }
            | AdminRequest::GroupLag { .. }
            | AdminRequest::DescribeGroup { .. } => None,
        }
    }

    fn from_users(users: &UserRequest) -> Option<Self> {
        match users {
            UserRequest::Create { username, permissions, .. } => {
                Some(Self::user_created(username, *permissions))
            }
            UserRequest::Import { username, permissions, role, .. } => Some(
                Self::user_created(username, *permissions)
                    .with("role", role.as_deref().map(to_bounded_string)),
            ),
            UserRequest::SetPermissions { username, permissions } => {
                Some(Self::new(Kind::PermissionsChanged, username).with_permissions(*permissions))
            }
            // The actor is the target.
            UserRequest::ChangeOwnPassword { .. } => Some(Self::password_changed(b"")),
            UserRequest::Delete { username } => Some(Self::new(Kind::UserDeleted, username)),
            UserRequest::ChangePassword { username, .. } => Some(Self::password_changed(username)),
            UserRequest::SetRole { username, role } => {
                let role = to_bounded_string(role.as_deref().unwrap_or(b"none"));
                Some(Self::new(Kind::RoleChanged, username).with("role", role))
            }
            UserRequest::Grant(grant) => Some(Self::for_grant(Kind::AclGranted, grant)),
            UserRequest::Revoke(grant) => Some(Self::for_grant(Kind::AclRevoked, grant)),
            UserRequest::Unlock { username, address } => {
                let change = Self::new(Kind::AccountUnlocked, username);
                Some(match address {
                    Some(address) => change.with("address", truncate(address)),
                    None => change,
                })
            }
            UserRequest::CheckAdmin
            | UserRequest::List
            | UserRequest::ListRoles
            | UserRequest::Describe { .. }
            | UserRequest::ListPage { .. }
            | UserRequest::ListGrants { .. } => None,
        }
    }

    fn from_policies(request: &PolicyRequest) -> Option<Self> {
        match request {
            PolicyRequest::Define { name, policy } => {
                // The policy's spread attribute is client-supplied, so it is truncated too.
                let settings = serde_json::Value::from(crate::tcp::policy_settings(policy));
                let description = to_bounded_string(settings.to_string().as_bytes());
                Some(Self::new(Kind::PolicyDefined, name).with("policy", description))
            }
            PolicyRequest::Delete { name, force } => {
                Some(Self::new(Kind::PolicyDeleted, name).with("force", *force))
            }
            PolicyRequest::Bind { topic, name } => {
                let name = to_bounded_string(name.as_deref().unwrap_or(b"none"));
                Some(Self::for_topic(Kind::PolicyBound, topic).with("policy", name))
            }
            PolicyRequest::Get { .. } | PolicyRequest::List => None,
        }
    }

    /// Dry runs change nothing and are not audited.
    fn from_cluster(request: &ClusterRequest) -> Option<Self> {
        match request {
            ClusterRequest::ChangeNode { node, change, dry_run: false } => {
                let (kind, forced) = match change {
                    NodeChange::Drain => (Kind::NodeDrained, false),
                    NodeChange::Undrain => (Kind::NodeUndrained, false),
                    NodeChange::Remove => (Kind::NodeRemoved, false),
                    NodeChange::ForceRemove => (Kind::NodeRemoved, true),
                };
                let change = Self::new(kind, node.to_string().as_bytes());
                Some(if forced { change.with("force", true) } else { change })
            }
            ClusterRequest::Reshard { to, dry_run: false } => {
                Some(Self::new(Kind::RingResharded, b"").with("vnodes", *to))
            }
            ClusterRequest::Rebalance { dry_run: false } => Some(Self::new(Kind::VnodesRebalanced, b"")),
            ClusterRequest::EnableFlag { flag, dry_run: false } => {
                Some(Self::new(Kind::FlagEnabled, flag.as_deref().unwrap_or_default()))
            }
            ClusterRequest::FinalizeUpgrade => Some(Self::new(Kind::UpgradeFinalized, b"")),
            ClusterRequest::Status { .. }
            | ClusterRequest::UpgradeStatus { .. }
            | ClusterRequest::ListFlags
            | ClusterRequest::Rebalance { dry_run: true }
            | ClusterRequest::EnableFlag { dry_run: true, .. }
            | ClusterRequest::ChangeNode { dry_run: true, .. }
            | ClusterRequest::Ring { .. }
            | ClusterRequest::Segments { .. }
            | ClusterRequest::Explain(_)
            | ClusterRequest::Reshard { dry_run: true, .. } => None,
        }
    }

    pub(crate) fn user_created(username: &[u8], permissions: broker::Permissions) -> Self {
        Self::new(Kind::UserCreated, username).with_permissions(permissions)
    }

    fn with_permissions(self, permissions: broker::Permissions) -> Self {
        let broker::Permissions { admin, produce, consume } = permissions;
        let all = [("admin", admin), ("produce", produce), ("consume", consume)];
        let granted: Vec<&str> = all.iter().filter(|(_, granted)| *granted).map(|(name, _)| *name).collect();
        self.with("permissions", granted.join(","))
    }

    pub(crate) fn password_changed(username: &[u8]) -> Self {
        Self::new(Kind::PasswordChanged, username)
    }

    fn for_grant(kind: Kind, grant: &AclGrant) -> Self {
        let (operation, pattern) = (to_bounded_string(&grant.operation), to_bounded_string(&grant.pattern));
        let change = Self::new(kind, &grant.username);
        change.with("operation", operation).with("pattern", pattern)
    }

    fn for_topic(kind: Kind, topic: &Option<bytes::Bytes>) -> Self {
        Self::new(kind, topic.as_deref().unwrap_or_default())
    }

    fn new(kind: Kind, object: &[u8]) -> Self {
        Self { kind, object: to_bounded_string(object), details: Vec::new() }
    }

    fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.details.push((key, value.into()));
        self
    }

    /// Writes the audit record for a request that the core replied to.
    pub(crate) fn log_reply(&self, actor: &str, client: IpAddr, action: &str, reply: &Reply) {
        let cleared = if let Reply::Unlocked(count) = reply { Some(*count) } else { None };
        self.event(actor, client, action, failure_reason(reply)).with("cleared_ips", cleared).emit();
    }

    /// Writes the audit record for a request that was refused before it reached the core.
    pub(crate) fn log_refusal(&self, actor: &str, client: IpAddr, action: &str, reason: Reason) {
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

fn failure_reason(reply: &Reply) -> Option<Reason> {
    if let Reply::Failed(reason) = reply { Some(*reason) } else { None }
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

    fn bytes(text: &'static str) -> bytes::Bytes {
        bytes::Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn record_has_every_field_on_success_and_failure() {
        let grant =
            AclGrant { username: bytes("ann"), operation: bytes("produce"), pattern: bytes("orders.*") };
        let change = Change::from_request(&Request::Users(UserRequest::Grant(grant))).unwrap();
        let client: IpAddr = "192.0.2.7".parse().unwrap();
        let lines = capture_logs(|| {
            change.log_reply("root", client, "grant_acl", &Reply::Done);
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
        let create = UserRequest::Create {
            username: long.into(),
            hash,
            permissions: broker::Permissions { produce: true, ..Default::default() },
        };
        let change = Change::from_request(&Request::Users(create)).unwrap();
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
        for users in
            [UserRequest::CheckAdmin, UserRequest::List, UserRequest::ListPage { after: None, max: 0 }]
        {
            assert_eq!(Change::from_request(&Request::Users(users)), None);
        }
        let list = AdminRequest::ListTopics { prefix: None, after: None, max: 0 };
        assert_eq!(Change::from_request(&Request::Admin(list)), None);
        let drain = |dry_run| {
            let (node, change) = (types::NodeId(7), NodeChange::Drain);
            Change::from_request(&Request::Cluster(ClusterRequest::ChangeNode { node, change, dry_run }))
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
