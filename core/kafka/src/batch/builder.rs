//! Builds batches for Kafka consumers from records that cannot be served as they are stored.

use bytes::{BufMut, Bytes};

use super::{
    CONTROL, Codec, Error, HEADER_BYTES, Header, Producer, Record, STORED_HEADER_BYTES, TRANSACTIONAL,
};

/// Builds one batch. It is not compressed, because gzip is the only codec that all clients have.
///
/// Offsets may have gaps. They must ascend from the base offset, and stay within 2^31 of it.
#[derive(Debug)]
pub struct Builder {
    base_offset: i64,
    header: Header,
    /// Starts with room for the header.
    out: Vec<u8>,
    /// Reused for the headers of each native record.
    scratch: Vec<u8>,
}

impl Builder {
    /// Reserves `capacity` bytes for records.
    #[must_use]
    pub fn new(base_offset: i64, capacity: usize) -> Self {
        let mut out = Vec::with_capacity(HEADER_BYTES + capacity);
        out.resize(HEADER_BYTES, 0);
        let header = Header {
            native_bytes: 0,
            count: 0,
            codec: Codec::None,
            transactional: false,
            control: false,
            base_timestamp: 0,
            max_timestamp: i64::MIN,
            producer: None,
            last_offset_delta: 0,
            attributes: 0,
        };
        Self { base_offset, header, out, scratch: Vec::new() }
    }

    /// Appends a Kafka record at `offset`, whatever its `offset_delta`.
    pub fn push(&mut self, offset: i64, record: &Record<'_>) {
        self.extend_to(offset);
        let Self { header, out, .. } = self;
        if header.count == 0 {
            header.base_timestamp = record.timestamp;
        }
        header.count += 1;
        header.max_timestamp = header.max_timestamp.max(record.timestamp);

        let time_delta = record.timestamp.wrapping_sub(header.base_timestamp);
        let offset_delta = offset - self.base_offset;
        put_varint(out, record.body_len(time_delta, offset_delta) as i64);
        out.push(0);
        put_varint(out, time_delta);
        put_varint(out, offset_delta);
        put_bytes(out, record.key);
        put_bytes(out, record.value);
        put_varint(out, record.header_count as i64);
        out.put_slice(record.headers);
    }

    /// Converts and appends exactly one record in the native encoding. Appends nothing if it is malformed.
    pub fn push_native(&mut self, offset: i64, native: &[u8]) -> Result<(), Error> {
        let mut scratch = std::mem::take(&mut self.scratch);
        self.push(offset, &Record::from_native(native, &mut scratch).ok_or(Error::Malformed)?);
        self.scratch = scratch;
        Ok(())
    }

    /// Makes consumers continue after `last_offset`, even if the last record is earlier.
    pub fn extend_to(&mut self, last_offset: i64) {
        let delta = (last_offset - self.base_offset).clamp(0, i32::MAX.into()) as i32;
        self.header.last_offset_delta = self.header.last_offset_delta.max(delta);
    }

    /// The size of the batch in bytes, including its header.
    #[must_use]
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether the batch has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.header.count == 0
    }

    /// The wire form, or no bytes if there are no records: an empty batch stalls or crashes some clients.
    ///
    /// With `append_time`, in epoch milliseconds, consumers see that time on every record (`LogAppendTime`).
    #[must_use]
    pub fn finish(self, append_time: Option<i64>) -> Bytes {
        if self.is_empty() { Bytes::new() } else { self.encode(append_time) }
    }

    fn encode(mut self, append_time: Option<i64>) -> Bytes {
        let header = append_time.map_or(self.header, |time| self.header.with_append_time(time));
        let (head, records) = self.out.split_at_mut(HEADER_BYTES);
        super::write_prefix(head, self.base_offset, STORED_HEADER_BYTES + records.len());
        header.write(&mut head[HEADER_BYTES - STORED_HEADER_BYTES..], records);
        self.out.into()
    }

    pub(crate) fn finish_as_producer(mut self, codec: Codec, producer: Option<Producer>) -> Bytes {
        let records = self.out.split_off(HEADER_BYTES);
        self.out.put_slice(&codec.compress(&records));
        let is_transactional = producer
            .is_some_and(|it| it.id > 0 && types::ProducerId(it.id.cast_unsigned()).is_transactional());
        let attributes = codec as i16 | if is_transactional { TRANSACTIONAL } else { 0 };
        self.header = Header { attributes, producer, ..self.header };
        self.finish(None)
    }
}

impl<'a> Record<'a> {
    /// The record with further headers after its own. Replaces the contents of `buffer` with all of them.
    #[must_use]
    pub fn with_headers(self, added: &[(&str, &[u8])], buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        buffer.put_slice(self.headers);
        for (name, value) in added {
            put_bytes(buffer, Some(name.as_bytes()));
            put_bytes(buffer, Some(value));
        }
        Self { header_count: self.header_count + added.len(), headers: buffer, ..self }
    }

    /// What [`Builder::push`] adds to a batch whose records all have this one's timestamp.
    #[must_use]
    pub fn wire_len(&self, offset_delta: i64) -> usize {
        let len = self.body_len(0, offset_delta);
        varint_len(len as i64) + len
    }

    #[inline]
    fn body_len(&self, time_delta: i64, offset_delta: i64) -> usize {
        let numbers =
            varint_len(time_delta) + varint_len(offset_delta) + varint_len(self.header_count as i64);
        1 + numbers + bytes_len(self.key) + bytes_len(self.value) + self.headers.len()
    }
}

/// A batch that moves a consumer past `offset` and delivers nothing: a COMMIT marker of producer 0.
///
/// Clients that send a Fetch version below 11 may hand it to the application.
#[must_use]
pub fn gap_marker(offset: i64) -> Bytes {
    // The key is a version and the marker's type. The value is a version and the coordinator's epoch.
    control_batch(offset, (0, 0), &Record::new(0, Some(&[0, 0, 0, 1]), Some(&[0; 6])))
}

/// A [`gap_marker`] without its record, as Kafka's compaction leaves one. Not every client gets past it.
#[must_use]
pub fn empty_gap_marker(offset: i64) -> Bytes {
    let mut builder = Builder::new(offset, 0);
    (builder.header.attributes, builder.header.max_timestamp) = (TRANSACTIONAL | CONTROL, 0);
    builder.header.producer = Some(Producer { id: 0, epoch: 0, base_sequence: -1 });
    builder.encode(None)
}

pub(super) fn control_batch(offset: i64, (id, epoch): (i64, i16), record: &Record<'_>) -> Bytes {
    let mut builder = Builder::new(offset, 17);
    builder.push(offset, record);
    builder.header.attributes = TRANSACTIONAL | CONTROL;
    builder.header.producer = Some(Producer { id, epoch, base_sequence: -1 });
    builder.finish(None)
}

#[inline]
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.put_slice(bytes.unwrap_or_default());
}

fn bytes_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_len(bytes.len() as i64) + bytes.len())
}

#[inline]
fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn varint_len(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}
