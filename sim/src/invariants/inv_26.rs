//! INV-26: the result of a read does not depend on the index files.
//!
//! The simulator deletes, corrupts and forges indexes. A replica with an intact log must still read
//! correctly.

use storage::store::{Error, Reply};
use types::SegmentId;

use super::{Violation, ensure};

/// Checks that a replica with an intact log does not report damage.
pub fn check(segment: SegmentId, untouched: bool, reply: &Reply) -> Result<(), Violation> {
    let damaged = matches!(reply, Reply::Failed(Error::Damaged(_)));
    ensure(!(untouched && damaged), "INV-26", || {
        format!("{segment}: only its index was modified, but the store replied {reply:?}")
    })
}
