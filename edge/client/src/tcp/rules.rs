//! Admin API for ACL rules.

use types::acl::{Effect, Filter, Rule};
use types::{Codec, limits};
use wire::access::{Decision, Question};
use wire::{Payload, Request};

use super::Client;
use crate::Error;
use crate::link::unexpected_payload;

/// The audit log lists this many rules of a request.
const RULES_PER_REQUEST: usize = 100;

impl Client {
    /// Returns the ACL rules that the filter selects, sorted by principal. Those of grants are among them.
    pub async fn rules(&self, filter: &Filter) -> Result<Vec<Rule>, Error> {
        let mut rules = Vec::new();
        let mut after = None;
        loop {
            let request = Request::ListRules { filter: Box::new(filter.clone()), after };
            let Payload::Rules(page) = self.call(request).await? else { return Err(unexpected_payload()) };
            rules.extend(page.rules);
            after = page.next;
            if after.is_none() {
                return Ok(rules);
            }
        }
    }

    /// Says whether a user may perform an operation, and what decides that.
    pub async fn check_access(&self, question: Question) -> Result<Decision, Error> {
        match self.call(Request::CheckAccess(Box::new(question))).await? {
            Payload::Decision(decision) => Ok(*decision),
            _ => Err(unexpected_payload()),
        }
    }

    /// Adds the rules that are missing. Deny rules go first, so a call that fails halfway allows nothing extra.
    pub async fn add_rules(&self, rules: &[Rule]) -> Result<(), Error> {
        for part in parts(Effect::Deny, rules) {
            self.call_empty(Request::AddRules { rules: part }).await?;
        }
        Ok(())
    }

    /// Removes exactly these rules, as [`Client::rules`] returns them. Deny rules go last.
    pub async fn remove_rules(&self, rules: &[Rule]) -> Result<(), Error> {
        for part in parts(Effect::Allow, rules) {
            self.call_empty(Request::RemoveRules { rules: part }).await?;
        }
        Ok(())
    }
}

/// The rules of each request, starting with those of the effect `first`.
pub(super) fn parts(first: Effect, rules: &[Rule]) -> Vec<Vec<Rule>> {
    starting_with(first, rules).chunks(per_request(rules)).map(<[Rule]>::to_vec).collect()
}

fn per_request(rules: &[Rule]) -> usize {
    let longest = rules.iter().map(Rule::encoded_len).max().unwrap_or(1);
    (limits::ACL_CHANGE_BYTES_MAX / longest).clamp(1, RULES_PER_REQUEST)
}

fn starting_with(effect: Effect, rules: &[Rule]) -> Vec<Rule> {
    let first = rules.iter().filter(|rule| rule.effect == effect);
    first.chain(rules.iter().filter(|rule| rule.effect != effect)).cloned().collect()
}
