//! The table of ACL rules, stored as they were written, and its index.
//!
//! A lookup costs a few searches among the patterns of one user and of `User:*`, however many other rules there are.
//! The broker's authorizer adds global permissions and roles.

use std::net::IpAddr;
use std::ops::Bound;

use types::acl::{
    Effect, Filter, GrantKind, Host, Operation, Operations, Resource, ResourceType, Rule, WILDCARD,
};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, limits};

use super::{Cluster, Grant, Refusal, Reply, UserName};

/// The ACL table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    all: SortedSet<Rule>,
    by_resource: SortedMap<ResourceType, SortedMap<String, Index>>,
    /// The rules that close a group or transactional id to the users without one.
    reserving: SortedMap<ResourceType, Index>,
    bytes: usize,
}

/// What the rules say about one client and one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Matches {
    /// Includes what is also denied.
    pub allowed: Operations,
    /// Those of `allowed` that do not only come as part of a wider grant.
    pub explicit: Operations,
    pub denied: Operations,
    /// Whether an allow rule for the user, from any host, has the resource's name or a prefix of it.
    pub is_named: bool,
}

impl Rules {
    /// Sums up the rules of the user and of `User:*` that cover the resource.
    #[must_use]
    pub fn matches(&self, user: &str, address: Option<IpAddr>, resource: Resource<'_>) -> Matches {
        let mut found = Matches::default();
        for index in self.indexes(user, resource.kind()) {
            for (rule, host) in index.covering(resource.name()).flatten() {
                let allows = rule.effect == Effect::Allow;
                found.is_named |= allows && rule.prefix() != Some("");
                let applies = applies_to(rule, *host, address);
                if applies && allows {
                    found.allowed.insert(rule.operations());
                    if rule.grant.is_none() {
                        found.explicit.insert(rule.operations());
                    }
                } else if applies {
                    found.denied.insert(rule.operations());
                }
            }
        }
        found
    }

    /// The rules that [`Rules::matches`] looks at, each with whether it applies to the address. The user's own come
    /// first, and among those the narrower patterns.
    #[must_use]
    pub fn covering(&self, user: &str, address: Option<IpAddr>, resource: Resource<'_>) -> Vec<(Rule, bool)> {
        let mut found = Vec::new();
        for index in self.indexes(user, resource.kind()) {
            for (rule, host) in index.covering(resource.name()).flatten() {
                found.push((rule.clone(), applies_to(rule, *host, address)));
            }
        }
        found
    }

    /// Whether anybody is allowed to use this group or transactional id by a pattern other than `*`.
    #[must_use]
    pub fn reserves(&self, resource: Resource<'_>) -> bool {
        self.reserving_rule(resource).is_some()
    }

    /// One of the rules because of which [`Rules::reserves`] holds.
    #[must_use]
    pub fn reserving_rule<'a>(&'a self, resource: Resource<'a>) -> Option<&'a Rule> {
        self.reserving.get(&resource.kind())?.covering(resource.name()).next()?.keys().next()
    }

    /// Whether any rule denies something to the user, on whichever host.
    #[must_use]
    pub fn has_deny_rules(&self, user: &str) -> bool {
        self.has_own_deny_rules(user) || self.has_own_deny_rules(WILDCARD)
    }

    /// Like [`Rules::has_deny_rules`], but without those of `User:*`.
    fn has_own_deny_rules(&self, user: &str) -> bool {
        self.candidates(&Filter::of_user(user), None).any(|rule| rule.effect == Effect::Deny)
    }

    /// The users whom some rule for this type of resource names.
    pub fn users(&self, resource: ResourceType) -> impl Iterator<Item = &str> {
        self.by_resource.get(&resource).into_iter().flat_map(|by_user| by_user.keys().map(String::as_str))
    }

    /// One rule for each pattern of the user, and of `User:*`.
    pub fn patterns_of(&self, user: &str, resource: ResourceType) -> impl Iterator<Item = &Rule> {
        let patterns = self
            .indexes(user, resource)
            .flat_map(|index| index.exact.values().chain(index.prefixes.values()));
        patterns.filter_map(|rules| rules.keys().next())
    }

