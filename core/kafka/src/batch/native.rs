//! Converts records between Kafka's encoding and that of `types::record`.
//!
//! | Kafka | | Native |
//! |---|---|---|
//! | null value | ↔ | empty value, and the header `malachi-tombstone` |
//! | null header value | → | empty header value |
//! | negative timestamp | → | 0 |
//! | no timestamp (-1) | ← | timestamp of 2^63 or more |
//! | replacement characters, because clients decode names | ← | header name that is not UTF-8 |

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::Writer;
use types::limits;
pub use types::record::TOMBSTONE_HEADER;

use super::builder::put_bytes;
use super::{Error, NATIVE_BYTES_MAX, Record, Records, require};
use crate::reader::Reader;

/// A native header with an empty name and value.
const HEADER_BYTES_MIN: usize = 10;

/// Converts a stored batch to uncompressed native records, of exactly the size that its header declares.
pub fn to_native(stored: &[u8]) -> Result<Bytes, Error> {
    to_native_with(stored, |_| ())
}

/// Like [`to_native`], and reports each record's offset delta.
pub fn to_native_with(stored: &[u8], mut on_record: impl FnMut(u32)) -> Result<Bytes, Error> {
    let records = Records::of(stored)?;
    let declared = records.header.native_bytes as usize;
    require(declared <= NATIVE_BYTES_MAX, Error::Malformed)?;
    let mut out = BytesMut::with_capacity(declared);
    for record in records.iter() {
        let record = record?;
        require(out.len() + record.native_len() <= declared, Error::Malformed)?;
        record.put_native(&mut out);
        on_record(record.offset_delta);
    }
    require(out.len() == declared, Error::Malformed)?;
    Ok(out.freeze())
}

/// The timestamp that Kafka consumers see on one record in the native encoding.
pub fn native_timestamp(native: &[u8]) -> Result<i64, Error> {
    before_headers(&mut Reader(native)).map(|record| record.timestamp).ok_or(Error::Malformed)
}

impl<'a> Record<'a> {
    /// The size of the record in the native encoding.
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

    fn put_native(&self, out: &mut BytesMut) {
        let tombstone = self.value.is_none().then_some((TOMBSTONE_HEADER, None));
        out.put_opt_blob(self.key);
        out.put_blob(self.value.unwrap_or_default());
        out.put_i64(self.timestamp.max(0));
        out.put_count(self.header_count + usize::from(tombstone.is_some()));
        for (name, value) in self.headers().chain(tombstone) {
            out.put_opt_blob(Some(name));
            out.put_opt_blob(Some(value.unwrap_or_default()));
        }
    }

    /// Converts exactly one native record. Replaces the contents of `headers` with the converted headers.
    pub fn from_native(native: &'a [u8], headers: &'a mut Vec<u8>) -> Option<Self> {
        let reader = &mut Reader(native);
        let mut record = before_headers(reader)?;
        headers.clear();
        for _ in 0..u32::from_be_bytes(reader.fixed()?) {
            let name = opt_blob(reader)??;
            let value = opt_blob(reader)??;
            if name == TOMBSTONE_HEADER && record.value.is_some_and(<[u8]>::is_empty) {
                record.value = None;
            } else {
                put_bytes(headers, Some(String::from_utf8_lossy(name).as_bytes()));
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
