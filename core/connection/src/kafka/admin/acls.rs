//! Kafka's ACL requests, over our grants.
//!
//! One Kafka operation stands for each grant, which may include others. A lesser operation is one without a grant
//! of its own. It never creates or removes one, and succeeds only if the grants end up as the request says.

use interface::api::kafka::admin::{Cluster, Grant, Pattern, Request};
use interface::api::session::Operation;
use kafka::messages::create_acls_request::AclCreation;
use kafka::messages::create_acls_response::AclCreationResult;
use kafka::messages::delete_acls_request::DeleteAclsFilter as Filter;
use kafka::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use kafka::{ErrorCode, StrBytes};
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::{Call, Failure, RETRY_MS_MAX, ask, bytes, change, deadline, each, ensure, status};

/// In a filter, matches every resource type, pattern type, operation or permission.
pub(super) const ANY: i8 = 1;
pub(super) const ALLOW: i8 = 3;
const WILDCARD: &str = "*";
const CLUSTER_NAME: &str = "kafka-cluster";
const USER: &str = "User:";

// Resource types.
pub(super) const TOPIC: i8 = 2;
pub(super) const GROUP: i8 = 3;
pub(super) const CLUSTER: i8 = 4;
pub(super) const TRANSACTIONAL_ID: i8 = 5;

// Pattern types.
pub(super) const MATCH: i8 = 2;
pub(super) const LITERAL: i8 = 3;
pub(super) const PREFIXED: i8 = 4;

// Operations.
pub(super) const ALL: i8 = 2;
pub(super) const READ: i8 = 3;
pub(super) const WRITE: i8 = 4;
pub(super) const CREATE: i8 = 5;
pub(super) const DELETE: i8 = 6;
pub(super) const ALTER: i8 = 7;
pub(super) const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;
pub(super) const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
pub(super) const IDEMPOTENT_WRITE: i8 = 12;

/// What every user may do on the cluster.
const OPEN_TO_ALL: [i8; 2] = [DESCRIBE_CONFIGS, IDEMPOTENT_WRITE];
/// What `All` stands for. These include the other operations on their resources.
const WIDEST: [Operation; 5] =
    [Operation::Produce, Operation::Consume, Operation::Manage, Operation::Group, Operation::Transaction];
/// Bounds the work of a deletion, which compares each filter with each grant.
const COMPARISONS_MAX: usize = 1_000_000;

/// What a grant is in Kafka's terms.
struct Meaning {
    resource: i8,
    operation: i8,
    includes: &'static [i8],
}

fn meaning(grant: Operation) -> Meaning {
    let (resource, operation, includes): (_, _, &[i8]) = match grant {
        Operation::Produce => (TOPIC, WRITE, &[CREATE, DESCRIBE, DESCRIBE_CONFIGS]),
        Operation::Consume => (TOPIC, READ, &[DESCRIBE, DESCRIBE_CONFIGS]),
        Operation::Manage => (TOPIC, DELETE, &[CREATE, ALTER, ALTER_CONFIGS, DESCRIBE, DESCRIBE_CONFIGS]),
        Operation::Group => (GROUP, READ, &[DELETE, DESCRIBE, DESCRIBE_CONFIGS]),
        Operation::Create => (TOPIC, CREATE, &[]),
        Operation::Describe => (TOPIC, DESCRIBE, &[]),
        Operation::DescribeConfigs => (TOPIC, DESCRIBE_CONFIGS, &[]),
        Operation::DescribeGroup => (GROUP, DESCRIBE, &[]),
        Operation::DescribeCluster => (CLUSTER, DESCRIBE, &[]),
        Operation::DescribeGroupConfigs => (GROUP, DESCRIBE_CONFIGS, &[]),
        Operation::DescribeClusterConfigs => (CLUSTER, DESCRIBE_CONFIGS, &[]),
        Operation::IdempotentWrite => (CLUSTER, IDEMPOTENT_WRITE, &[]),
        Operation::Transaction => (TRANSACTIONAL_ID, WRITE, &[DESCRIBE]),
        Operation::DescribeTransaction => (TRANSACTIONAL_ID, DESCRIBE, &[]),
    };
    Meaning { resource, operation, includes }
}

