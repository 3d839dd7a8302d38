//! Load reports, which a range's primary sends to the leader of the range's vnode.
//!
//! ```text
//! loads  = list<topic:u128 range:u64 records:u64 bytes:u64 keyless:u16 list<position:u32>>          at least one
//! ```
//!
//! A missing report means that the load is unknown, not that it is zero.

use bytes::{BufMut, BytesMut};
use types::codec::{Error as CodecError, Reader, Writer};
use types::{Position, RangeId, RangeSeq, TopicId, limits};

/// Minimum encoded size of a report.
const LOAD_BYTES_MIN: usize = 16 + 8 + 8 + 8 + 2 + 4;

/// The write load on one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub range: RangeId,
    /// Records per second.
    pub records: u64,
    /// Record bytes per second.
    pub bytes: u64,
    /// Records without a key, per thousand sampled.
    pub keyless: u16,
    /// Positions of the sampled keys, sorted and with duplicates kept. At most [`limits::LOAD_KEYS_MAX`].
    pub keys: Vec<Position>,
}

pub(super) fn encode_loads(loads: &[Load], out: &mut BytesMut) {
    out.put_count(loads.len());
    for Load { range, records, bytes, keyless, keys } in loads {
        out.put_u128(range.topic.0);
        out.put_u64(range.seq.0);
        out.put_u64(*records);
        out.put_u64(*bytes);
        out.put_u16(*keyless);
        out.put_count(keys.len());
        keys.iter().for_each(|position| out.put_u32(position.0));
    }
}

pub(super) fn loads(reader: &mut Reader) -> Result<Vec<Load>, CodecError> {
    let count = reader.count(LOAD_BYTES_MIN)?;
    if !(1..=limits::LOADS_PER_MESSAGE_MAX).contains(&count) {
        return Err(CodecError::Invalid("a load report count"));
    }
    (0..count).map(|_| load(reader)).collect()
}

fn load(reader: &mut Reader) -> Result<Load, CodecError> {
    let topic = TopicId(reader.u128()?);
    let range = RangeId { topic, seq: RangeSeq(reader.u64()?) };
    let (records, bytes, keyless) = (reader.u64()?, reader.u64()?, reader.u16()?);
    let count = reader.count(4)?;
    if keyless > 1000 || count > limits::LOAD_KEYS_MAX {
        return Err(CodecError::Invalid("a load report"));
    }
    let keys: Vec<Position> =
        (0..count).map(|_| reader.u32().map(Position)).collect::<Result<_, CodecError>>()?;
    if !keys.is_sorted() {
        return Err(CodecError::Invalid("the sort order"));
    }
    Ok(Load { range, records, bytes, keyless, keys })
}
