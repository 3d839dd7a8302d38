//! DescribeClientQuotas and AlterClientQuotas.

#[cfg(test)]
mod tests;

use std::time::Duration;

use interface::api::kafka::admin::Request;
use kafka::messages::alter_client_quotas_request::EntryData as Alteration;
use kafka::messages::describe_client_quotas_request::ComponentData;
use kafka::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response,
};
use kafka::{ErrorCode, StrBytes};
use types::acl::{Operation, Resource};
use types::collections::SortedMap;
use types::quota::{Entity, Name};
use types::settings::{Changes, Settings};
use types::{Codec, Instant};
use wire::{Payload, Reason};

use super::{
    Call, Failure, RETRY_MS_MAX, ask, change, deadline, distinct, each, ensure, ensure_unique, status,
};

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;
/// The memory of a response's entry, without its names.
const ENTRY_BYTES: usize = 512;

/// The entity types that an entry must have, each with its name unless any will do.
type Filter<'a> = SortedMap<&'a str, Option<Name>>;

pub(in crate::kafka) async fn describe_client_quotas(
    cx: &Call,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let entries = describe(cx, &request).await;
    let (code, message) = status(&entries);
    DescribeClientQuotasResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_entries(entries.ok())
}

async fn describe(cx: &Call, request: &DescribeClientQuotasRequest) -> Result<Vec<EntryData>, Failure> {
    let Payload::Quotas(quotas) = cx.send(wire::Request::ListQuotas).await.map_err(failure)? else {
        return Err(Reason::InternalError.into());
    };
    let filter = parse_filter(&request.components)?;
    let found = Vec::from_iter(quotas.iter().filter(|(entity, _)| is_match(entity, &filter, request.strict)));
    let bytes: usize = found.iter().map(|(entity, _)| ENTRY_BYTES + 2 * entity.encoded_len()).sum();
    cx.reserve(bytes).await?;
    Ok(found.into_iter().map(|(entity, rates)| entry(entity, rates)).collect())
}

fn parse_filter(components: &[ComponentData]) -> Result<Filter<'_>, Failure> {
    let mut filter = Filter::new();
    for component in components {
        let entity_type = component.entity_type.as_str();
        if entity_type.is_empty() || filter.contains_key(&entity_type) {
            return Err(invalid("An entity type cannot be empty, or appear more than once in the filter."));
        }
        let is_known = Entity::default().part_mut(entity_type).is_some();
        ensure(is_known, ErrorCode::UnsupportedVersion, &format!("Unsupported entity type {entity_type}"))?;
        let name = match (component.match_type, component._match.as_deref()) {
            (MATCH_EXACT, Some(text)) => Some(Name::Exact(text.into())),
            (MATCH_DEFAULT, None) => Some(Name::Default),
            (MATCH_ANY, None) => None,
            _ => return Err(invalid("The match type must be 0 with a name, or 1 or 2 without one.")),
        };
        filter.insert(entity_type, name);
    }
    if filter.contains_key(&"ip") && filter.len() > 1 {
        return Err(invalid(
            "Invalid entity filter component combination: an IP address has no user or client id.",
        ));
    }
    Ok(filter)
}

fn is_match(entity: &Entity, filter: &Filter<'_>, is_strict: bool) -> bool {
    let mut matched = 0;
    for (entity_type, name) in entity.parts() {
        match filter.get(&entity_type) {
            Some(Some(wanted)) if wanted != name => return false,
            Some(_) => matched += 1,
            None if is_strict => return false,
            None => {}
        }
    }
    matched == filter.len()
}

fn entry(entity: &Entity, rates: &Settings) -> EntryData {
    let parts = entity.parts().map(|(entity_type, name)| {
        EntityData::default()
            .with_entity_type(kafka::string(entity_type))
            .with_entity_name(name.text().map(kafka::string))
    });
    let values = rates.iter().filter_map(|(key, rate)| {
        Some(ValueData::default().with_key(kafka::string(key)).with_value(rate.parse().ok()?))
    });
    EntryData::default().with_entity(parts.collect()).with_values(values.collect())
}

pub(in crate::kafka) async fn alter_client_quotas(
    cx: &Call,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    use alter_client_quotas_response::{EntityData, EntryData};
    let permission = cx.authorize(Operation::AlterConfigs, Resource::Cluster).await;
    let deadline = deadline(cx, RETRY_MS_MAX);
    let dry_run = request.validate_only;
    let answer = |(alteration, is_unique): (Alteration, bool)| async move {
        let result = match permission.map_err(failure).and(ensure_unique(is_unique)) {
            Ok(()) => alter(cx, &alteration, deadline, dry_run).await,
            Err(refusal) => Err(refusal),
        };
        let (code, message) = status(&result);
        let parts = parts_of(&alteration).into_iter().map(|(entity_type, name)| {
            EntityData::default().with_entity_type(entity_type).with_entity_name(name)
        });
        EntryData::default().with_entity(parts.collect()).with_error_code(code).with_error_message(message)
    };
    let alterations = distinct(request.entries, parts_of);
    AlterClientQuotasResponse::default().with_entries(each(alterations, answer).await)
}

/// The types and names of an entity, sorted. Of several names for one type, the last counts.
fn parts_of(alteration: &Alteration) -> Vec<(StrBytes, Option<StrBytes>)> {
    let mut parts = SortedMap::new();
    for part in &alteration.entity {
        parts.insert(part.entity_type.clone(), part.entity_name.clone());
    }
    parts.into_iter().collect()
}

async fn alter(cx: &Call, alteration: &Alteration, deadline: Instant, dry_run: bool) -> Result<(), Failure> {
    let mut entity = Entity::default();
    for part in &alteration.entity {
        let entity_type = part.entity_type.as_str();
        let unknown = || invalid(&format!("Unhandled client quota entity type: {entity_type}"));
        let name = entity.part_mut(entity_type).ok_or_else(unknown)?;
        *name = Some(Name::new(part.entity_name.as_deref()));
    }
    let mut changes = Changes::new();
    for op in &alteration.ops {
        // This form is short, and parses to the same number.
        let rate = (!op.remove).then(|| format!("{:?}", op.value));
        if changes.insert(op.key.as_str().to_owned(), rate).is_some() {
            return Err(invalid(&format!("Duplicate quota key {}", op.key.as_str())));
        }
    }
    // Kafka lets a client remove a key that cannot exist.
    changes.retain(|key, rate| rate.is_some() || entity.kind(key).is_some());
    entity.check(&changes).map_err(|error| invalid(&error.to_string()))?;
    let request = wire::Request::SetQuota { entity: Box::new(entity), rates: changes.into(), dry_run };
    change(cx, deadline, request).await.map_err(failure)
}

/// Makes the client pause until it may create or delete partitions again.
pub(super) async fn throttle_mutations(cx: &Call) {
    if let Ok(delay) = ask!(cx, Request::MutationDelay, MutationDelay)
        && !delay.is_zero()
    {
        // The response has whole milliseconds, and the retry must not be early.
        cx.throttle(delay + Duration::from_millis(1));
    }
}

fn invalid(message: &str) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}

fn failure(reason: Reason) -> Failure {
    match reason {
        Reason::PermissionDenied => Failure::new(
            ErrorCode::ClusterAuthorizationFailed,
            "Reading quotas needs DescribeConfigs on the cluster, and changing them needs AlterConfigs.",
        ),
        // The values have been checked.
        Reason::InvalidQuota | Reason::InvalidSetting => Failure::new(
            ErrorCode::PolicyViolation,
            "The table of quotas is full. Remove some, or use defaults.",
        ),
        _ => reason.into(),
    }
}
