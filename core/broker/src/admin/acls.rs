//! Lists, adds and removes ACL rules.

use metadata::cluster::Command;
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

pub(crate) fn change(
    ctx: &mut Context,
    id: RequestId,
    command: fn(Vec<Rule>) -> Command,
    rules: Vec<Rule>,
) -> Outcome {
    if rules.iter().map(Rule::encoded_len).sum::<usize>() > limits::ACL_CHANGE_BYTES_MAX {
        return Err(Reason::InvalidAcl);
    }
    propose_cluster(ctx, id, &command(rules), ClusterChange::Plain)
}
