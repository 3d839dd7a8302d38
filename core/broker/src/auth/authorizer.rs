//! Decides whether a session may perform an operation on a resource, for every protocol. The first that applies wins:
//!
//! 1. A revoked session may do nothing, and one with the `admin` permission everything.
//! 2. A deny rule forbids, also one under the other name of the session's certificate.
//! 3. An allow rule, a global permission or a role permits.
//! 4. Any account may use and describe an open group or transactional id. Its coordinator has further checks.
//!
//! Every decision reads the current metadata.

use metadata::cluster::Matches;
use types::acl::{GrantKind, Operations, ResourceType, Rule};
use wire::access::Basis;

use super::access::session_user;
use crate::api::session::{Operation, Permissions, Resource, Role, Session};
use crate::context::Context;
use crate::metadata::Catalog;

pub(crate) fn authorize(
    ctx: &Context,
    session: &Session,
    operation: Operation,
    resource: Resource<'_>,
) -> bool {
    decide(ctx, session, operation, resource).allows()
}

pub(super) fn decide(
    ctx: &Context,
    session: &Session,
    operation: Operation,
    resource: Resource<'_>,
) -> Basis {
    Rights::of(ctx, session, resource).decide(operation, least_role(operation, resource))
}

/// For a request that another role may make than its operation suggests. Kafka's `Alter` on the cluster, for one,
/// covers both moving replicas and changing ACLs.
pub(crate) fn authorize_with_role(
    ctx: &Context,
    session: &Session,
    operation: Operation,
    resource: Resource<'_>,
    role: Role,
) -> bool {
    Rights::of(ctx, session, resource).permits(operation, Some(role))
}

/// Like [`authorize`], but only the `admin` permission and rules count.
pub(crate) fn is_granted(
    ctx: &Context,
    session: &Session,
    operation: Operation,
    resource: Resource<'_>,
) -> bool {
    let Matches { allowed, denied, .. } = Rights::of(ctx, session, resource).rules;
    allowed.contains(operation) && !denied.contains(operation)
}

/// Like [`is_granted`], but a rule that is only part of a wider native grant does not count.
pub(super) fn is_explicit(
    ctx: &Context,
    session: &Session,
    operation: Operation,
    resource: Resource<'_>,
) -> bool {
    let Matches { explicit, denied, .. } = Rights::of(ctx, session, resource).rules;
    explicit.contains(operation) && !denied.contains(operation)
}

/// Whether a deny rule stops the session, or it was revoked.
pub(crate) fn is_denied(
    ctx: &Context,
    session: &Session,
    operation: Operation,
    resource: Resource<'_>,
) -> bool {
    Rights::of(ctx, session, resource).rules.denied.contains(operation)
}

/// Whether a rule or a role shows the group or transactional id, also while another user has it.
pub(crate) fn monitors(ctx: &Context, session: &Session, resource: Resource<'_>) -> bool {
    Rights { is_open: false, ..Rights::of(ctx, session, resource) }
        .permits(Operation::Describe, Some(Role::Viewer))
}

/// Whether the operation is authorized on some topic, which need not exist.
pub(crate) fn authorize_any_topic(ctx: &Context, session: &Session, operation: Operation) -> bool {
    sample_topics(&ctx.meta, session)
        .any(|name| authorize(ctx, session, operation, Resource::Topic(name.as_bytes())))
}

pub(crate) fn authorize_every_topic(ctx: &Context, session: &Session, operation: Operation) -> bool {
    sample_topics(&ctx.meta, session)
        .all(|name| authorize(ctx, session, operation, Resource::Topic(name.as_bytes())))
}

/// A name for each set of topics that the session's rules treat alike. No topic has the name that stands for a
/// prefix, so only the rules that cover the whole prefix match it.
fn sample_topics(meta: &Catalog, session: &Session) -> impl Iterator<Item = String> {
    let names = topic_patterns(meta, session).into_iter().map(|rule| match rule.prefix() {
        Some(prefix) => format!("{prefix}\0"),
        None => rule.name.to_string(),
    });
    std::iter::once(String::new()).chain(names)
}

/// A rule for each pattern that can decide about the session's access to a topic. A pattern may repeat.
pub(crate) fn topic_patterns<'a>(meta: &'a Catalog, session: &Session) -> Vec<&'a Rule> {
    let mut patterns = Vec::new();
    for name in session.names() {
        patterns.extend(meta.cluster().rules().patterns_of(name, ResourceType::Topic));
    }
    patterns
}

