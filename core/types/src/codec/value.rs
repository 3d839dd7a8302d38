//! The [`Codec`] trait, and its implementations for standard types.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{Length, Reader, Result, Writer, ensure};
use crate::Offset;
use crate::collections::{SortedMap, SortedSet};

/// A decoded item can be many times larger than its encoding, so a count alone reserves at most this many.
const RESERVED_ITEMS_MAX: usize = 256;

/// A value with one binary encoding. Usually derived: see the [module documentation](super).
pub trait Codec: Sized {
    /// No encoding is shorter. A list's count is checked against it before any item is read.
    const BYTES_MIN: usize;

    fn encode_to(&self, out: &mut impl Writer);

    fn decode_from(reader: &mut Reader) -> Result<Self>;

    fn encoded_len(&self) -> usize {
        Length::of(|out| self.encode_to(out))
    }

    fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.encode_to(&mut out);
        out.freeze()
    }

    /// Rejects trailing bytes.
    fn from_bytes(bytes: Bytes) -> Result<Self> {
        Reader::read_all(bytes, Self::decode_from)
    }
}

/// An encoding of `T` other than its [`Codec`]. `Vec<F>` applies the format `F` to each item of a list.
pub trait Format<T> {
    const BYTES_MIN: usize;

    fn encode_to(value: &T, out: &mut impl Writer);

    fn decode_from(reader: &mut Reader) -> Result<T>;
}

/// Implements [`Codec`] for a type that is encoded as another type, or as a `blob`. The first function
/// converts to that. The second converts back, and returns `None` for an invalid value.
#[macro_export]
macro_rules! encode_as {
    ($name:ty => blob, $to:expr, $from:expr) => {
        $crate::encode_as!(@impl $name, ::bytes::Bytes, $from, |value, out| {
            let to: fn(&Self) -> &[u8] = $to;
            out.put_blob(to(value));
        });
    };
    ($name:ty => $raw:ty, $to:expr, $from:expr) => {
        $crate::encode_as!(@impl $name, $raw, $from, |value, out| {
            let to: fn(&Self) -> $raw = $to;
            to(value).encode_to(out);
        });
    };
    (@impl $name:ty, $raw:ty, $from:expr, |$value:ident, $out:ident| $encode:block) => {
        impl $crate::codec::Codec for $name {
            const BYTES_MIN: usize = <$raw>::BYTES_MIN;

            fn encode_to(&self, $out: &mut impl $crate::codec::Writer) {
                let $value = self;
                $encode
            }

            fn decode_from(reader: &mut $crate::codec::Reader) -> $crate::codec::Result<Self> {
                let from: fn($raw) -> Option<Self> = $from;
                from(<$raw>::decode_from(reader)?).ok_or($crate::codec::Error::Invalid(stringify!($name)))
            }
        }
    };
}

encode_as!(bool => u8, |value| u8::from(*value), |byte| (byte < 2).then_some(byte == 1));
encode_as!(NonZeroU32 => u32, |value| value.get(), Self::new);
encode_as!(String => blob, |text| text.as_bytes(), |bytes| str::from_utf8(&bytes).ok().map(Self::from));
encode_as!(Arc<str> => blob, |text| text.as_bytes(), |bytes| str::from_utf8(&bytes).ok().map(Self::from));
encode_as!(std::net::IpAddr => u128,
    |address| match address {
        Self::V4(address) => address.to_ipv6_mapped().to_bits(),
        Self::V6(address) => address.to_bits(),
    },
    |bits| Some(std::net::Ipv6Addr::from_bits(bits).to_canonical())
);
encode_as!(Range<u64> => (u64, u64), |it| (it.start, it.end), |it| Some(it.0..it.1));
encode_as!(Range<Offset> => (Offset, Offset), |it| (it.start, it.end), |it| Some(it.0..it.1));

macro_rules! integers {
    ($($name:ident)*) => {$(
        impl Codec for $name {
            const BYTES_MIN: usize = size_of::<Self>();

            #[inline]
            fn encode_to(&self, out: &mut impl Writer) {
                out.put_raw(&self.to_be_bytes());
            }

            #[inline]
            fn decode_from(reader: &mut Reader) -> Result<Self> {
                reader.$name()
            }
        }
    )*};
}

integers!(u8 u16 u32 u64 u128);

macro_rules! tuple {
    ($($index:tt $item:ident),*) => {
        impl<$($item: Codec),*> Codec for ($($item,)*) {
            const BYTES_MIN: usize = 0 $(+ $item::BYTES_MIN)*;

            fn encode_to(&self, _out: &mut impl Writer) {
                $(self.$index.encode_to(_out);)*
            }

            fn decode_from(_reader: &mut Reader) -> Result<Self> {
                Ok(($($item::decode_from(_reader)?,)*))
            }
        }
    };
}

tuple!();
tuple!(0 A, 1 B);
tuple!(0 A, 1 B, 2 C);

impl Codec for Bytes {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_count(self.len());
        out.put_shared(self);
    }

    #[inline]
    fn decode_from(reader: &mut Reader) -> Result<Self> {
        reader.blob()
    }
}

