//! Storage policies: named sets of overrides for the cluster's defaults.
//!
//! This table holds the definitions. A topic's binding is stored in its vnode, and either can exist without
//! the other. Deletion therefore has two phases: a *retired* policy is hidden and takes no new bindings, but
//! still applies to its topics, and is *purged* once it has none.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use types::codec::{self, Codec, Reader, Writer};
use types::selector::Selector;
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

/// One setting of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Setting<T> {
    /// Use the cluster's default.
    #[default]
    Inherit = 0,
    /// Disable the rule.
    Off = 1,
    /// An explicit value. Zero is a real limit and does not mean unlimited.
    Value(T) = 2,
}

impl<T> Setting<T> {
    /// The explicit value, if there is one.
    pub fn value(&self) -> Option<&T> {
        if let Self::Value(value) = self { Some(value) } else { None }
    }

    /// Converts the explicit value, if there is one.
    pub fn map<U>(&self, convert: impl FnOnce(&T) -> U) -> Setting<U> {
        match self {
            Self::Inherit => Setting::Inherit,
            Self::Off => Setting::Off,
            Self::Value(value) => Setting::Value(convert(value)),
        }
    }

    /// The value in effect, given the cluster's default.
    pub fn or(&self, default: Option<T>) -> Option<T>
    where
        T: Clone,
    {
        if let Self::Inherit = self { default } else { self.value().cloned() }
    }
}

/// Where a topic's replicas go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Constraints {
    /// The replication factor. It cannot be off.
    pub replicas: Setting<u8>,
    /// The number of failure domains that a segment should span.
    pub min_domains: Setting<u8>,
    /// The largest difference between a segment's replica counts in any two domains.
    pub max_skew: Setting<u8>,
    /// The hard constraint: only matching nodes receive replicas.
    pub require: Setting<Selector>,
    /// The soft constraint: nodes that match more terms are used first.
    pub prefer: Setting<Selector>,
    /// Whether `min_domains` and `max_skew` are hard.
    pub strict_domains: Setting<bool>,
}

impl Constraints {
    fn is_valid(&self) -> bool {
        let mut counts =
            [&self.replicas, &self.min_domains, &self.max_skew].into_iter().filter_map(Setting::value);
        counts.all(|count| (1..=crate::vnode::REPLICAS_MAX).contains(&usize::from(*count)))
            && self.replicas != Setting::Off
            && self
                .min_domains
                .value()
                .zip(self.replicas.value())
                .is_none_or(|(min, replicas)| min <= replicas)
    }
}

/// How a topic uses the cluster's location.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Tiering {
    /// Whether new records are uploaded and backed up. `Off` means false, and the default is true.
    pub enabled: Setting<bool>,
    /// Evict uploaded segments older than this.
    pub local_age_ms_max: Setting<u64>,
    /// Evict a range's oldest uploaded segments while its local sealed segments are larger than this.
    pub local_bytes_max: Setting<u64>,
}

impl Tiering {
    /// Announces these settings in a policy's extension. It is no tag of a [`Setting`].
    const MARKER: u8 = 0xff;

    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled.or(Some(true)) == Some(true)
    }

    #[must_use]
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }
}

/// The settings for the topics bound to a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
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
    /// Delete a topic's oldest sealed segments while all its ranges together are larger than this.
    #[codec(absent = Setting::Inherit)]
    pub topic_bytes_max: Setting<u64>,
    #[codec(absent = Box::default())]
    pub placement: Box<Constraints>,
    #[codec(absent = Tiering::default())]
    pub tiering: Tiering,
}

/// The policy table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Policies {
    by_name: BTreeMap<PolicyName, Policy>,
    /// The number of policies that explicitly enable auto split.
    auto_split_count: usize,
    /// The number of policies with placement constraints.
    pub(super) constraining_count: usize,
    /// The log index at which each retired policy was retired. All of them are in `by_name`.
    pub(super) retired: BTreeMap<PolicyName, RaftIndex>,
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
        self.constraining_count += usize::from(policy.has_constraints());
        self.by_name.insert(name, policy);
    }

    fn remove(&mut self, name: &PolicyName) -> Option<Policy> {
        let policy = self.by_name.remove(name)?;
        self.retired.remove(name);
        self.auto_split_count -= usize::from(policy.auto_split_enabled(false));
        self.constraining_count -= usize::from(policy.has_constraints());
        Some(policy)
    }

    pub(super) fn any_auto_split(&self) -> bool {
        self.auto_split_count > 0
    }
}

impl Policy {
    /// The policy that inherits every setting.
    #[must_use]
    pub fn inherit() -> &'static Self {
        static INHERIT: LazyLock<Policy> = LazyLock::new(Policy::default);
        &INHERIT
    }

    /// Whether any placement constraint is set, including the replication factor.
    #[must_use]
    pub fn has_constraints(&self) -> bool {
        *self.placement != Constraints::default()
    }

    /// Whether the policy has constraints or names its own failure domains.
    #[must_use]
    pub fn affects_placement(&self) -> bool {
        self.has_constraints() || self.spread_by.value().is_some()
    }

    /// Whether the policy uses a setting that was added after machine version 1.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.has_constraints() || self.topic_bytes_max != Setting::Inherit || self.tiering.is_set()
    }

    /// Writes the settings that later machine versions added, which the derived encoding omits.
    pub(super) fn encode_extension(&self, out: &mut impl Writer) {
        if self.tiering.is_set() {
            (Tiering::MARKER, self.tiering.clone()).encode_to(out);
        }
        self.topic_bytes_max.encode_to(out);
        self.placement.encode_to(out);
    }

    pub(super) fn decode_extension(&mut self, reader: &mut Reader) -> codec::Result<()> {
        if reader.rest().starts_with(&[Tiering::MARKER]) {
            reader.u8()?;
            self.tiering = reader.read()?;
            codec::ensure(self.tiering.is_set(), "a policy's tiering")?;
        }
        (self.topic_bytes_max, self.placement) = reader.read()?;
        Ok(())
    }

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
        spread
            && self.placement.is_valid()
            && (!is_set(&self.read_age_ms_max) || is_set(&self.unread_age_ms_max))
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
