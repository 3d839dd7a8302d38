//! Users, ACL entries and lockouts.
//!
//! Roles, permissions and operations are held as text, so that the CLI can print those of a newer broker. The
//! enums list the known values for the OpenAPI document.

use serde::{Deserialize, Serialize};
use types::acl::{Effect, GrantKind, Rule};
use types::collections::SortedSet;
use utoipa::ToSchema;
use wire::response;

use crate::lossy;

/// What a user may do over HTTP. Each role includes the ones before it. None gives access to records.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Viewer,
    Operator,
    Admin,
}

/// A permission on all topics. `admin` also includes every role.
#[derive(Clone, Copy, Debug, ToSchema)]
#[schema(rename_all = "snake_case")]
pub enum Permission {
    Admin,
    Produce,
    Consume,
}

/// What an ACL entry allows.
#[derive(Clone, Copy, Debug, ToSchema)]
#[schema(rename_all = "snake_case")]
pub enum AclOperation {
    Produce,
    Consume,
    Manage,
    Group,
    Create,
    Describe,
    DescribeConfigs,
    DescribeGroup,
    DescribeCluster,
    DescribeGroupConfigs,
    DescribeClusterConfigs,
    IdempotentWrite,
    Transaction,
    DescribeTransaction,
}

/// A user account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct User {
    pub username: String,
    #[schema(value_type = Vec<Permission>)]
    pub permissions: Vec<String>,
    #[schema(value_type = Option<Role>, required)]
    pub role: Option<String>,
}

impl From<response::UserV2> for User {
    fn from(user: response::UserV2) -> Self {
        Self {
            username: text(user.username),
            permissions: user.permissions.into_iter().map(text).collect(),
            role: user.role.as_deref().map(lossy),
        }
    }
}

/// Allows one operation on the matching topics or consumer groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct AclEntry {
    #[schema(value_type = AclOperation)]
    pub operation: String,
    /// A topic or group name, or a prefix followed by `*`.
    pub resource: String,
}

impl From<response::Grant> for AclEntry {
    fn from(grant: response::Grant) -> Self {
        Self { operation: text(grant.operation), resource: text(grant.pattern) }
    }
}

/// An ACL rule, in Kafka's model.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AclRule {
    /// `allow` or `deny`.
    pub effect: String,
    /// `User:*` stands for every user.
    pub principal: String,
    /// Such as `read`, `alter_configs` or `all`.
    pub operation: String,
    /// Such as `topic`, `group`, `transactional_id` or `cluster`.
    pub resource_type: String,
    /// `literal` or `prefixed`.
    pub pattern_type: String,
    /// The literal name `*` matches every resource.
    pub name: String,
    /// The client's IP address or network, or `*`.
    pub host: String,
    /// The grant that this rule is a part of.
    #[schema(required)]
    pub grant: Option<String>,
}

impl From<&Rule> for AclRule {
    fn from(rule: &Rule) -> Self {
        Self {
            effect: rule.effect.to_string(),
            principal: rule.principal.to_string(),
            operation: rule.operation.to_string(),
            resource_type: rule.resource.to_string(),
            pattern_type: rule.pattern.to_string(),
            name: rule.name.to_string(),
            host: rule.host.to_string(),
            grant: rule.grant.map(|grant| grant.to_string()),
        }
    }
}

/// Those of `rules` that the user's grants do not stand for.
pub fn rules_beyond(username: &str, grants: &[AclEntry], rules: Vec<Rule>) -> SortedSet<Rule> {
    let mut rules = SortedSet::from_iter(rules);
    for grant in grants {
        for part in rules_of(username, &grant.operation, &grant.resource) {
            rules.remove(&part);
        }
    }
    rules
}

/// Names one of the user's `rules` that works against a change: a deny rule after a grant, or an allow rule after
/// a revocation.
pub fn rule_warning(rules: &[Rule], against: Effect, operation: &str, pattern: &str) -> Option<String> {
    let main = rules_of("", operation, pattern).into_iter().next()?;
    let rule = rules.iter().find(|rule| {
        rule.effect == against
            && rule.resource == main.resource
            && rule.operations().contains(main.operation)
            && rule.covers(&main.name)
    })?;
    Some(format!("another rule still applies: {rule}"))
}

fn rules_of(username: &str, operation: &str, pattern: &str) -> Vec<Rule> {
    GrantKind::from_name(operation).and_then(|kind| kind.rules(username, pattern).ok()).unwrap_or_default()
}

/// Says why granting or revoking `operation` does not change what `username` may do, if that is so.
///
/// `page` is a `describe_users` response that starts at `username`.
pub fn acl_warning(page: &response::UserDetailsPage, username: &str, operation: &str) -> Option<String> {
    let user = page.users.first().map(|details| User::from(details.user.clone()));
    let Some(user) = user.filter(|user| user.username == username) else {
        return Some(format!("there is no user {username:?} yet"));
    };
    let covers =
        |permission: &&String| *permission == "admin" || (*permission == operation && !page.acl_strict);
    let permission = user.permissions.iter().find(covers)?;
    let resource = if operation.contains("group") { "group" } else { "topic" };
    Some(format!(
        "{username:?} has the global {permission} permission, which covers every {resource}, so ACL entries \
         do not limit this user until that permission is removed"
    ))
}

/// A user name that may not log in from one address, after too many failures.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Lockout {
    /// The name that was tried. There may be no such user.
    pub username: String,
    pub ip: String,
    pub failures: u32,
    /// When the lockout ends, in Unix milliseconds.
    pub locked_until_ms: u64,
}

fn text(string: wire::Str) -> String {
    lossy(&string.unwrap_or_default())
}
