//! Cluster-wide feature flags.
//!
//! This table records only which flags are enabled. Each node registers the flags its build supports. A flag
//! cannot be disabled, because the feature may already have changed data on disk.

use bytes::Bytes;
use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, NodeId, limits};

use super::text::text;
use super::{Cluster, Refusal, Reply};

text! {
    /// A feature flag's name: 1 to 128 characters from `a-z 0-9 . _ -`.
    FlagName,
    /// The text is not a valid flag name.
    InvalidFlagName("a flag name must have 1 to 128 characters from a-z 0-9 . _ -"),
    |name| {
        let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-');
        (1..=limits::FLAG_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
    }
}

/// Arguments of [`Command::EnableFlag`](super::Command::EnableFlag).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct EnableFlag {
    /// The unvalidated flag name.
    pub flag: Bytes,
    /// The capabilities of every node, as observed by the proposer.
    pub capabilities: Vec<NodeCapabilities>,
}

/// The feature flags that one incarnation of a node advertised.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct NodeCapabilities {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub flags: Vec<Bytes>,
}

/// The feature flag table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Flags {
    #[codec(len = ..=limits::FLAGS_MAX)]
    pub(super) enabled: SortedSet<FlagName>,
}

impl Cluster {
    pub(super) fn enable_flag(&mut self, enable: &EnableFlag) -> Result<Reply, Refusal> {
        let flag = FlagName::new(&enable.flag).map_err(|_| Refusal::InvalidFlag)?;
        if self.flags.enabled.contains(&flag) {
            return Ok(Reply::FlagEnabled);
        }
        let observed: SortedMap<NodeId, &NodeCapabilities> =
            enable.capabilities.iter().map(|observed| (observed.node, observed)).collect();
        for (id, node) in &self.nodes.by_id {
            let observed = observed.get(id).ok_or(Refusal::CapabilitiesChanged)?;
            if !observed.flags.contains(&enable.flag) {
                return Err(Refusal::FlagUnsupported);
            }
            // An incarnation runs one build, so a registration that is at least as recent overrides the
            // proposer's observation.
            let record_is_current =
                node.incarnation > Incarnation::ZERO && node.incarnation >= observed.incarnation;
            if record_is_current && !node.flags.contains(&flag) {
                return Err(Refusal::CapabilitiesChanged);
            }
        }
        if self.flags.enabled.len() >= limits::FLAGS_MAX {
            return Err(Refusal::TooManyFlags);
        }
        self.flags.enabled.insert(flag);
        Ok(Reply::FlagEnabled)
    }
}

/// Returns `None` if there are too many names or one is invalid.
pub(super) fn parse_names(names: &[Bytes]) -> Option<SortedSet<FlagName>> {
    if names.len() > limits::FLAGS_MAX {
        return None;
    }
    names.iter().map(|name| FlagName::new(name).ok()).collect()
}
