//! Finds the records that dead letters name.

use types::{KeySpan, Offset, WallTime};

use crate::payload::kafka_read::kafka_header;
use crate::payload::{Frames, MalformedBatch, Projection};

/// What a redelivery has to know of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, types::Codec)]
pub struct FoundRecord {
    /// They include the record's key, and lie within one partition.
    pub keys: KeySpan,
    pub appended_at: WallTime,
    /// Whether it has the key that was asked for, if any was.
    pub is_selected: bool,
}

impl Frames {
    /// The records at the sorted `offsets`, including those that a split has moved to another partition.
    pub fn find_records(
        &self,
        offsets: &[u64],
        wanted_key: Option<&[u8]>,
    ) -> Result<Vec<(u64, FoundRecord)>, MalformedBatch> {
        let mut found = Vec::new();
        for (projection, frame) in self.iter() {
            let start = projection.base + frame.header.base_offset.0;
            let end = projection.base + frame.header.end_offset().0;
            let first = offsets.get(offsets.partition_point(|offset| *offset < start));
            if first.is_none_or(|first| *first >= end) || kafka_header(frame).is_some_and(|it| it.control) {
                continue;
            }
            let Projection { base, selected, stored, hash, .. } = *projection;
            Projection { selected: stored, ..*projection }.walk_keys(frame, |offset, key, _| {
                let Some(offset) = offset.filter(|it| offsets.binary_search(it).is_ok()) else {
                    return Ok(());
                };
                let position = u64::from(stored.stored_position(hash, key, Offset(offset - base)).0);
                let own = KeySpan::new(position, position + 1).filter(|_| selected != stored);
                let record = FoundRecord {
                    keys: own.unwrap_or(selected),
                    appended_at: frame.header.append_time,
                    is_selected: wanted_key.is_none() || key == wanted_key,
                };
                found.push((offset, record));
                Ok(())
            })?;
        }
        Ok(found)
    }
}
