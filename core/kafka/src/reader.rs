//! Reads Kafka's primitive types from a slice. Each method returns `None` for truncated or invalid input.

/// The bytes that remain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    #[inline]
    pub(crate) fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn i16(&mut self) -> Option<i16> {
        self.fixed().map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self) -> Option<i32> {
        self.fixed().map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Option<i64> {
        self.fixed().map(i64::from_be_bytes)
    }

    /// Refuses a value wider than `BITS`, which other decoders would each truncate in their own way.
    #[inline(always)]
    pub(crate) fn unsigned_varint<const BITS: u32>(&mut self) -> Option<u64> {
        let mut value = 0;
        let mut shift = 0;
        while shift < BITS {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return (BITS - shift >= 7 || byte >> (BITS - shift) == 0).then_some(value);
            }
            shift += 7;
        }
        None
    }

    /// A signed integer in zigzag encoding.
    #[inline(always)]
    pub(crate) fn varint<const BITS: u32>(&mut self) -> Option<i64> {
        self.unsigned_varint::<BITS>().map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    /// A varint length and that many bytes, or -1 for null.
    #[inline(always)]
    pub(crate) fn varint_bytes(&mut self) -> Option<Option<&'a [u8]>> {
        match self.varint::<32>()? {
            -1 => Some(None),
            len => self.take(usize::try_from(len).ok()?).map(Some),
        }
    }
}
