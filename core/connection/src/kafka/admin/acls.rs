//! Kafka's ACL requests. Each makes its changes with one command.
//!
//! Kafka has no field for the grant that a rule belongs to. Rules that differ only in that are shown as one ACL, and
//! are deleted together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use interface::api::kafka::admin::Request;
use kafka::messages::create_acls_request::AclCreation;
use kafka::messages::create_acls_response::AclCreationResult;
use kafka::messages::delete_acls_request::DeleteAclsFilter;
use kafka::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use kafka::{ErrorCode, string};
use types::acl::{Effect, Filter, Operation, PatternType, Resource, ResourceType, Rule};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, limits};
use wire::Reason;

use super::{Call, Failure, RETRY_MS_MAX, ask, change, deadline, each, ensure, status};

/// In a filter, selects every resource type, pattern type, operation or permission.
const ANY: i8 = 1;
/// As a filter's pattern type, selects the patterns that match its name.
const MATCH: i8 = 2;
/// The approximate memory of an ACL in a response, without its strings.
const ACL_BYTES: usize = 150;
/// Each rule takes the core thread time to index, however short it is.
const CHANGED_MAX: usize = 10_000;

pub(in crate::kafka) async fn describe_acls(cx: &Call, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let mut found = select(cx, filter, false, &AtomicUsize::new(0)).await;
    let bytes = found.iter().flatten().map(response_bytes).sum();
    if let Err(reason) = cx.reserve(bytes).await {
        found = Err(reason.into());
    }
    let (code, message) = status(&found);
    let resources = cx.compute(bytes, move || by_resource(found.unwrap_or_default())).await;
    DescribeAclsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_resources(resources)
}

fn by_resource(rules: Vec<Rule>) -> Vec<DescribeAclsResource> {
    let mut resources = SortedMap::new();
    for rule in as_acls(rules) {
        let resource =
            resources.entry((rule.resource, rule.name.clone(), rule.pattern)).or_insert_with(|| {
                DescribeAclsResource::default()
                    .with_resource_type(rule.resource.code())
                    .with_resource_name(string(&*rule.name))
                    .with_pattern_type(rule.pattern.code())
            });
        resource.acls.push(
            AclDescription::default()
                .with_principal(string(&*rule.principal))
                .with_host(string(&*rule.host))
                .with_operation(rule.operation.code())
                .with_permission_type(rule.effect.code()),
        );
    }
    resources.into_values().collect()
}

