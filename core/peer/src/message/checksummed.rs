//! Records in transit. Decoding computes their checksum, so that the link's thread reads them and the node
//! only compares two numbers.

use bytes::Bytes;
use types::codec::{self, Codec, Reader, Writer};

/// Bytes that are encoded like any others, and know their CRC-32 once they were received.
#[derive(Clone, Debug, Eq)]
pub struct Checksummed {
    bytes: Bytes,
    crc: Option<u32>,
}

impl Checksummed {
    /// The bytes and their actual CRC-32, with no seed. The receiver compares it with the declared one.
    #[must_use]
    pub fn into_parts(self) -> (Bytes, u32) {
        let crc = self.crc.unwrap_or_else(|| crc32fast::hash(&self.bytes));
        (self.bytes, crc)
    }
}

impl From<Bytes> for Checksummed {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, crc: None }
    }
}

impl std::ops::Deref for Checksummed {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

impl PartialEq for Checksummed {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Codec for Checksummed {
    const BYTES_MIN: usize = Bytes::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.bytes.encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> Result<Self, codec::Error> {
        let bytes = reader.blob()?;
        Ok(Self { crc: Some(crc32fast::hash(&bytes)), bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_computes_the_checksum() {
        let sent = Checksummed::from(Bytes::from_static(b"123456789"));
        let received = Checksummed::decode_from(&mut Reader::new(sent.to_bytes())).unwrap();
        assert_eq!((sent.crc, received.crc), (None, Some(0xCBF4_3926)));
        assert_eq!(sent.into_parts(), received.into_parts());
    }
}
