//! Users, ACL entries and lockouts.
//!
//! Roles, permissions and operations are held as text, so that the CLI can print those of a newer broker. The
//! enums list the known values for the OpenAPI document.

use serde::{Deserialize, Serialize};
use types::TopicName;
use types::acl::{Effect, GrantKind, Host, Operation, ResourceType, Rule, USER_PREFIX};
use types::collections::SortedSet;
use utoipa::ToSchema;
use wire::access::{Basis, Decision};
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

/// Whether a user may perform an operation, and why.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AccessDecision {
    pub allowed: bool,
    /// `admin_permission`, `deny_rule`, `allow_rule`, `role`, `global_permission`, `open` or `no_rule`.
    pub decided_by: String,
    #[schema(required)]
    pub rule: Option<AclRule>,
    pub explanation: String,
    /// What could make the answer differ from the expected one.
    pub notes: Vec<String>,
}

impl From<Decision> for AccessDecision {
    fn from(Decision { basis, rule, notes }: Decision) -> Self {
        let (code, cause) = match basis {
            Basis::AdminPermission => ("admin_permission", "the admin permission beats every rule"),
            Basis::DenyRule => ("deny_rule", "a rule forbids it"),
            Basis::AllowRule => ("allow_rule", "a rule permits it"),
            Basis::Role => ("role", "the user's role permits it"),
            Basis::GlobalPermission => ("global_permission", "a global permission of the user covers it"),
            Basis::Open => ("open", "no rule reserves this name, so it is open to every account"),
            Basis::NoRule => ("no_rule", "no rule, role or global permission covers it"),
        };
        let explanation = match &rule {
            Some(rule @ Rule { grant: Some(grant), .. }) => format!("a {grant} grant permits it: {rule}"),
            Some(rule) => format!("{cause}: {rule}"),
            None => cause.to_owned(),
        };
        let rule = rule.as_ref().map(AclRule::from);
        Self { allowed: basis.allows(), decided_by: code.to_owned(), rule, explanation, notes }
    }
}

/// A principal that is copied from a list must not be taken for another user's name.
pub fn user_of(typed: &str) -> &str {
    typed.strip_prefix(USER_PREFIX).unwrap_or(typed)
}

/// The broker stores what Kafka does, but a mistyped deny rule would only seem to protect something.
pub fn check_can_match(rule: &Rule) -> Result<(), String> {
    rule.validate().map_err(|error| error.to_string())?;
    if rule.user().is_none_or(str::is_empty) {
        return Err("the principal must be `User:` followed by a name or by `*`".to_owned());
    }
    if Host::parse(&rule.host) == Host::Nobody {
        return Err("the host must be an IP address or a network, not a name".to_owned());
    }
    let operations = rule.resource.operations();
    if rule.operation != Operation::All && !operations.contains(&rule.operation) {
        let names = Vec::from_iter(operations.iter().map(ToString::to_string));
        return Err(format!("a {} has only these operations: all, {}", rule.resource, names.join(", ")));
    }
    let names_topics =
        matches!(rule.prefix(), Some("" | "." | "..")) || TopicName::new(rule.name.as_bytes()).is_ok();
    if rule.resource == ResourceType::Topic && !names_topics {
        return Err("no topic can match: give one name or one prefix".to_owned());
    }
    Ok(())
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
    // Clients that do not log in neither need an account nor use one. See `anonymous_warning`.
    if username == types::acl::ANONYMOUS {
        return None;
    }
    let user = page.users.first().map(|details| User::from(details.user.clone()));
    let Some(user) = user.filter(|user| user.username == username) else {
        // A certificate's subject, such as `CN=billing`, needs no account.
        return (!username.contains('=')).then(|| format!("there is no user {username:?} yet"));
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

/// A question about `User:ANONYMOUS`, whose answer [`anonymous_warning`] reads.
#[must_use]
pub fn anonymous_question() -> wire::access::Question {
    wire::access::Question {
        user: types::acl::ANONYMOUS.to_owned(),
        address: None,
        operation: types::acl::Operation::Describe,
        resource_type: types::acl::ResourceType::Topic,
        name: "any".to_owned(),
    }
}

/// Why rules for `User:ANONYMOUS` bind nobody on the node that answered [`anonymous_question`], if that is so.
#[must_use]
pub fn anonymous_warning(decision: &wire::access::Decision) -> Option<&str> {
    let note = decision.notes.iter().find(|note| note.starts_with("Rules for ANONYMOUS"))?;
    Some(note.trim_end_matches('.'))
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