    /// The rules after `after` that have the filter's principal, in order. The caller applies the rest of the filter.
    pub fn candidates<'a>(
        &'a self,
        filter: &Filter,
        after: Option<&Rule>,
    ) -> impl Iterator<Item = &'a Rule> + use<'a> {
        let principal = filter.principal.clone();
        // No stored rule has an empty name, so this sorts before all of the principal's.
        let before_first = Rule {
            principal: principal.clone().unwrap_or_default(),
            ..Rule::deny("", Operation::All, Resource::Topic(b""))
        };
        let start = after.filter(|after| **after > before_first).cloned().unwrap_or(before_first);
        let rest = self.all.range::<Rule, _>((Bound::Excluded(start), Bound::Unbounded));
        rest.take_while(move |rule| principal.as_ref().is_none_or(|principal| *principal == rule.principal))
    }

    /// The grants of which the user has every rule, with their patterns.
    #[must_use]
    pub fn grants_of(&self, user: &str) -> SortedSet<(GrantKind, String)> {
        let own = self.candidates(&Filter::of_user(user), None);
        own.filter_map(|rule| rule.as_grant(|part| self.all.contains(part))).collect()
    }

    #[must_use]
    pub fn all(&self) -> &SortedSet<Rule> {
        &self.all
    }

    fn indexes<'a>(
        &'a self,
        user: &str,
        resource: ResourceType,
    ) -> impl Iterator<Item = &'a Index> + use<'a> {
        let by_user = self.by_resource.get(&resource);
        let own = by_user.and_then(|by_user| by_user.get(user));
        own.into_iter().chain(by_user.and_then(|by_user| by_user.get(WILDCARD)))
    }

    /// Adds all of the rules or none, because a deny rule may be meant to narrow the others.
    pub(super) fn add(&mut self, mut rules: SortedSet<Rule>) -> Result<Reply, Refusal> {
        if rules.iter().any(|rule| rule.validate().is_err()) {
            return Err(Refusal::InvalidPattern);
        }
        rules.retain(|rule| !self.all.contains(rule));
        let bytes = self.bytes + rules.iter().map(Rule::encoded_len).sum::<usize>();
        if bytes > limits::ACL_BYTES_MAX {
            return Err(Refusal::TooManyGrants);
        }
        self.bytes = bytes;
        for rule in rules {
            if let Some(user) = rule.user() {
                self.by_resource
                    .entry(rule.resource)
                    .or_default()
                    .entry(user.to_owned())
                    .or_default()
                    .insert(&rule);
            }
            if is_reserving(&rule) {
                self.reserving.entry(rule.resource).or_default().insert(&rule);
            }
            self.all.insert(rule);
        }
        Ok(Reply::Granted)
    }

    pub(super) fn remove(&mut self, rules: &[Rule]) -> Reply {
        for rule in rules {
            if !self.all.remove(rule) {
                continue;
            }
            self.bytes -= rule.encoded_len();
            if let Some(user) = rule.user() {
                let by_user = self.by_resource.get_mut(&rule.resource).expect("the rule is indexed");
                let index = by_user.get_mut(user).expect("the rule is indexed");
                index.remove(rule);
                if index.is_empty() {
                    by_user.remove(user);
                }
            }
            if is_reserving(rule) {
                self.reserving.get_mut(&rule.resource).expect("the rule is indexed").remove(rule);
            }
        }
        self.by_resource.retain(|_, by_user| !by_user.is_empty());
        self.reserving.retain(|_, index| !index.is_empty());
        Reply::Revoked
    }

    /// Keeps the deny rules. A certificate of that name needs no account, and would gain what `User:*` may do.
    pub(super) fn remove_user(&mut self, user: &str) {
        let own = self.candidates(&Filter::of_user(user), None);
        let allowing = Vec::from_iter(own.filter(|rule| rule.effect == Effect::Allow).cloned());
        self.remove(&allowing);
    }
}

/// A client of unknown address matches the host of every deny rule, and of no allow rule.
fn applies_to(rule: &Rule, host: Host, address: Option<IpAddr>) -> bool {
    host.matches(address).unwrap_or(rule.effect == Effect::Deny)
}

/// Allowing `*` to one user, or letting one monitor a group, must not stop every other application.
fn is_reserving(rule: &Rule) -> bool {
    let operation = match rule.resource {
        ResourceType::Group => Operation::Read,
        ResourceType::TransactionalId => Operation::Write,
        _ => return false,
    };
    rule.effect == Effect::Allow && rule.operations().contains(operation) && rule.prefix() != Some("")
}

/// The rules of one pattern. Never empty.
type PatternRules = SortedMap<Rule, Host>;

/// Rules by their pattern. The name `*` is the empty prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Index {
    exact: SortedMap<Vec<u8>, PatternRules>,
    prefixes: SortedMap<Vec<u8>, PatternRules>,
}

impl Index {
    fn insert(&mut self, rule: &Rule) {
        self.table_of(rule)
            .entry(Self::key_of(rule).to_vec())
            .or_default()
            .insert(rule.clone(), Host::parse(&rule.host));
    }

    fn remove(&mut self, rule: &Rule) {
        let table = self.table_of(rule);
        let rules = table.get_mut(Self::key_of(rule)).expect("the rule is indexed");
        rules.remove(rule);
        if rules.is_empty() {
            table.remove(Self::key_of(rule));
        }
    }

    fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.prefixes.is_empty()
    }

    fn table_of(&mut self, rule: &Rule) -> &mut SortedMap<Vec<u8>, PatternRules> {
        if rule.prefix().is_some() { &mut self.prefixes } else { &mut self.exact }
    }

    fn key_of(rule: &Rule) -> &[u8] {
        rule.prefix().unwrap_or(&rule.name).as_bytes()
    }

    /// The patterns that match `name`.
    ///
    /// The greatest stored prefix `<= name` either matches, or every possible match is a prefix of the part
    /// that the two share. Each lookup therefore shortens the search key.
    fn covering<'a>(&'a self, name: &'a [u8]) -> impl Iterator<Item = &'a PatternRules> {
        let mut rest = Some(name);
        let next_prefix = move || loop {
            let key = rest?;
            let (prefix, rules) =
                self.prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
            let shared = key.iter().zip(prefix).take_while(|(left, right)| left == right).count();
            if shared == prefix.len() {
                rest = shared.checked_sub(1).map(|shorter| &key[..shorter]);
                return Some(rules);
            }
            rest = Some(&key[..shared]);
        };
        self.exact.get(name).into_iter().chain(std::iter::from_fn(next_prefix))
    }
}

impl Grant {
    pub(super) fn rules(&self) -> Result<Vec<Rule>, Refusal> {
        let user = UserName::new(&self.user).map_err(|_| Refusal::InvalidUserName)?;
        let pattern = str::from_utf8(&self.pattern).map_err(|_| Refusal::InvalidPattern)?;
        self.operation.rules(user.as_str(), pattern).map_err(|_| Refusal::InvalidPattern)
    }
}

impl Cluster {
    /// The ACL table.
    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.rules
    }
}