/// The bit field of authorized operations.
pub(super) fn topic_operations(grants: impl Iterator<Item = Operation>) -> i32 {
    grants.map(meaning).fold(0, |field, it| field | bits(&[it.operation]) | bits(it.includes))
}

pub(super) fn cluster_operations(cluster: &Cluster) -> i32 {
    bits(&OPEN_TO_ALL)
        | if cluster.may_describe { bits(&[DESCRIBE]) } else { 0 }
        | if cluster.is_admin { bits(&[CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, ALTER_CONFIGS]) } else { 0 }
}

fn bits(operations: &[i8]) -> i32 {
    operations.iter().fold(0, |field, operation| field | (1 << operation))
}

/// A Kafka ACL that allows an operation from every host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Acl {
    resource: i8,
    pattern: Pattern,
    user: std::sync::Arc<str>,
    operation: i8,
}

impl Acl {
    fn parse(acl: &AclCreation) -> Result<Self, Failure> {
        let require = |is_valid, message| ensure(is_valid, ErrorCode::InvalidRequest, message);
        let resource = acl.resource_type;
        let operation = acl.operation;
        let name = acl.resource_name.as_str();
        let user = acl.principal.strip_prefix(USER).unwrap_or_default();
        require(acl.permission_type == ALLOW, "Deny rules are not supported.")?;
        require(acl.host.as_str() == WILDCARD, "An ACL cannot be limited to a host.")?;
        require(!user.is_empty() && user != WILDCARD, "The principal must name one user, as User:NAME.")?;
        require(
            matches!(resource, TOPIC | GROUP | TRANSACTIONAL_ID)
                || resource == CLUSTER && name == CLUSTER_NAME,
            "Only topics, groups, transactional ids and the cluster have ACLs.",
        )?;
        // A literal name that ends in a star would otherwise become a prefix.
        let is_name = !name.is_empty() && !name.contains(WILDCARD);
        let pattern = match acl.resource_pattern_type {
            LITERAL if name == WILDCARD || resource == CLUSTER => Pattern::Prefix("".into()),
            LITERAL if is_name => Pattern::Exact(name.into()),
            PREFIXED if is_name && resource != CLUSTER => Pattern::Prefix(name.into()),
            _ => {
                return Err(Failure::new(
                    ErrorCode::InvalidRequest,
                    "The resource name or pattern type is invalid.",
                ));
            }
        };
        Ok(Self { resource, pattern, user: user.into(), operation })
    }

    /// The grants that this ACL stands for. None for a lesser operation.
    fn grants(&self) -> Vec<Grant> {
        self.grants_where(|it| {
            meaning(it).operation == self.operation || self.operation == ALL && WIDEST.contains(&it)
        })
    }

    /// The grants that include this lesser operation.
    fn including_grants(&self) -> Vec<Grant> {
        self.grants_where(|it| meaning(it).includes.contains(&self.operation))
    }

    fn grants_where(&self, fits: impl Fn(Operation) -> bool) -> Vec<Grant> {
        let all = Operation::ALL.into_iter().filter(|it| meaning(*it).resource == self.resource && fits(*it));
        all.map(|operation| Grant { user: self.user.clone(), pattern: self.pattern.clone(), operation })
            .collect()
    }

    fn principal(&self) -> StrBytes {
        kafka::string(format!("{USER}{}", self.user))
    }
}

/// The pattern type and the resource name.
fn kafka_pattern(resource: i8, pattern: &Pattern) -> (i8, &str) {
    match pattern {
        _ if resource == CLUSTER => (LITERAL, CLUSTER_NAME),
        Pattern::Exact(name) => (LITERAL, name),
        Pattern::Prefix(prefix) if prefix.is_empty() => (LITERAL, WILDCARD),
        Pattern::Prefix(prefix) => (PREFIXED, prefix),
    }
}

