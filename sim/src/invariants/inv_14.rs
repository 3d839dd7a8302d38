//! INV-14: a replica that acknowledged a fence never accepts an append with a lower epoch, even after a
//! restart.

use storage::store::Reply;
use types::{Epoch, SegmentId};

use super::{Violation, ensure};

/// Checks the reply to an append at `epoch`, given an earlier acknowledged fence at `fenced`.
pub fn check(segment: SegmentId, epoch: Epoch, fenced: Epoch, reply: &Reply) -> Result<(), Violation> {
    let accepted = matches!(reply, Reply::Appended { .. });
    ensure(!accepted || epoch >= fenced, "INV-14", || {
        format!("{segment}: fenced at epoch {fenced}, but accepted an append at epoch {epoch}")
    })
}
