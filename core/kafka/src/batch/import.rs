//! Makes the stored form of batches that were fetched from a Kafka cluster.
//!
//! Unlike a producer's, such a batch may be compacted or empty, and may carry the broker's time. Its records
//! keep their bytes, unless the batch starts too early or is too large for native readers.

use std::ops::Range;

use bytes::Bytes;

use super::{
    APPEND_TIME, Builder, CHECKED_AT, CODEC, CRC_AT, Error, HEADER_BYTES, Header, MAGIC, MAGIC_AT,
    NATIVE_BYTES_MAX, Records, STORED_HEADER_BYTES, WireBatch, require,
};

/// Kafka limits only the compressed size of a batch.
pub(crate) const DECOMPRESSED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// A batch of several records is divided above this size, which a node with the lowest memory limit accepts.
const UNDIVIDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A batch with at least one record, and without a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    pub offsets: Range<u64>,
    pub count: u32,
    pub stored: Bytes,
}

/// Removes the first of `batches`, and returns its records from the offset `from` on. A marker has none.
pub fn import(batches: &mut &[u8], from: u64) -> Result<Vec<Imported>, Error> {
    if let Some((_, rest)) = batches.split_first_chunk().filter(|(head, _)| is_empty_batch(head)) {
        *batches = rest;
        return Ok(Vec::new());
    }
    let WireBatch { base_offset, header, body } = WireBatch::split_off(batches)?;
    let last = base_offset.checked_add(header.last_offset_delta.into());
    let last = last.filter(|last| (0..=*last).contains(&base_offset)).ok_or(Error::Offsets)?;
    let offsets = base_offset.cast_unsigned()..last.cast_unsigned() + 1;
    if header.control || offsets.end <= from {
        return Ok(Vec::new());
    }
    let records = Records::within(body, DECOMPRESSED_BYTES_MAX)?;
    let mut next = offsets.start;
    let mut native_bytes = 0;
    let mut max_timestamp = i64::MIN;
    for record in records.iter() {
        let record = record?;
        let offset = offsets.start + u64::from(record.offset_delta);
        require((next..offsets.end).contains(&offset), Error::Offsets)?;
        next = offset + 1;
        native_bytes += record.native_len();
        max_timestamp = max_timestamp.max(record.timestamp);
    }
    let bytes_max = if header.count == 1 { NATIVE_BYTES_MAX } else { UNDIVIDED_BYTES_MAX };
    if offsets.start < from || native_bytes.max(records.bytes.len()) > bytes_max {
        return rebuild(&records, base_offset, from);
    }
    Ok(vec![store(base_offset, Header { max_timestamp, ..header }, native_bytes, body)])
}

/// Kafka's compaction keeps the header of a producer's last batch.
pub(crate) fn is_empty_batch(head: &[u8; HEADER_BYTES]) -> bool {
    let (prefix, body) = head.split_at(HEADER_BYTES - STORED_HEADER_BYTES);
    prefix.ends_with(&(STORED_HEADER_BYTES as u32).to_be_bytes())
        && body[MAGIC_AT] == MAGIC
        && body.ends_with(&[0; 4])
        && body[CRC_AT..CHECKED_AT] == crc32c::crc32c(&body[CHECKED_AT..]).to_be_bytes()
}

/// Encodes valid records again, in as many batches as they need.
fn rebuild(records: &Records<'_>, base: i64, from: u64) -> Result<Vec<Imported>, Error> {
    let all = records.iter().flatten().map(|it| (base + i64::from(it.offset_delta), it));
    let mut wanted = all.skip_while(|(offset, _)| offset.cast_unsigned() < from).peekable();
    let mut rebuilt = Vec::new();
    while let Some(&(first, _)) = wanted.peek() {
        let mut builder = Builder::new(first, 0);
        let mut native_bytes = 0;
        // A record can be a few bytes longer in Kafka's encoding, which has the same limit.
        while let Some((offset, record)) = wanted
            .next_if(|(_, it)| native_bytes == 0 || native_bytes + it.native_len() <= UNDIVIDED_BYTES_MAX / 2)
        {
            builder.push(offset, &record);
            native_bytes += record.native_len();
        }
        require(
            native_bytes.max(builder.len()) <= NATIVE_BYTES_MAX,
            Error::TooLarge { max: NATIVE_BYTES_MAX },
        )?;
        let wire = builder.finish_as_producer(records.header.codec, None);
        let body = &wire[HEADER_BYTES - STORED_HEADER_BYTES..];
        let header = Header { attributes: records.header.attributes, ..Header::of(body)? };
        rebuilt.push(store(first, header, native_bytes, body));
    }
    Ok(rebuilt)
}