/// `All` and the lesser operations match only a filter that names them.
fn matching(filter: &Filter, grants: &SortedSet<Grant>) -> Result<SortedSet<Acl>, Failure> {
    let codes =
        [filter.resource_type_filter, filter.pattern_type_filter, filter.operation, filter.permission_type];
    ensure(
        codes.iter().all(|code| *code >= ANY),
        ErrorCode::InvalidRequest,
        "The filter has an unknown element.",
    )?;
    let acl = |grant: &Grant| {
        let Meaning { resource, operation: own, includes } = meaning(grant.operation);
        let operation = if filter.operation == ANY { own } else { filter.operation };
        let acl = Acl { resource, pattern: grant.pattern.clone(), user: grant.user.clone(), operation };
        let has_all = || {
            operation == ALL && resource != CLUSTER && acl.grants().iter().all(|grant| grants.contains(grant))
        };
        (operation == own || includes.contains(&operation) && acl.grants().is_empty() || has_all())
            .then_some(acl)
    };
    Ok(grants.iter().filter(|grant| selects(filter, grant)).filter_map(acl).collect())
}

/// Ignores the operation.
fn selects(filter: &Filter, grant: &Grant) -> bool {
    let (pattern_type, name) = kafka_pattern(meaning(grant.operation).resource, &grant.pattern);
    let is_named = |wanted: &str| match &grant.pattern {
        Pattern::Prefix(prefix)
            if filter.pattern_type_filter == MATCH && meaning(grant.operation).resource != CLUSTER =>
        {
            wanted.starts_with(&**prefix)
        }
        _ => wanted == name,
    };
    [ANY, meaning(grant.operation).resource].contains(&filter.resource_type_filter)
        && [ANY, MATCH, pattern_type].contains(&filter.pattern_type_filter)
        && [ANY, ALLOW].contains(&filter.permission_type)
        && filter.resource_name_filter.as_deref().is_none_or(is_named)
        && filter.principal_filter.as_deref().is_none_or(|it| it.strip_prefix(USER) == Some(&*grant.user))
        && filter.host_filter.as_deref().is_none_or(|host| host == WILDCARD)
}

/// The users that the filters name, or `None` if one matches every user.
fn users_of(filters: &[Filter]) -> Option<SortedSet<String>> {
    let user = |principal: &str| principal.strip_prefix(USER).unwrap_or_default().to_owned();
    filters.iter().map(|filter| filter.principal_filter.as_deref().map(user)).collect()
}

fn failure(reason: Reason) -> Failure {
    match reason {
        Reason::PermissionDenied => {
            Failure::new(ErrorCode::ClusterAuthorizationFailed, "ACL requests need the admin permission.")
        }
        Reason::Unsupported => Failure::new(
            ErrorCode::InvalidRequest,
            "There are too many ACLs; ask for one principal at a time.",
        ),
        _ => reason.into(),
    }
}

/// Fails for a user who may only list them.
async fn grants_to_change(cx: &Call, users: Option<SortedSet<String>>) -> Result<SortedSet<Grant>, Reason> {
    let grants = ask!(cx, Request::Grants(users), Grants)?;
    ask!(cx, Request::Cluster(cx.listener), Cluster)?
        .is_admin
        .then_some(grants)
        .ok_or(Reason::PermissionDenied)
}

/// Grants or revokes what the ACLs stand for, and returns each grant's result.
async fn apply(
    cx: &Call,
    grants: SortedSet<Grant>,
    request: fn(wire::request::Acl) -> wire::Request,
) -> SortedMap<Grant, Result<(), Failure>> {
    let deadline = deadline(cx, RETRY_MS_MAX);
    let send = |grant: Grant| async move {
        let [username, operation, pattern] =
            [&*grant.user, grant.operation.name(), &grant.pattern.to_string()].map(|it| Some(bytes(it)));
        let result = change(cx, deadline, request(wire::request::Acl { username, operation, pattern })).await;
        (grant, result.map_err(failure))
    };
    each(Vec::from_iter(grants), send).await.into_iter().collect()
}

