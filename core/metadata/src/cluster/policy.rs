//! Storage policies: named sets of overrides for the cluster's defaults.
//!
//! This table holds the definitions. A topic's binding is stored in its vnode, and either can exist without
//! the other. Deletion therefore has two phases: a *retired* policy is hidden and takes no new bindings, but
//! still applies to its topics, and is *purged* once it has none.

use bytes::Bytes;
use types::collections::SortedMap;
use types::settings::{AUTO_SPLIT, Changes, Scope, Settings};
use types::{RaftIndex, limits};

use super::text::text;
use super::{Cluster, Refusal, Reply};

text! {
    /// A policy's name: 1 to 128 bytes of UTF-8 without control characters.
    PolicyName,
    InvalidPolicyName(
        "a policy name must have 1 to {} bytes and no control characters", limits::POLICY_NAME_BYTES_MAX
    ),
    |name| parse_name(name.as_bytes()).is_some()
}

/// Validates a policy name or attribute key.
pub(super) fn parse_name(bytes: &[u8]) -> Option<&str> {
    let valid_len = !bytes.is_empty() && bytes.len() <= limits::POLICY_NAME_BYTES_MAX;
    let text = std::str::from_utf8(bytes).ok()?;
    (valid_len && !text.chars().any(char::is_control)).then_some(text)
}

/// The settings for the topics bound to a policy.
pub type Policy = Settings;

/// The policy table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Policies {
    by_name: SortedMap<PolicyName, Policy>,
    /// The number of policies that explicitly enable auto split.
    auto_split_count: usize,
    /// The number of policies with placement constraints.
    pub(super) constraining_count: usize,
    /// The log index at which each retired policy was retired. All of them are in `by_name`.
    pub(super) retired: SortedMap<PolicyName, RaftIndex>,
}

impl Policies {
    pub(super) fn get(&self, name: &str) -> Option<&Policy> {
        self.by_name.get(name)
    }

    /// Sorted bytewise by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&PolicyName, &Policy)> {
        self.by_name.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn insert(&mut self, name: PolicyName, policy: Policy) {
        self.remove(&name);
        self.auto_split_count += usize::from(policy.switch(AUTO_SPLIT) == Some(true));
        self.constraining_count += usize::from(policy.has_constraints());
        self.by_name.insert(name, policy);
    }

    fn remove(&mut self, name: &PolicyName) -> Option<Policy> {
        let policy = self.by_name.remove(name)?;
        self.retired.remove(name);
        self.auto_split_count -= usize::from(policy.switch(AUTO_SPLIT) == Some(true));
        self.constraining_count -= usize::from(policy.has_constraints());
        Some(policy)
    }

    pub(super) fn any_auto_split(&self) -> bool {
        self.auto_split_count > 0
    }
}

impl Cluster {
    pub(super) fn define_policy(&mut self, name: &Bytes, policy: Policy) -> Result<Reply, Refusal> {
        let name = PolicyName::new(name).map_err(|_| Refusal::InvalidPolicy)?;
        if !policy.is_valid(Scope::Policy) {
            return Err(Refusal::InvalidPolicy);
        }
        if self.policies.get(name.as_str()).is_none() && self.policies.len() >= limits::POLICIES_MAX {
            return Err(Refusal::TooManyPolicies);
        }
        self.policies.insert(name, policy);
        Ok(Reply::PolicyDefined)
    }

    pub(super) fn configure_policy(&mut self, name: &PolicyName, changes: Changes) -> Result<Reply, Refusal> {
        let policy = self.changed_policy(name, changes)?;
        self.policies.insert(name.clone(), policy);
        Ok(Reply::PolicyDefined)
    }

    /// What [`Command::Configure`](super::Command::Configure) would make of a policy.
    pub fn changed_policy(&self, name: &PolicyName, changes: Changes) -> Result<Policy, Refusal> {
        let current = self.policy(name.as_str()).filter(|_| self.is_policy_bindable(name.as_str()));
        let mut policy = current.ok_or(Refusal::NoSuchPolicy)?.clone();
        policy.merge(changes);
        if policy.is_valid(Scope::Policy) { Ok(policy) } else { Err(Refusal::InvalidPolicy) }
    }

    pub(super) fn retire_policy(&mut self, name: &Bytes) -> Result<Reply, Refusal> {
        let name = PolicyName::new(name).ok().filter(|name| self.is_policy_bindable(name.as_str()));
        self.policies.retired.insert(name.ok_or(Refusal::NoSuchPolicy)?, self.applied);
        Ok(Reply::PolicyDeleted)
    }

    pub(super) fn purge_policy(&mut self, name: &Bytes, retired_at: RaftIndex) -> Result<Reply, Refusal> {
        if parse_name(name).and_then(|name| self.policies.retired.get(name)) != Some(&retired_at) {
            return Err(Refusal::NoSuchPolicy);
        }
        self.delete_policy(name)
    }

    /// Whether the policy is defined and not retired.
    #[must_use]
    pub fn is_policy_bindable(&self, name: &str) -> bool {
        self.policies.get(name).is_some() && !self.policies.retired.contains_key(name)
    }

    /// The retired policies, each with the log index of its retirement.
    pub fn retired_policies(&self) -> impl Iterator<Item = (&PolicyName, RaftIndex)> {
        self.policies.retired.iter().map(|(name, index)| (name, *index))
    }

    /// Whether any policy has placement constraints. O(1).
    #[must_use]
    pub fn any_policy_constrains(&self) -> bool {
        self.policies.constraining_count > 0
    }

    pub(super) fn delete_policy(&mut self, name: &Bytes) -> Result<Reply, Refusal> {
        let name = PolicyName::new(name).map_err(|_| Refusal::NoSuchPolicy)?;
        self.policies.remove(&name).ok_or(Refusal::NoSuchPolicy)?;
        Ok(Reply::PolicyDeleted)
    }
}
