//! Lists, adds and removes ACL rules.

use metadata::cluster::{AccessChange, Command};
use types::acl::{Filter, Rule};
use types::{Codec, limits};
use wire::Reason;
use wire::response::RulePage;

use super::{Outcome, page, propose_cluster};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::admin::ClusterChange;

/// The rules that one request looks at, whether its filter selects them or not.
const VISITED_MAX: usize = 4096;

/// A page that fits in `bytes_max`. It may be empty although more follow.
pub(crate) fn list(
    meta: &Catalog,
    filter: &Filter,
    after: Option<&Rule>,
    bytes_max: usize,
) -> Result<RulePage, Reason> {
    let mut rules = Vec::new();
    let mut bytes = page::REPLY_OVERHEAD_BYTES;
    let mut last = None;
    for (visited, rule) in meta.cluster().rules().candidates(filter, after).enumerate() {
        // The rule may be sent twice: in the list, and as the place to continue.
        if visited == VISITED_MAX || bytes + 2 * rule.encoded_len() > bytes_max {
            let next = Rule::clone(last.ok_or(Reason::Unsupported)?);
            return Ok(RulePage { rules, next: Some(Box::new(next)) });
        }
        if filter.selects(rule) {
            bytes += rule.encoded_len();
            rules.push(rule.clone());
        }
        last = Some(rule);
    }
    Ok(RulePage { rules, next: None })
}

pub(crate) fn add(ctx: &mut Context, id: RequestId, rules: Vec<Rule>) -> Outcome {
    check_size(&rules)?;
    super::users::change_access(ctx, id, AccessChange::AddRules(rules), ClusterChange::Plain)
}

pub(crate) fn remove(ctx: &mut Context, id: RequestId, rules: Vec<Rule>) -> Outcome {
    check_size(&rules)?;
    propose_cluster(ctx, id, &Command::RemoveRules(rules), ClusterChange::Plain)
}

fn check_size(rules: &[Rule]) -> Result<(), Reason> {
    let bytes: usize = rules.iter().map(Rule::encoded_len).sum();
    if bytes > limits::ACL_CHANGE_BYTES_MAX { Err(Reason::InvalidAcl) } else { Ok(()) }
}
