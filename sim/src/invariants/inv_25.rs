//! INV-25: damage is never presented as the end of data.

use storage::store::{Error, Reply};
use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Checks that a read below the `acknowledged` offset does not report the end of data.
pub fn check(segment: SegmentId, from: Offset, acknowledged: Offset, reply: &Reply) -> Result<(), Violation> {
    let ended = matches!(reply, Reply::Failed(Error::EndOfData { .. } | Error::OutOfRange { .. }));
    ensure(!ended || from >= acknowledged, "INV-25", || {
        format!(
            "{segment}: a read at {from} hit the end of data, but offsets up to {acknowledged} were \
             acknowledged"
        )
    })
}

/// Builds the violation for a reader that got an empty page while a required record was unread.
pub fn premature_end(reader: impl std::fmt::Display, record: impl std::fmt::Display) -> Violation {
    Violation::new("INV-25", format!("{reader} got an empty page, but {record} is unread"))
}

/// Checks an empty page. `backlog` describes records known to be unread, if any.
pub fn check_empty_page(reader: impl std::fmt::Display, backlog: Option<String>) -> Result<(), Violation> {
    backlog.map_or(Ok(()), |record| Err(premature_end(reader, record)))
}
