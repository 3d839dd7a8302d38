//! Walks the records of a batch in place.
//!
//! ```text
//! record = length  attributes:i8  timestamp delta  offset delta  key:bytes  value:bytes  count  header*
//! header = name:bytes  value:bytes        bytes = length (-1 for null) and data; all numbers are varints
//! ```

use std::borrow::Cow;

use bytes::Bytes;

use super::{CODEC, Codec, Error, Header, NATIVE_BYTES_MAX, STORED_HEADER_BYTES};
use crate::reader::Reader;

/// The decompressed records of a stored batch.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    pub(super) header: Header,
    pub(super) bytes: Cow<'a, [u8]>,
}

impl<'a> Records<'a> {
    /// Does not copy uncompressed records.
    pub fn of(stored: &'a [u8]) -> Result<Self, Error> {
        Self::within(stored, NATIVE_BYTES_MAX)
    }

    pub(crate) fn within(stored: &'a [u8], max: usize) -> Result<Self, Error> {
        let header = Header::of(stored)?;
        match header.codec.decompress(&stored[STORED_HEADER_BYTES..], max) {
            Ok(bytes) => Ok(Self { header, bytes }),
            Err(compression::kafka::Error::TooLarge) => Err(Error::TooLarge { max }),
            Err(compression::kafka::Error::Undecodable) => Err(Error::Undecodable),
        }
    }

    /// Ends with an error unless the declared count and the bytes run out together.
    pub fn iter(&self) -> impl Iterator<Item = Result<Record<'_>, Error>> {
        self.walk()
    }

    pub(super) fn walk(&self) -> Iter<'_> {
        Iter {
            reader: Reader(&self.bytes),
            left: self.header.count,
            base_timestamp: self.header.base_timestamp,
            append_time: self.header.append_time(),
            largest_bytes: 0,
        }
    }

    /// The stored form of the batch with only the records at these offset deltas, which must ascend.
    ///
    /// As after Kafka's compaction, it keeps its last offset, and thereby its producer's sequence numbers.
    pub fn retain(&self, deltas: &[u32]) -> Result<Bytes, Error> {
        let mut header = Header { native_bytes: 0, count: 0, max_timestamp: i64::MIN, ..self.header };
        let mut reader = Reader(&self.bytes);
        let mut plain = Vec::new();
        while let Some(&wanted) = deltas.get(header.count as usize) {
            let from = reader.0;
            let body = reader.varint_bytes().flatten().ok_or(Error::Malformed)?;
            let record = Record::read(body, header.base_timestamp).ok_or(Error::Malformed)?;
            if record.offset_delta == wanted {
                plain.extend_from_slice(&from[..from.len() - reader.0.len()]);
                header.count += 1;
                header.native_bytes += record.native_len() as u32;
                header.max_timestamp = header.max_timestamp.max(record.timestamp);
            }
        }
        header.max_timestamp = self.header.append_time().unwrap_or(header.max_timestamp);
        let compressed = (header.codec != Codec::None).then(|| header.codec.compress(&plain));
        let records = compressed.filter(|it| it.len() < plain.len()).unwrap_or_else(|| {
            header.attributes &= !CODEC;
            plain
        });
        Ok(header.store(&records))
    }
}

pub(super) struct Iter<'a> {
    reader: Reader<'a>,
    left: u32,
    base_timestamp: i64,
    append_time: Option<i64>,
    /// The size of the largest record so far, without its length.
    pub(super) largest_bytes: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = Result<Record<'a>, Error>;

    // Inlining keeps the record in registers.
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        // An empty body is malformed too.
        let body = self.reader.varint_bytes().flatten().unwrap_or_default();
        self.largest_bytes = self.largest_bytes.max(body.len());
        match Record::read(body, self.base_timestamp) {
            Some(record) if (self.left == 0) == self.reader.0.is_empty() => {
                Some(Ok(Record { timestamp: self.append_time.unwrap_or(record.timestamp), ..record }))
            }
            _ => {
                self.left = 0;
                Some(Err(Error::Malformed))
            }
        }
    }
}

/// One record. `None` is null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The distance from the batch's base offset.
    pub offset_delta: u32,
    /// The time that consumers see, in epoch milliseconds, or -1 for none.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub(super) header_count: usize,
    /// Encoded, and known to be valid.
    pub(super) headers: &'a [u8],
}

impl<'a> Record<'a> {
    /// A record without headers.
    #[must_use]
    pub fn new(timestamp: i64, key: Option<&'a [u8]>, value: Option<&'a [u8]>) -> Self {
        Self { offset_delta: 0, timestamp, key, value, header_count: 0, headers: &[] }
    }

    /// Names and values, in order. Names may repeat.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut reader = Reader(self.headers);
        (0..self.header_count).map_while(move |_| Some((reader.varint_bytes()??, reader.varint_bytes()?)))
    }

    #[inline(always)]
    fn read(body: &'a [u8], base_timestamp: i64) -> Option<Self> {
        let mut reader = Reader(body);
        // No attribute is defined. Some clients read this byte as a varint, so its top bit would derail them.
        let [0..0x80] = reader.fixed()? else { return None };
        let record = Self {
            timestamp: base_timestamp.wrapping_add(reader.varint::<64>()?),
            offset_delta: reader.varint::<32>()?.try_into().ok()?,
            key: reader.varint_bytes()?,
            value: reader.varint_bytes()?,
            header_count: reader.varint::<32>()?.try_into().ok()?,
            headers: reader.0,
        };
        for _ in 0..record.header_count {
            reader.varint_bytes()??;
            reader.varint_bytes()?;
        }
        reader.0.is_empty().then_some(record)
    }
}
