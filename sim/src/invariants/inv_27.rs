//! INV-27: a storage error on one replica takes only that replica out of service.

use storage::store::{Error, Reply};
use types::SegmentId;

use super::{Violation, ensure};

/// Checks that a replica with no fault injected since it was last healthy does not fail.
pub fn check(segment: SegmentId, healthy: bool, reply: &Reply) -> Result<(), Violation> {
    let failed = matches!(reply, Reply::Failed(Error::Storage(_) | Error::Quarantined(_)));
    ensure(!(healthy && failed), "INV-27", || {
        format!("{segment}: no fault was injected, but the store replied {reply:?}")
    })
}
