//! INV-35: with enough nodes and no further faults, all replicas of a sealed segment (INV-34) end up sealed
//! at exactly the recorded end.
//!
//! INV-8 checks that their bytes are identical.

use storage::store::{Extent, State};
use types::Offset;

/// Describes the problem if the replica is missing or is not sealed at `end`.
#[must_use]
pub fn incomplete(extent: Option<&Extent>, end: Offset) -> Option<String> {
    let Some(extent) = extent else { return Some("the replica is missing".to_owned()) };
    let is_complete = extent.state == State::Sealed && extent.end == end;
    (!is_complete).then(|| format!("{}: {:?} up to {}", "INV-35", extent.state, extent.end))
}
