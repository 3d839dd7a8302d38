//! Reads the variable-length integers and byte strings that Avro and Protobuf share.

use prost_reflect::prost::encoding::decode_varint;

use crate::{Result, invalid};

/// The bytes that have not been read yet.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, count: impl TryInto<usize>) -> Result<&'a [u8]> {
        let count = count.try_into().map_err(|_| invalid("a length is out of range"))?;
        self.0.split_off(..count).ok_or_else(|| invalid("the data ends too early"))
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(invalid)
    }

    pub(crate) fn varint(&mut self) -> Result<u64> {
        decode_varint(&mut self.0).map_err(|_| invalid("a number is missing, cut off or too long"))
    }

    pub(crate) fn zigzag(&mut self) -> Result<i64> {
        self.varint().map(unzigzag)
    }

    pub(crate) fn finish(self) -> Result<()> {
        match self.0.len() {
            0 => Ok(()),
            count => Err(invalid(format!("{count} byte(s) are left over"))),
        }
    }
}

pub(crate) fn unzigzag(encoded: u64) -> i64 {
    (encoded >> 1).cast_signed() ^ -(encoded & 1).cast_signed()
}