/// A delete horizon stays as the base timestamp, to which the records' deltas refer, but loses its flag.
fn store(base: i64, header: Header, native_bytes: usize, body: &[u8]) -> Imported {
    let base = base.cast_unsigned();
    let mut stored = body.to_vec();
    let (head, records) = stored.split_at_mut(STORED_HEADER_BYTES);
    head[..MAGIC_AT].copy_from_slice(&(native_bytes as u32).to_be_bytes());
    Header { attributes: header.attributes & (CODEC | APPEND_TIME), producer: None, ..header }
        .write(head, records);
    let offsets = base..base + u64::from(header.last_offset_delta.cast_unsigned()) + 1;
    Imported { offsets, count: header.count, stored: stored.into() }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{Codec, Producer, Record, TRANSACTIONAL, gap_marker, serve, to_native};
    use super::*;

    /// A transaction's batch for the offsets 10 to 19, whose records have their offsets as timestamps.
    fn batch(offsets: &[i64], value: &[u8], edit: impl FnOnce(&mut Header)) -> Vec<u8> {
        let mut builder = Builder::new(10, 0);
        offsets.iter().for_each(|at| builder.push(*at, &Record::new(*at, None, Some(value))));
        builder.extend_to(19);
        let producer = Producer { id: 7, epoch: 1, base_sequence: 3 };
        let mut wire = builder.finish_as_producer(Codec::Zstd, Some(producer)).to_vec();
        let mut header = Header::of(&wire[12..]).unwrap();
        header.attributes |= TRANSACTIONAL;
        edit(&mut header);
        if header.count == 0 {
            wire.truncate(HEADER_BYTES);
            wire[11] = STORED_HEADER_BYTES as u8;
        }
        let (head, records) = wire[12..].split_at_mut(STORED_HEADER_BYTES);
        header.write(head, records);
        wire
    }

    /// The offsets and timestamps in each stored batch.
    fn imported(mut wire: &[u8], from: u64) -> Result<Vec<Vec<(i64, i64)>>, Error> {
        let read = |Imported { offsets, stored, .. }| {
            let header = Header::of(&stored).unwrap();
            assert_eq!((header.producer, header.attributes & !APPEND_TIME), (None, Codec::Zstd as i16));
            assert!(offsets.start >= from && to_native(&stored).is_ok());
            let served = serve(&stored, offsets.start.cast_signed(), None).unwrap().concat();
            crate::client::fetched(&served)
                .unwrap()
                .records
                .iter()
                .map(|it| (it.offset, it.timestamp))
                .collect()
        };
        let all = import(&mut wire, from)?;
        assert!(wire.is_empty());
        Ok(all.into_iter().map(read).collect())
    }

    #[test]
    fn records_keep_their_offsets_and_timestamps() {
        let with_horizon = batch(&[12, 15], b"v", |it| it.attributes |= 0x40);
        assert_eq!(imported(&with_horizon, 0), Ok(vec![vec![(12, 12), (15, 15)]]));
        assert_eq!(imported(&with_horizon, 13), Ok(vec![vec![(15, 15)]]));
        assert_eq!(imported(&with_horizon, 16), Ok(vec![]));
        let appended = batch(&[12, 15], b"v", |it| *it = it.with_append_time(5));
        assert_eq!(imported(&appended, 13), Ok(vec![vec![(15, 5)]]));
        let stored = import(&mut &appended[..], 0).unwrap().remove(0).stored;
        let compacted = Records::of(&stored).unwrap().retain(&[2]).unwrap();
        assert_eq!(Header::of(&compacted).unwrap().append_time(), Some(5));
        let large = batch(&[12, 15], &vec![0; UNDIVIDED_BYTES_MAX / 2], |_| {});
        assert_eq!(imported(&large, 0), Ok(vec![vec![(12, 12)], vec![(15, 15)]]));
        let single = batch(&[12], &vec![0; UNDIVIDED_BYTES_MAX + 1], |_| {});
        assert_eq!(imported(&single, 0), Ok(vec![vec![(12, 12)]]));
    }

    #[test]
    fn batches_without_records_are_dropped_and_invalid_ones_refused() {
        let mut empty = batch(&[12], b"v", |it| it.count = 0);
        assert_eq!([imported(&empty, 0), imported(&gap_marker(3), 0)], [Ok(vec![]), Ok(vec![])]);
        empty[30] ^= 1;
        assert_eq!(imported(&empty, 0), Err(Error::Checksum));
        assert_eq!(imported(&batch(&[12, 12], b"v", |_| {}), 0), Err(Error::Offsets));
        assert_eq!(imported(&batch(&[12], b"v", |it| it.last_offset_delta = 1), 0), Err(Error::Offsets));
    }
}
