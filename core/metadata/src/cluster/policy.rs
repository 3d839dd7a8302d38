//! Storage policies: named sets of overrides for the cluster's defaults.
//!
//! This table holds the definitions. A topic's binding is stored in its vnode, and either can exist without
//! the other.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use types::limits;

use super::{Cluster, Refusal, Reply};

/// A policy's name: 1 to 128 bytes of UTF-8 without control characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyName(Arc<str>);

/// The text is not a valid policy name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a policy name must have 1 to {} bytes and no control characters", limits::POLICY_NAME_BYTES_MAX)]
pub struct InvalidPolicyName;

impl PolicyName {
    /// Validates an untrusted name.
    pub fn new(name: &[u8]) -> Result<Self, InvalidPolicyName> {
        let name = parse_name(name).ok_or(InvalidPolicyName)?;
        Ok(Self(name.into()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for PolicyName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Validates a policy name or attribute key.
pub(super) fn parse_name(bytes: &[u8]) -> Option<&str> {
    let valid_len = !bytes.is_empty() && bytes.len() <= limits::POLICY_NAME_BYTES_MAX;
    let text = std::str::from_utf8(bytes).ok()?;
    (valid_len && !text.chars().any(char::is_control)).then_some(text)
}

/// One setting of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Setting<T> {
    /// Use the cluster's default.
    #[default]
    Inherit,
    /// Disable the rule.
    Off,
    /// An explicit value. Zero is a real limit and does not mean unlimited.
    Value(T),
}

/// The settings for the topics bound to a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Delete sealed segments older than this.
    pub age_ms_max: Setting<u64>,
    /// Delete a range's oldest sealed segments while the range is larger than this.
    pub bytes_max: Setting<u64>,
    /// Delete sealed segments older than this once every consumer group has read them. Applies only if the
    /// topic has a group. Requires a value for `unread_age_ms_max`.
    pub read_age_ms_max: Setting<u64>,
    /// Replaces `age_ms_max` for sealed segments that some consumer group has not read, or that no group ever
    /// read. This bounds how long a stalled group can retain data.
    pub unread_age_ms_max: Setting<u64>,
    /// The node attribute in which a segment's replicas should differ.
    pub spread_by: Setting<Bytes>,
    /// Whether ranges are split and merged automatically by load. `Off` means false.
    pub auto_split: Setting<bool>,
}

/// The policy table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Policies {
    by_name: BTreeMap<PolicyName, Policy>,
    /// The number of policies that explicitly enable auto split.
    auto_split_count: usize,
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
        self.auto_split_count += usize::from(policy.auto_split_enabled(false));
        self.by_name.insert(name, policy);
    }

    fn remove(&mut self, name: &PolicyName) -> Option<Policy> {
        self.by_name
            .remove(name)
            .inspect(|policy| self.auto_split_count -= usize::from(policy.auto_split_enabled(false)))
    }

    pub(super) fn any_auto_split(&self) -> bool {
        self.auto_split_count > 0
    }
}

impl Policy {
    /// Whether auto split is enabled, given the cluster's default.
    #[must_use]
    pub fn auto_split_enabled(&self, default: bool) -> bool {
        match self.auto_split {
            Setting::Inherit => default,
            Setting::Off => false,
            Setting::Value(on) => on,
        }
    }

    /// Whether [`Command::DefinePolicy`](super::Command::DefinePolicy) would accept this policy.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let spread = match &self.spread_by {
            Setting::Inherit | Setting::Off => true,
            Setting::Value(key) => parse_name(key).is_some(),
        };
        // Consumption-based retention needs an age limit, or a stalled group would retain data forever.
        let is_set = |setting: &Setting<u64>| matches!(setting, Setting::Value(_));
        spread && (!is_set(&self.read_age_ms_max) || is_set(&self.unread_age_ms_max))
    }
}

impl Cluster {
    pub(super) fn define_policy(&mut self, name: &Bytes, policy: Policy) -> Result<Reply, Refusal> {
        let name = PolicyName::new(name).map_err(|_| Refusal::InvalidPolicy)?;
        if !policy.is_valid() {
            return Err(Refusal::InvalidPolicy);
        }
        if self.policies.get(name.as_str()).is_none() && self.policies.len() >= limits::POLICIES_MAX {
            return Err(Refusal::TooManyPolicies);
        }
        self.policies.insert(name, policy);
        Ok(Reply::PolicyDefined)
    }

    pub(super) fn delete_policy(&mut self, name: &Bytes) -> Result<Reply, Refusal> {
        let name = PolicyName::new(name).map_err(|_| Refusal::NoSuchPolicy)?;
        self.policies.remove(&name).ok_or(Refusal::NoSuchPolicy)?;
        Ok(Reply::PolicyDeleted)
    }
}
