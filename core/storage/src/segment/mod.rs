//! The files of one segment replica: naming, sparse index, scanning and reading.
//!
//! Everything here operates on bytes passed in. `store` performs the I/O and acts on the results.

pub mod index;
pub mod layout;
pub mod read;
pub mod scan;
