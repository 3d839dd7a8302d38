//! Field encodings that are particular to the client protocol.

use bytes::Bytes;
use types::codec::{self, Codec, Error, Format, Reader, Writer};

/// A [`Str`](crate::Str) that must not be null.
pub(crate) struct NonNull;

impl Format<Bytes> for NonNull {
    const BYTES_MIN: usize = <(bool, Bytes)>::BYTES_MIN;

    fn encode_to(bytes: &Bytes, out: &mut impl Writer) {
        out.put_opt_blob(Some(bytes));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Bytes> {
        reader.opt_blob()?.ok_or(Error::Invalid("a null string"))
    }
}

/// An optional number where the value `NONE` stands for `None`.
pub(crate) struct NoneAs<const NONE: u16>;

impl<const NONE: u16> Format<Option<u16>> for NoneAs<NONE> {
    const BYTES_MIN: usize = u16::BYTES_MIN;

    fn encode_to(number: &Option<u16>, out: &mut impl Writer) {
        number.unwrap_or(NONE).encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Option<u16>> {
        Ok(Some(reader.u16()?).filter(|number| *number != NONE))
    }
}

/// A trailing option, which needs no presence byte.
pub(crate) struct Present;

impl<T: Codec> Format<Option<T>> for Present {
    const BYTES_MIN: usize = 0;

    fn encode_to(value: &Option<T>, out: &mut impl Writer) {
        value.iter().for_each(|value| value.encode_to(out));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Option<T>> {
        reader.read().map(Some)
    }
}

/// A trailing count, which is left out if it is 1.
pub(crate) struct UnlessOne;

impl Format<u32> for UnlessOne {
    const BYTES_MIN: usize = 0;

    fn encode_to(count: &u32, out: &mut impl Writer) {
        if *count != 1 {
            count.encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<u32> {
        if reader.remaining() == 0 {
            return Ok(1);
        }
        Some(reader.u32()?).filter(|count| *count > 1).ok_or(Error::Invalid("a count"))
    }
}
