//! Transaction markers: control batches of one record.

use bytes::Bytes;

use super::{HEADER_BYTES, Header, MAGIC_AT, Record, Records, STORED_HEADER_BYTES};

/// The stored form of the marker that ends a producer's transaction.
#[must_use]
pub fn stored_marker(producer: (i64, i16), is_commit: bool, timestamp: i64) -> Bytes {
    let key = [0, 0, 0, is_commit.into()];
    let record = Record::new(timestamp, Some(&key), Some(&[0; 6]));
    let mut stored =
        super::builder::control_batch(0, producer, &record)[HEADER_BYTES - STORED_HEADER_BYTES..].to_vec();
    stored[..MAGIC_AT].copy_from_slice(&(record.native_len() as u32).to_be_bytes());
    stored.into()
}

/// Whether a stored batch is a COMMIT marker.
#[must_use]
pub fn is_commit_marker(stored: &[u8]) -> bool {
    Header::of(stored).is_ok_and(|header| header.control)
        && Records::of(stored).is_ok_and(|all| all.iter().flatten().any(|it| it.key == Some(&[0, 0, 0, 1])))
}