/// What Kafka's responses report as the authorized operations.
pub(crate) fn operations(ctx: &Context, session: &Session, resource: Resource<'_>) -> Operations {
    let rights = Rights::of(ctx, session, resource);
    let mut permitted = Operations::NONE;
    for &operation in resource.kind().operations() {
        if rights.permits(operation, least_role(operation, resource)) {
            permitted.insert(Operations::of(&[operation]));
        }
    }
    permitted
}

/// No role gives access to records.
fn least_role(operation: Operation, resource: Resource<'_>) -> Option<Role> {
    use Operation as O;
    match (resource, operation) {
        (_, O::Describe | O::DescribeConfigs) => Some(Role::Viewer),
        (Resource::Topic(_), O::Create | O::Delete | O::Alter)
        | (Resource::Group(_), O::Delete | O::AlterConfigs)
        | (Resource::Cluster, O::Create) => Some(Role::Operator),
        (Resource::Topic(_), O::AlterConfigs)
        | (Resource::Cluster, O::Alter | O::AlterConfigs | O::ClusterAction) => Some(Role::Admin),
        _ => None,
    }
}

/// Everything that bears on one session and one resource.
struct Rights {
    kind: ResourceType,
    rules: Matches,
    permissions: Permissions,
    role: Option<Role>,
    is_open: bool,
}

impl Rights {
    fn of(ctx: &Context, session: &Session, resource: Resource<'_>) -> Self {
        let kind = resource.kind();
        let mut rights = Self {
            kind,
            rules: Matches::default(),
            permissions: Permissions::default(),
            role: None,
            is_open: false,
        };
        let Some(user) = session_user(&ctx.meta, session) else {
            rights.rules.denied = Operations::ALL;
            return rights;
        };
        if user.permissions.admin {
            rights.permissions = user.permissions;
            rights.rules.allowed = Operations::ALL;
            rights.rules.explicit = Operations::ALL;
            return rights;
        }
        let table = ctx.meta.cluster().rules();
        rights.rules = table.matches(&session.user, session.address, resource);
        if let Some(other_name) = session.other_name() {
            rights.rules.denied.insert(table.matches(other_name, session.address, resource).denied);
        }
        rights.role = user.role;
        if !ctx.rt.config.settings().acl_strict {
            rights.permissions = user.permissions;
        }
        rights.is_open = matches!(kind, ResourceType::Group | ResourceType::TransactionalId)
            && session.revision != Session::NO_ACCOUNT
            && !ctx.rt.config.settings().group_acl_strict
            && !rights.rules.is_named
            && !table.reserves(resource);
        rights
    }

    fn permits(&self, operation: Operation, least_role: Option<Role>) -> bool {
        self.decide(operation, least_role).allows()
    }

    fn decide(&self, operation: Operation, least_role: Option<Role>) -> Basis {
        if self.permissions.admin {
            Basis::AdminPermission
        } else if self.rules.denied.contains(operation) {
            Basis::DenyRule
        } else if self.rules.allowed.contains(operation) {
            Basis::AllowRule
        } else if least_role.is_some() && self.role >= least_role {
            Basis::Role
        } else if !self.needs_no_rule(operation) {
            Basis::NoRule
        } else if self.is_open {
            Basis::Open
        } else {
            Basis::GlobalPermission
        }
    }

    fn needs_no_rule(&self, operation: Operation) -> bool {
        use Operation as O;
        let Permissions { produce, consume, .. } = self.permissions;
        let comes_with =
            |grant: GrantKind| operation == O::Describe || grant.operations().contains(&operation);
        match self.kind {
            ResourceType::Topic => {
                produce && comes_with(GrantKind::Produce) || consume && comes_with(GrantKind::Consume)
            }
            ResourceType::Group => {
                self.is_open && matches!(operation, O::Read | O::Describe | O::DescribeConfigs)
            }
            ResourceType::TransactionalId => self.is_open && matches!(operation, O::Write | O::Describe),
            ResourceType::Cluster => produce && operation == O::IdempotentWrite,
            ResourceType::DelegationToken | ResourceType::User => false,
        }
    }
}
