//! The audit log: one fixed-format record per login or administrative change.
//!
//! Every record has the target `audit`, the message `audit` and the same fields, so a log collector can
//! filter and parse them:
//!
//! | field | content |
//! |---|---|
//! | `event_type` | a stable name from [`Kind::as_str`] |
//! | `actor` | the username, or `unknown` |
//! | `client` | the client's IP address |
//! | `action` | the operation |
//! | `result` | `success` or `failure` |
//! | `reason` | the failure reason; empty on success |
//! | `object` | the affected user, topic or node |
//! | `detail` | request arguments, never passwords |
//!
//! Denied requests are audited too. Client-supplied text is truncated. The broker does not store audit
//! records; that is the log collector's job.

use std::fmt::Write;
use std::net::IpAddr;

use broker::{AclGrant, AdminRequest, ClusterRequest, PolicyRequest, Reply, Request, UserRequest};
use wire::Reason;
use wire::request::NodeChange;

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
}

impl Kind {
    pub(crate) const ALL: [Self; 33] = [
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
        }
    }
}

/// A requested change, held until its outcome is known and can be audited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    kind: Kind,
    object: String,
    detail: String,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct AuditRecord<'a> {
    pub(crate) kind: Kind,
    pub(crate) actor: &'a str,
    pub(crate) client: Option<IpAddr>,
    pub(crate) action: &'a str,
    /// The failure reason, or `None` on success.
    pub(crate) failure: Option<&'a str>,
    pub(crate) object: &'a str,
    pub(crate) detail: &'a str,
}

impl AuditRecord<'_> {
    pub(crate) fn write(&self) {
        let Self { kind, actor, action, failure, object, detail, .. } = *self;
        let actor = if actor.is_empty() { "unknown" } else { truncate(actor) };
        let client = self.client.map_or_else(|| "unknown".to_owned(), |client| client.to_string());
        let (event_type, result) = (kind.as_str(), if failure.is_some() { "failure" } else { "success" });
        let (reason, object) = (failure.unwrap_or_default(), truncate(object));
        tracing::info!(
            target: "audit",
            event_type,
            actor,
            client,
            action,
            result,
            reason,
            object,
            detail,
            "audit"
        );
    }
}

