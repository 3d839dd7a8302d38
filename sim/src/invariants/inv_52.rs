//! INV-52: a slow or failed dependency never blocks unrelated work.
//!
//! On a single node, ranges that wait for a parent's seal block only their own keys. In some boots that seal
//! is the only fault, and no request to other ranges may fail.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a refused request depends on the blocked range.
pub fn check(request: impl Display, is_dependent: bool) -> Result<(), Violation> {
    ensure(is_dependent, "INV-52", || {
        format!("{request} was refused although it does not depend on the blocked range")
    })
}
