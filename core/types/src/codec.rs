//! Bounds-checked big-endian encoding and decoding.
//!
//! A [`Reader`] checks every length and count against the remaining input before anything is allocated for
//! it. Decoders end with [`Reader::finish`] to reject trailing bytes. The client protocol, the disk formats
//! and the replicated state all use this module.
//!
//! # Declaring a message
//!
//! With `#[derive(Codec)]` the declaration is the layout, so **reordering fields changes the format**.
//!
//! | type | encoding |
//! |---|---|
//! | struct, tuple | the fields in order |
//! | enum | the explicit discriminant as a `u8`, then the variant's fields |
//! | `Option` | `00`, or `01` and the value |
//! | `Bytes`, `String`, names | a blob: `length:u32 bytes` |
//! | `Vec`, a map or a set | `count:u32`, then the items; keys ascend strictly |
//!
//! | `#[codec(..)]` | meaning |
//! |---|---|
//! | `len = 1..=MAX` | bounds a blob's length or a list's count, before its contents are read |
//! | `valid = path` | a predicate that the decoded field, or the whole type, must satisfy |
//! | `with = Type` | uses that [`Format`] |
//! | `trailing` | the message ends before this field if the field has its default value |
//! | `absent = value` | the field is not encoded, and decodes as `value` |
//!
//! An enum without fields also gets `ALL`, the array of its variants.

mod value;

use std::ops::RangeBounds;

use bytes::{Buf, Bytes, BytesMut};

pub use derive::{Codec, Variants};
pub use value::{Codec, Format};

/// Exclusive bound on the offsets and counters that a peer may send, so that arithmetic cannot overflow.
pub(crate) const NUMBER_END: u64 = 1 << 62;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the input ends inside a field")]
    Truncated,
    #[error("bytes are left over after the last field")]
    Trailing,
    /// The named tag, length or value is not allowed at this position.
    #[error("{0} is not valid")]
    Invalid(&'static str),
}

/// Fails with [`Error::Invalid`] unless `is_valid`.
#[inline]
pub fn ensure(is_valid: bool, what: &'static str) -> Result<()> {
    if is_valid { Ok(()) } else { Err(Error::Invalid(what)) }
}

/// The minimum of `sizes`, for derived constants.
#[must_use]
pub const fn smallest(mut sizes: &[usize]) -> usize {
    let mut smallest = usize::MAX;
    while let [size, rest @ ..] = sizes {
        smallest = if *size < smallest { *size } else { smallest };
        sizes = rest;
    }
    smallest
}

/// Reads fields from the front of a shared slice.
#[derive(Clone, Debug)]
pub struct Reader {
    rest: Bytes,
}

impl Reader {
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        Self { rest: bytes }
    }

    /// Runs `read` on `bytes`, and rejects what it leaves unread.
    pub fn read_all<T, E: From<Error>>(
        bytes: Bytes,
        read: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut reader = Self::new(bytes);
        let value = read(&mut reader)?;
        reader.finish()?;
        Ok(value)
    }

    /// The unread bytes.
    #[must_use]
    pub fn rest(&self) -> &[u8] {
        &self.rest
    }

    /// Checks the length of the next blob or list, without consuming it.
    pub fn check_len(&self, allowed: impl RangeBounds<usize>, what: &'static str) -> Result<()> {
        let len = u32::from_be_bytes(*self.rest.first_chunk().ok_or(Error::Truncated)?);
        ensure(allowed.contains(&(len as usize)), what)
    }

    /// Number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Fails with [`Error::Trailing`] unless all input was consumed.
    pub fn finish(self) -> Result<(), Error> {
        if self.rest.is_empty() { Ok(()) } else { Err(Error::Trailing) }
    }

    fn require(&self, len: usize) -> Result<(), Error> {
        if self.rest.len() < len { Err(Error::Truncated) } else { Ok(()) }
    }

    pub fn u8(&mut self) -> Result<u8, Error> {
        self.require(1)?;
        Ok(self.rest.get_u8())
    }

    pub fn u16(&mut self) -> Result<u16, Error> {
        self.require(2)?;
        Ok(self.rest.get_u16())
    }

    pub fn u32(&mut self) -> Result<u32, Error> {
        self.require(4)?;
        Ok(self.rest.get_u32())
    }

    pub fn u64(&mut self) -> Result<u64, Error> {
        self.require(8)?;
        Ok(self.rest.get_u64())
    }

    pub fn u128(&mut self) -> Result<u128, Error> {
        self.require(16)?;
        Ok(self.rest.get_u128())
    }

    /// Reads a byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, Error> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Error::Invalid("a boolean")),
        }
    }

    /// Reads an unsigned LEB128 integer of 1 to 10 bytes. Only the shortest form is valid, so each value has
    /// one encoding.
    pub fn varint(&mut self) -> Result<u64, Error> {
        let mut value = 0_u64;
        for shift in (0..70).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            // The tenth byte holds only one bit.
            if shift == 63 && bits > 1 {
                return Err(Error::Invalid("a varint"));
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                let shortest = byte != 0 || shift == 0;
                return if shortest { Ok(value) } else { Err(Error::Invalid("a varint")) };
            }
        }
        Err(Error::Invalid("a varint"))
    }

    /// Returns the next `len` bytes without copying.
    pub fn take(&mut self, len: usize) -> Result<Bytes, Error> {
        self.require(len)?;
        Ok(self.rest.split_to(len))
    }

    /// Reads `length:u32 bytes`.
    pub fn blob(&mut self) -> Result<Bytes, Error> {
        let len = self.u32()? as usize;
        self.take(len)
    }

    /// Reads `00` (null) or `01 length:u32 bytes`.
    pub fn opt_blob(&mut self) -> Result<Option<Bytes>, Error> {
        if self.bool()? { self.blob().map(Some) } else { Ok(None) }
    }

    /// Reads a `u32` count of items that are each at least `item_bytes_min` bytes long. Rejects a count that
    /// cannot fit in the remaining input, so the caller can safely allocate for it.
    pub fn count(&mut self, item_bytes_min: usize) -> Result<usize, Error> {
        let count = self.u32()? as usize;
        match count.checked_mul(item_bytes_min.max(1)) {
            Some(bytes) if bytes <= self.rest.len() => Ok(count),
            Some(_) | None => Err(Error::Invalid("a count")),
        }
    }
}

