//! INV-4: an error reply never hides an acknowledgement.
//!
//! Clients rely on errors that guarantee no effect, so no record of such a request may ever be read.

use std::fmt::Display;

use wire::{Effect, Reason};

use super::{Violation, ensure};

/// Checks that a batch that was read had not been refused with a no-effect error.
pub fn check(batch: impl Display, refused: Option<Reason>) -> Result<(), Violation> {
    let definite_error = refused.filter(|reason| reason.effect() == Effect::None);
    ensure(definite_error.is_none(), "INV-4", || {
        format!("{batch} was refused with {definite_error:?} but was read")
    })
}