pub(in crate::kafka) async fn create_acls(cx: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let permitted = cx.authorize(Operation::Alter, Resource::Cluster).await.map_err(failure);
    let parsed =
        Vec::from_iter(request.creations.iter().map(|acl| permitted.clone().and_then(|()| parse_rule(acl))));
    let rules = Vec::from_iter(parsed.iter().flatten().cloned());
    let added = if rules.is_empty() {
        Ok(())
    } else {
        apply(cx, rules, |rules| wire::Request::AddRules { rules }).await
    };
    let results = parsed.into_iter().map(|rule| {
        let (code, message) = status(&rule.and(added.clone()));
        AclCreationResult::default().with_error_code(code).with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

pub(in crate::kafka) async fn delete_acls(cx: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let selected_bytes = AtomicUsize::new(0);
    let selected = match cx.authorize(Operation::Alter, Resource::Cluster).await {
        Ok(()) => each(request.filters, |filter| select(cx, filter, true, &selected_bytes)).await,
        Err(reason) => vec![Err(failure(reason)); request.filters.len()],
    };
    let removed = remove(cx, &selected).await;
    let describe = |rule: Rule| {
        DeleteAclsMatchingAcl::default()
            .with_error_message(None)
            .with_resource_type(rule.resource.code())
            .with_resource_name(string(&*rule.name))
            .with_pattern_type(rule.pattern.code())
            .with_principal(string(&*rule.principal))
            .with_host(string(&*rule.host))
            .with_operation(rule.operation.code())
            .with_permission_type(rule.effect.code())
    };
    let results = selected.into_iter().map(|rules| {
        let rules = rules.and_then(|rules| removed.clone().map(|()| rules));
        let (code, message) = status(&rules);
        DeleteAclsFilterResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_matching_acls(as_acls(rules.unwrap_or_default()).into_iter().map(describe).collect())
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}

async fn remove(cx: &Call, selected: &[Result<Vec<Rule>, Failure>]) -> Result<(), Failure> {
    let mut bytes = 0;
    let mut rules = SortedSet::new();
    for rule in selected.iter().flatten().flatten() {
        bytes += response_bytes(rule);
        rules.insert(rule.clone());
    }
    if rules.is_empty() {
        return Ok(());
    }
    cx.reserve(bytes).await?;
    apply(cx, Vec::from_iter(rules), |rules| wire::Request::RemoveRules { rules }).await
}

async fn apply(cx: &Call, rules: Vec<Rule>, request: fn(Vec<Rule>) -> wire::Request) -> Result<(), Failure> {
    // The node's refusal could not be told from that of a full table.
    let fits = rules.len() <= CHANGED_MAX
        && rules.iter().map(Rule::encoded_len).sum::<usize>() <= limits::ACL_CHANGE_BYTES_MAX;
    ensure(
        fits,
        ErrorCode::InvalidRequest,
        "A request changes at most 10000 ACLs, or 2 MiB. Send fewer at a time.",
    )?;
    change(cx, deadline(cx, RETRY_MS_MAX), request(rules)).await.map_err(failure)
}

/// `selected_bytes` counts for all filters of a request, each of which could select the whole table.
async fn select(
    cx: &Call,
    filter: DeleteAclsFilter,
    to_delete: bool,
    selected_bytes: &AtomicUsize,
) -> Result<Vec<Rule>, Failure> {
    let filter = parse_filter(&filter)?;
    let mut rules = Vec::new();
    let mut after = None;
    loop {
        let request = Request::Rules { filter: Box::new(filter.clone()), after, to_delete };
        let page = ask!(cx, request, Rules).map_err(failure)?;
        let bytes: usize = page.rules.iter().map(Rule::encoded_len).sum();
        let fits = selected_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= limits::ACL_BYTES_MAX;
        ensure(fits, ErrorCode::InvalidRequest, "The filters select too many ACLs. Send fewer at a time.")?;
        rules.extend(page.rules);
        after = page.next;
        if after.is_none() {
            return Ok(rules);
        }
    }
}

/// Rules that differ only in their grant are adjacent.
fn as_acls(mut rules: Vec<Rule>) -> Vec<Rule> {
    for rule in &mut rules {
        rule.grant = None;
    }
    rules.dedup();
    rules
}

fn response_bytes(rule: &Rule) -> usize {
    ACL_BYTES + rule.encoded_len()
}

fn parse_rule(acl: &AclCreation) -> Result<Rule, Failure> {
    let rule = Rule {
        principal: acl.principal.as_str().into(),
        resource: known("resourceType", acl.resource_type, ResourceType::from_code)?,
        name: acl.resource_name.as_str().into(),
        pattern: known("patternType", acl.resource_pattern_type, PatternType::from_code)?,
        operation: known("operation", acl.operation, Operation::from_code)?,
        effect: known("permissionType", acl.permission_type, Effect::from_code)?,
        host: acl.host.as_str().into(),
        grant: None,
    };
    rule.validate().map_err(|error| Failure::new(ErrorCode::InvalidRequest, &error.to_string()))?;
    Ok(rule)
}

fn parse_filter(asked: &DeleteAclsFilter) -> Result<Filter, Failure> {
    let mut filter = Filter {
        principal: asked.principal_filter.as_deref().map(Arc::from),
        resource: known_or_any("resourceType", asked.resource_type_filter, ResourceType::from_code)?,
        operation: known_or_any("operation", asked.operation, Operation::from_code)?,
        effect: known_or_any("permissionType", asked.permission_type, Effect::from_code)?,
        host: asked.host_filter.as_deref().map(Arc::from),
        ..Filter::default()
    };
    let name = asked.resource_name_filter.as_deref().map(Arc::from);
    if asked.pattern_type_filter == MATCH {
        filter.covering = name;
    } else {
        filter.name = name;
        filter.pattern = known_or_any("patternType", asked.pattern_type_filter, PatternType::from_code)?;
    }
    Ok(filter)
}

fn known<T>(field: &str, code: i8, parse: fn(i8) -> Option<T>) -> Result<T, Failure> {
    parse(code).ok_or_else(|| Failure::new(ErrorCode::InvalidRequest, &format!("Invalid {field} {code}")))
}

fn known_or_any<T>(field: &str, code: i8, parse: fn(i8) -> Option<T>) -> Result<Option<T>, Failure> {
    if code == ANY { Ok(None) } else { known(field, code, parse).map(Some) }
}

fn failure(reason: Reason) -> Failure {
    match reason {
        Reason::PermissionDenied => Failure::new(
            ErrorCode::ClusterAuthorizationFailed,
            "Cluster authorization failed. Listing ACLs needs Describe on the cluster, and changing them Alter.",
        ),
        // The rules themselves have been validated.
        Reason::InvalidAcl => Failure::new(ErrorCode::PolicyViolation, "The table of ACLs is full."),
        Reason::LastAdministrator => {
            Failure::new(ErrorCode::PolicyViolation, "These ACLs would lock out the last administrator.")
        }
        _ => reason.into(),
    }
}
