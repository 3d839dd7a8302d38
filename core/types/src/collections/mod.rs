//! An ordered map, an ordered set and a sort that compile to little code.
//!
//! The standard library compiles about 13 kB of machine code for each type of `BTreeMap`, and 6 kB for each call of a
//! sort. The broker has hundreds of both. The types here have the same methods and the same order.

mod entry;
mod iter;
mod map;
mod set;
mod sort;
#[cfg(test)]
mod tests;

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use map::SortedMap;
pub use set::SortedSet;
pub use sort::SharedSort;
