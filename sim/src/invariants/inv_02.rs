//! INV-2: the fsync that precedes an acknowledgement also covers the file's existence and its directory
//! entry.
//!
//! For the store, a replica whose creation was acknowledged must exist after any crash. INV-23 covers its
//! contents.

use storage::store::{Error, Reply};
use types::SegmentId;

use super::{Violation, ensure};

/// Checks the first reply about a replica after a crash. `created` is whether its creation was acknowledged.
pub fn check(segment: SegmentId, created: bool, reply: &Reply) -> Result<(), Violation> {
    let lost = matches!(reply, Reply::Failed(Error::NoSuchSegment));
    ensure(!(created && lost), "INV-2", || format!("{segment} was created but is missing"))
}