impl Change {
    /// Describes the change that `request` would make, or returns `None` if the request is not audited.
    pub(crate) fn from_request(request: &Request) -> Option<Self> {
        match request {
            Request::CreateTopic { topic, keyspace_bits } => Some(
                Self::for_topic(Kind::TopicCreated, topic)
                    .with_detail(|out| write!(out, "keyspace_bits={keyspace_bits}")),
            ),
            Request::Admin(admin) => Self::from_admin(admin),
            Request::Users(users) => Self::from_users(users),
            Request::Cluster(request) => Self::from_cluster(request),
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

    fn from_admin(admin: &AdminRequest) -> Option<Self> {
        match admin {
            AdminRequest::SealTopic { topic } => Some(Self::for_topic(Kind::TopicSealed, topic)),
            AdminRequest::DeleteTopic { topic } => Some(Self::for_topic(Kind::TopicDeleted, topic)),
            AdminRequest::SplitRange { topic, range } => {
                Some(Self::for_topic(Kind::RangeSplit, topic).with_detail(|out| write!(out, "range={range}")))
            }
            AdminRequest::MergeRanges { topic, a, b } => Some(
                Self::for_topic(Kind::RangesMerged, topic).with_detail(|out| write!(out, "ranges={a},{b}")),
            ),
            AdminRequest::ResetGroup(reset) if reset.dry_run => None,
            AdminRequest::ResetGroup(reset) => {
                Some(Self::for_topic(Kind::GroupReset, &reset.topic).with_detail(|out| {
                    write!(out, "group={}", to_bounded_string(reset.group.as_deref().unwrap_or_default()))
                }))
            }
            AdminRequest::DeleteGroup { topic, group, .. } => {
                Some(Self::for_topic(Kind::GroupDeleted, topic).with_detail(|out| {
                    write!(out, "group={}", to_bounded_string(group.as_deref().unwrap_or_default()))
                }))
            }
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
            UserRequest::Delete { username } => Some(Self::new(Kind::UserDeleted, username)),
            UserRequest::ChangePassword { username, .. } => Some(Self::password_changed(username)),
            UserRequest::SetRole { username, role } => {
                let role = to_bounded_string(role.as_deref().unwrap_or(b"none"));
                Some(Self::new(Kind::RoleChanged, username).with_detail(|out| write!(out, "role={role}")))
            }
            UserRequest::Grant(grant) => Some(Self::for_grant(Kind::AclGranted, grant)),
            UserRequest::Revoke(grant) => Some(Self::for_grant(Kind::AclRevoked, grant)),
            UserRequest::Unlock { username, address } => {
                let address = address.as_deref().unwrap_or("all");
                let change = Self::new(Kind::AccountUnlocked, username);
                Some(change.with_detail(|out| write!(out, "address={}", truncate(address))))
            }
            UserRequest::CheckAdmin
            | UserRequest::List
            | UserRequest::ListRoles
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
                Some(
                    Self::new(Kind::PolicyDefined, name)
                        .with_detail(|out| write!(out, "policy={description}")),
                )
            }
            PolicyRequest::Delete { name, force } => {
                Some(Self::new(Kind::PolicyDeleted, name).with_detail(|out| write!(out, "force={force}")))
            }
            PolicyRequest::Bind { topic, name } => {
                let name = to_bounded_string(name.as_deref().unwrap_or(b"none"));
                Some(
                    Self::for_topic(Kind::PolicyBound, topic).with_detail(|out| write!(out, "policy={name}")),
                )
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
                Some(if forced { change.with_detail(|out| write!(out, "force=true")) } else { change })
            }
            ClusterRequest::Reshard { to, dry_run: false } => {
                Some(Self::new(Kind::RingResharded, b"").with_detail(|out| write!(out, "vnodes={to}")))
            }
            ClusterRequest::Rebalance { dry_run: false } => Some(Self::new(Kind::VnodesRebalanced, b"")),
            ClusterRequest::EnableFlag { flag, dry_run: false } => {
                Some(Self::new(Kind::FlagEnabled, flag.as_deref().unwrap_or_default()))
            }
            ClusterRequest::Status { .. }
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
        let broker::Permissions { admin, produce, consume } = permissions;
        let all = [("admin", admin), ("produce", produce), ("consume", consume)];
        let granted: Vec<&str> = all.iter().filter(|(_, granted)| *granted).map(|(name, _)| *name).collect();
        Self::new(Kind::UserCreated, username)
            .with_detail(|out| write!(out, "permissions={}", granted.join(",")))
    }

    pub(crate) fn password_changed(username: &[u8]) -> Self {
        Self::new(Kind::PasswordChanged, username)
    }

    fn for_grant(kind: Kind, grant: &AclGrant) -> Self {
        let (operation, pattern) = (to_bounded_string(&grant.operation), to_bounded_string(&grant.pattern));
        let change = Self::new(kind, &grant.username);
        change.with_detail(|out| write!(out, "operation={operation} pattern={pattern}"))
    }

    fn for_topic(kind: Kind, topic: &Option<bytes::Bytes>) -> Self {
        Self::new(kind, topic.as_deref().unwrap_or_default())
    }

    fn new(kind: Kind, object: &[u8]) -> Self {
        Self { kind, object: to_bounded_string(object), detail: String::new() }
    }

    fn with_detail(mut self, write: impl FnOnce(&mut String) -> std::fmt::Result) -> Self {
        write(&mut self.detail).expect("writing to a String cannot fail");
        self
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Writes the audit record for a request that the core replied to.
    pub(crate) fn log_reply(&self, actor: &str, client: IpAddr, action: &str, reply: &Reply) {
        self.write(actor, client, action, failure_reason(reply));
    }

    /// Writes the audit record for a request that was refused before it reached the core.
    pub(crate) fn log_refusal(&self, actor: &str, client: IpAddr, action: &str, reason: Reason) {
        self.write(actor, client, action, Some(reason));
    }

    fn write(&self, actor: &str, client: IpAddr, action: &str, reason: Option<Reason>) {
        let Self { kind, object, detail } = self;
        let failure = reason.map(Reason::as_str);
        AuditRecord { kind: *kind, actor, client: Some(client), action, failure, object, detail }.write();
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
        assert_eq!((change.object.len(), &*change.detail), (FIELD_BYTES_MAX, "permissions=produce"));
        let lines = capture_logs(|| {
            let actor = "x".repeat(1000);
            let kind = Kind::AuthFailure;
            let failure = Some("invalid_credentials");
            AuditRecord {
                kind,
                actor: &actor,
                client: None,
                action: "auth",
                failure,
                object: "",
                detail: "",
            }
            .write();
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
        assert_eq!(drain(false).unwrap().kind(), Kind::NodeDrained);
    }

    #[test]
    fn event_type_names_are_unique() {
        let mut names: Vec<&str> = Kind::ALL.iter().map(|kind| kind.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Kind::ALL.len());
    }
}