pub(in crate::kafka) async fn describe_acls(cx: &Call, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filters = [Filter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type)];
    let grants = ask!(cx, Request::Grants(users_of(&filters)), Grants).map_err(failure);
    let acls = grants.and_then(|grants| matching(&filters[0], &grants));
    let mut response = DescribeAclsResponse::default();
    (response.error_code, response.error_message) = status(&acls);
    let entry = |acl: &Acl| {
        AclDescription::default()
            .with_principal(acl.principal())
            .with_host(kafka::string(WILDCARD))
            .with_operation(acl.operation)
            .with_permission_type(ALLOW)
    };
    let acls = Vec::from_iter(acls.unwrap_or_default());
    let resources = acls.chunk_by(|a, b| a.resource == b.resource && a.pattern == b.pattern).map(|acls| {
        let (pattern_type, name) = kafka_pattern(acls[0].resource, &acls[0].pattern);
        DescribeAclsResource::default()
            .with_resource_type(acls[0].resource)
            .with_resource_name(kafka::string(name))
            .with_pattern_type(pattern_type)
            .with_acls(acls.iter().map(entry).collect())
    });
    response.with_resources(resources.collect())
}

pub(in crate::kafka) async fn create_acls(cx: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let mut acls: Vec<_> = request.creations.iter().map(Acl::parse).collect();
    // A refused deny rule may have been meant to narrow the others.
    if request.creations.iter().any(|acl| acl.permission_type != ALLOW) {
        acls.fill(Err(Failure::new(
            ErrorCode::InvalidRequest,
            "Deny rules are not supported. No ACL was added.",
        )));
    }
    let grants = acls.iter().flatten().flat_map(Acl::grants).collect();
    let applied = apply(cx, grants, wire::Request::GrantAcl).await;
    let users = acls.iter().flatten().map(|acl| acl.user.to_string()).collect();
    let existing = grants_to_change(cx, Some(users)).await;
    let outcome = |acl: Acl| {
        let grants = acl.grants();
        if !grants.is_empty() {
            return grants.iter().try_for_each(|grant| applied[grant].clone());
        }
        let existing = existing.as_ref().map_err(|reason| failure(*reason))?;
        ensure(
            acl.including_grants().iter().any(|grant| existing.contains(grant)),
            ErrorCode::InvalidRequest,
            "This operation cannot be allowed by itself. On a topic, Delete includes Alter and \
             AlterConfigs. On a group, Read includes Delete. For the cluster, see `malachi user perms`.",
        )
    };
    let results = acls.into_iter().map(|acl| {
        let (code, message) = status(&acl.and_then(outcome));
        AclCreationResult::default().with_error_code(code).with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

pub(in crate::kafka) async fn delete_acls(cx: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let filters = request.filters;
    let existing = grants_to_change(cx, users_of(&filters)).await;
    let matched = Vec::from_iter(filters.iter().map(|filter| match &existing {
        Ok(grants) if grants.len() * filters.len() > COMPARISONS_MAX => Err(failure(Reason::Unsupported)),
        Ok(grants) => matching(filter, grants),
        Err(reason) => Err(failure(*reason)),
    }));
    let grants = matched.iter().flatten().flatten().flat_map(Acl::grants).collect();
    let applied = apply(cx, grants, wire::Request::RevokeAcl).await;
    let outcome = |acl: &Acl| {
        let grants = [acl.grants(), acl.including_grants()].concat();
        let results: Vec<_> = grants.iter().filter_map(|grant| applied.get(grant).cloned()).collect();
        let message = "This operation is part of the user's Read or Delete. Remove that instead.";
        ensure(!results.is_empty(), ErrorCode::InvalidRequest, message)?;
        results.into_iter().collect::<Result<(), Failure>>()
    };
    let entry = |acl: &Acl| {
        let (code, message) = status(&outcome(acl));
        let (pattern_type, name) = kafka_pattern(acl.resource, &acl.pattern);
        DeleteAclsMatchingAcl::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(acl.resource)
            .with_resource_name(kafka::string(name))
            .with_pattern_type(pattern_type)
            .with_principal(acl.principal())
            .with_host(kafka::string(WILDCARD))
            .with_operation(acl.operation)
            .with_permission_type(ALLOW)
    };
    let results = matched.iter().map(|acls| {
        let (code, message) = status(acls);
        let result = DeleteAclsFilterResult::default().with_error_code(code).with_error_message(message);
        result.with_matching_acls(acls.iter().flatten().map(entry).collect())
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}
