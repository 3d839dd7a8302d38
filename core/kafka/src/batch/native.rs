//! Converts records between Kafka's encoding and that of `types::record`.
//!
//! | Kafka | | Native |
//! |---|---|---|
//! | null value | ↔ | empty value, and the header `malachi-tombstone` |
//! | null header value | ↔ | empty header value, and then the header `malachi-null` |
//! | negative timestamp | → | no timestamp (2^64 - 1) |
//! | no timestamp (-1) | ← | timestamp of 2^63 or more |
//! | replacement characters, because clients decode names | ← | header name that is not UTF-8 |

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::Writer;
use types::limits;
use types::record::NULL_HEADER;
pub use types::record::TOMBSTONE_HEADER;

use super::builder::put_bytes;
use super::{Error, NATIVE_BYTES_MAX, Record, Records, require};
use crate::reader::Reader;

/// A native header with an empty name and value.
const HEADER_BYTES_MIN: usize = 10;

/// Converts a stored batch to uncompressed native records. Apart from the marks of null headers, they have exactly
/// the size that its header declares.
pub fn to_native(stored: &[u8]) -> Result<Bytes, Error> {
    to_native_with(stored, |_| ())
}

/// Like [`to_native`], and reports each record's offset delta.
pub fn to_native_with(stored: &[u8], mut on_record: impl FnMut(u32)) -> Result<Bytes, Error> {
    let records = Records::of(stored)?;
    let declared = records.header.native_bytes as usize;
    require(declared <= NATIVE_BYTES_MAX, Error::Malformed)?;
    let mut out = BytesMut::with_capacity(declared);
    let mut len = 0;
    for record in records.iter() {
        let record = record?;
        len += record.native_len();
        require(len <= declared, Error::Malformed)?;
        record.put_native(&mut out);
        on_record(record.offset_delta);
    }
    require(len == declared, Error::Malformed)?;
    Ok(out.freeze())
}

/// The timestamp that Kafka consumers see on one record in the native encoding.
pub fn native_timestamp(native: &[u8]) -> Result<i64, Error> {
    before_headers(&mut Reader(native)).map(|record| record.timestamp).ok_or(Error::Malformed)
}

impl<'a> Record<'a> {
    /// The size of the record in the native encoding, without the marks of null headers. Stored batches declare it.
    #[inline(always)]
    #[must_use]
    pub fn native_len(&self) -> usize {
        let mut len = limits::RECORD_BYTES_MIN + self.key.map_or(0, |key| 4 + key.len());
        len += self.value.map_or(HEADER_BYTES_MIN + TOMBSTONE_HEADER.len(), <[u8]>::len);
        for (name, value) in self.headers() {
            len += HEADER_BYTES_MIN + name.len() + value.map_or(0, <[u8]>::len);
        }
        len
    }

    /// Like [`native_len`](Self::native_len), with the marks.
    #[must_use]
    pub fn marked_native_len(&self) -> usize {
        self.native_len() + self.marks_len()
    }

    #[inline(always)]
    pub(super) fn marks_len(&self) -> usize {
        let null_count = self.headers().filter(|(_, value)| value.is_none()).count();
        null_count * (HEADER_BYTES_MIN + NULL_HEADER.len())
    }

    fn put_native(&self, out: &mut BytesMut) {
        out.put_opt_blob(self.key);
        out.put_blob(self.value.unwrap_or_default());
        out.put_i64(self.timestamp.max(-1));
        let count_at = out.len();
        out.put_u32(0);
        let mut count = 0_u32;
        let mut put_header = |name: &[u8], value: &[u8]| {
            out.put_opt_blob(Some(name));
            out.put_opt_blob(Some(value));
            count += 1;
        };
        for (name, value) in self.headers() {
            put_header(name, value.unwrap_or_default());
            if value.is_none() {
                put_header(NULL_HEADER, b"");
            }
        }
        if self.value.is_none() {
            put_header(TOMBSTONE_HEADER, b"");
        }
        out[count_at..][..size_of::<u32>()].copy_from_slice(&count.to_be_bytes());
    }

    /// Converts exactly one native record. Replaces the contents of `headers` with the converted headers.
    pub fn from_native(native: &'a [u8], headers: &'a mut Vec<u8>) -> Option<Self> {
        let reader = &mut Reader(native);
        let mut record = before_headers(reader)?;
        headers.clear();
        // Where the value of the previous header begins, if it is empty.
        let mut empty_at = None;
        for _ in 0..u32::from_be_bytes(reader.fixed()?) {
            let name = opt_blob(reader)??;
            let value = opt_blob(reader)??;
            if let Some(at) = empty_at.take().filter(|_| name == NULL_HEADER && value.is_empty()) {
                headers.truncate(at);
                put_bytes(headers, None);
            } else if name == TOMBSTONE_HEADER && record.value.is_some_and(<[u8]>::is_empty) {
                record.value = None;
            } else {
                put_bytes(headers, Some(String::from_utf8_lossy(name).as_bytes()));
                empty_at = value.is_empty().then_some(headers.len());
                put_bytes(headers, Some(value));
                record.header_count += 1;
            }
        }
        reader.0.is_empty().then_some(Self { headers, ..record })
    }
}

fn before_headers<'a>(reader: &mut Reader<'a>) -> Option<Record<'a>> {
    let key = opt_blob(reader)?;
    let value = blob(reader)?;
    Some(Record::new(reader.i64()?.max(-1), key, Some(value)))
}

fn blob<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = u32::from_be_bytes(reader.fixed()?);
    reader.take(len as usize)
}

fn opt_blob<'a>(reader: &mut Reader<'a>) -> Option<Option<&'a [u8]>> {
    match reader.fixed()? {
        [0] => Some(None),
        [1] => blob(reader).map(Some),
        _ => None,
    }
}
