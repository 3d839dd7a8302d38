//! The read path, from a fetch or subscription to a page of records.
//!
//! [`fetch`] and [`stream`] resolve the starting position. [`reader`] collects records range by range, up to
//! the [`high_watermark`]. A fetch that finds no records waits in [`long_poll`], and passes the
//! [`end_check`] before it returns empty.

pub(crate) mod batch_slice;
pub(crate) mod end_check;
pub mod fetch;
pub(crate) mod high_watermark;
pub(crate) mod long_poll;
pub(crate) mod partial_batch_cache;
pub(crate) mod positions;
pub(crate) mod readahead;
pub(crate) mod reader;
pub(crate) mod scan;
pub(crate) mod seek;
pub(crate) mod skipped_records;
pub(crate) mod stream;