impl<T: Codec> Codec for Arc<T> {
    const BYTES_MIN: usize = T::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        T::encode_to(self, out);
    }

    fn decode_from(reader: &mut Reader) -> Result<Self> {
        reader.read().map(Self::new)
    }
}

impl<T: Codec> Codec for Box<T> {
    const BYTES_MIN: usize = T::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        T::encode_to(self, out);
    }

    fn decode_from(reader: &mut Reader) -> Result<Self> {
        T::decode_from(reader).map(Self::new)
    }
}

impl<T: Codec> Codec for Option<T> {
    const BYTES_MIN: usize = bool::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_bool(self.is_some());
        self.iter().for_each(|value| value.encode_to(out));
    }

    fn decode_from(reader: &mut Reader) -> Result<Self> {
        reader.bool()?.then(|| reader.read()).transpose()
    }
}

impl<T: Codec> Codec for Vec<T> {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_list(self);
    }

    fn decode_from(reader: &mut Reader) -> Result<Self> {
        reader.list(T::BYTES_MIN, T::decode_from)
    }
}

impl<T, F: Format<T>> Format<Vec<T>> for Vec<F> {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(items: &Vec<T>, out: &mut impl Writer) {
        out.put_count(items.len());
        items.iter().for_each(|item| F::encode_to(item, out));
    }

    fn decode_from(reader: &mut Reader) -> Result<Vec<T>> {
        reader.list(F::BYTES_MIN, F::decode_from)
    }
}

macro_rules! ordered_collections {
    ($map:ident, $set:ident) => {
        impl<K: Codec + Ord + Clone, V: Codec> Codec for $map<K, V> {
            const BYTES_MIN: usize = u32::BYTES_MIN;

            fn encode_to(&self, out: &mut impl Writer) {
                out.put_rows(self.len(), self.iter().map(|(key, value)| (key.clone(), value)));
            }

            fn decode_from(reader: &mut Reader) -> Result<Self> {
                reader.rows()?.collect()
            }
        }

        impl<K: Codec + Ord + Clone> Codec for $set<K> {
            const BYTES_MIN: usize = u32::BYTES_MIN;

            fn encode_to(&self, out: &mut impl Writer) {
                out.put_count(self.len());
                self.iter().for_each(|key| key.encode_to(out));
            }

            fn decode_from(reader: &mut Reader) -> Result<Self> {
                reader.rows()?.map(|row| row.map(|(key, ())| key)).collect()
            }
        }
    };
}

ordered_collections!(SortedMap, SortedSet);
ordered_collections!(BTreeMap, BTreeSet);

impl Reader {
    pub fn read<T: Codec>(&mut self) -> Result<T> {
        T::decode_from(self)
    }

    /// Reads a count and that many keys with their values. The keys must ascend strictly, so that a table has
    /// only one encoding.
    pub fn rows<K: Codec + Ord + Clone, V: Codec>(&mut self) -> Result<impl Iterator<Item = Result<(K, V)>>> {
        let mut last = None;
        Ok((0..self.count(K::BYTES_MIN + V::BYTES_MIN)?).map(move |_| {
            let key: K = self.read()?;
            ensure(last.replace(key.clone()).is_none_or(|last| last < key), "the sort order")?;
            Ok((key, self.read()?))
        }))
    }

    fn list<T>(&mut self, item_bytes_min: usize, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let count = self.count(item_bytes_min)?;
        let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Codec, Error};

    #[derive(Debug, PartialEq, Codec)]
    #[repr(u8)]
    enum Sample {
        List {
            #[codec(len = 1..=2)]
            items: Vec<u8>,
            #[codec(trailing)]
            extra: u8,
        } = 7,
        Letter(#[codec(valid = u8::is_ascii_alphabetic)] u8, u64) = 3,
    }

    #[test]
    fn declaration_gives_the_layout_and_its_minimum() {
        for (extra, bytes) in [(0, &[7, 0, 0, 0, 1, 9][..]), (5, &[7, 0, 0, 0, 1, 9, 5])] {
            let sample = Sample::List { items: vec![9], extra };
            assert_eq!((&sample.to_bytes()[..], sample.encoded_len()), (bytes, bytes.len()));
            assert_eq!(Sample::from_bytes(bytes.into()), Ok(sample));
        }
        assert_eq!(Sample::BYTES_MIN, 5);
    }

    #[test]
    fn errors_name_the_field_whose_limit_is_broken() {
        for (bytes, name) in [
            (&[0][..], "Sample"),
            (&[7, 0, 0, 0, 0], "List.items"),
            (&[7, 0, 0, 0, 3, 1, 2, 3], "List.items"),
            (&[3, b'1'], "Letter.0"),
        ] {
            assert_eq!(Sample::from_bytes(bytes.into()), Err(Error::Invalid(name)));
        }
    }

    #[test]
    fn keys_must_ascend_strictly() {
        let is_set = |keys: [u8; 2]| BTreeSet::<u8>::from_bytes(keys.to_vec().to_bytes()).is_ok();
        assert_eq!([[1, 2], [2, 2], [2, 1]].map(is_set), [true, false, false]);
    }
}