/// Appends fields to a buffer.
pub trait Writer: Sized {
    /// Writes `bytes` without a length.
    fn put_raw(&mut self, bytes: &[u8]);

    /// Like [`put_raw`](Self::put_raw), but the buffer may keep a reference instead of a copy.
    fn put_shared(&mut self, bytes: &Bytes) {
        self.put_raw(bytes);
    }

    /// Writes `length:u32 bytes`. Panics above 4 GiB, which every caller's limits rule out.
    fn put_blob(&mut self, bytes: &[u8]) {
        self.put_count(bytes.len());
        self.put_raw(bytes);
    }

    /// Writes `00` (null) or `01 length:u32 bytes`.
    fn put_opt_blob(&mut self, bytes: Option<&[u8]>) {
        self.put_bool(bytes.is_some());
        if let Some(bytes) = bytes {
            self.put_blob(bytes);
        }
    }

    /// Writes a list length as a `u32`.
    fn put_count(&mut self, count: usize) {
        u32::try_from(count).expect("lengths are limited far below 4 GiB").encode_to(self);
    }

    fn put_list(&mut self, items: &[impl Codec]) {
        self.put_count(items.len());
        items.iter().for_each(|item| item.encode_to(self));
    }

    /// Writes a table of `count` rows; see [`Reader::rows`].
    fn put_rows<'a, K: Codec, V: Codec + 'a>(
        &mut self,
        count: usize,
        rows: impl Iterator<Item = (K, &'a V)>,
    ) {
        self.put_count(count);
        for (key, value) in rows {
            key.encode_to(self);
            value.encode_to(self);
        }
    }

    /// Writes the shortest LEB128 encoding; see [`Reader::varint`].
    fn put_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.put_raw(&[0x80 | (value & 0x7f) as u8]);
            value >>= 7;
        }
        self.put_raw(&[value as u8]);
    }

    /// Writes `00` or `01`.
    fn put_bool(&mut self, value: bool) {
        self.put_raw(&[u8::from(value)]);
    }
}

impl Writer for BytesMut {
    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// A writer that only counts.
#[derive(Debug)]
pub struct Length(usize);

impl Length {
    /// The number of bytes that `encode` writes.
    pub fn of(encode: impl FnOnce(&mut Self)) -> usize {
        let mut length = Self(0);
        encode(&mut length);
        length.0
    }
}

impl Writer for Length {
    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_larger_than_input_is_rejected() {
        let mut reader = Reader::new(Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 1, 2, 3]));
        assert_eq!(reader.count(17), Err(Error::Invalid("a count")));
    }

    #[test]
    fn null_and_empty_differ() {
        let mut bytes = BytesMut::new();
        bytes.put_opt_blob(None);
        bytes.put_opt_blob(Some(b""));
        let mut reader = Reader::new(bytes.freeze());
        assert_eq!(reader.opt_blob(), Ok(None));
        assert_eq!(reader.opt_blob(), Ok(Some(Bytes::new())));
        assert_eq!(reader.finish(), Ok(()));
    }

    #[test]
    fn a_varint_has_one_encoding() {
        for value in [0, 1, 0x7f, 0x80, 0x3fff, 0x4000, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
            let mut bytes = BytesMut::new();
            bytes.put_varint(value);
            let mut reader = Reader::new(bytes.freeze());
            assert_eq!(reader.varint(), Ok(value));
            assert_eq!(reader.finish(), Ok(()));
        }
        let overflow = &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2];
        let invalid: [&'static [u8]; 5] = [&[0x80, 0], &[0xff, 0x80, 0], &[0x80; 11], &[0xff; 9], overflow];
        for bytes in invalid {
            assert!(Reader::new(Bytes::from_static(bytes)).varint().is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn trailing_bytes_and_unknown_tags_are_rejected() {
        assert_eq!(Reader::new(Bytes::from_static(&[0])).finish(), Err(Error::Trailing));
        assert!(Reader::new(Bytes::from_static(&[2])).opt_blob().is_err());
        assert_eq!(Reader::new(Bytes::from_static(&[1, 0, 0, 0, 5, 1])).opt_blob(), Err(Error::Truncated));
    }
}
