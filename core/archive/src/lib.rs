//! The objects that tiered storage and backups keep in a *location*, which is a directory or a bucket prefix.
//!
//! Procedures are async functions over a [`Store`], and need no runtime. The broker, the CLI and the simulator
//! therefore run the same code.

pub mod common_cut;
pub mod cut;
pub mod exports;
pub mod list;
pub mod manifest;
mod memory;
pub mod object;
pub mod probe;
pub mod protection;
pub mod requested_cut;
pub mod restore;
mod store;
pub mod sweep;
#[cfg(test)]
mod tests;
pub mod upload;

use std::ops::Range;

pub use memory::Memory;
pub use store::{ErrorKind, LIST_PAGE_MAX, Reply, Request, Store, StoreError};
use types::Offset;

pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// The offsets of `whole` that lie in none of `parts`, which are in order.
pub fn gaps(
    whole: Range<Offset>,
    parts: impl Iterator<Item = Range<Offset>>,
) -> impl Iterator<Item = Range<Offset>> {
    let mut next = whole.start;
    let parts = parts.chain(std::iter::once(whole.end..whole.end));
    parts.map(move |part| std::mem::replace(&mut next, part.end)..part.start).filter(|gap| !gap.is_empty())
}
