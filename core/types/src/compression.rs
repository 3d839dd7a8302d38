//! Identifiers of compression codecs and batch encodings. The codecs themselves are in `core/compression`.

/// The compression codec of a batch, both on the wire and on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Compression {
    /// Uncompressed.
    #[default]
    None,
    /// One LZ4 block: low CPU cost, lower ratio.
    Lz4,
    /// One Zstandard frame: higher CPU cost, higher ratio.
    Zstd,
}

impl Compression {
    /// All codecs, indexed by id.
    pub const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];
    /// The bits of a batch's flags that hold the codec id.
    pub const MASK: u8 = 0b111;

    /// The codec id on the wire and on disk. Ids are below 8 and are never changed or reused.
    #[must_use]
    pub const fn id(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Lz4 => 1,
            Self::Zstd => 2,
        }
    }

    /// Returns the codec with this id, or `None` if this build does not support it.
    #[must_use]
    pub fn from_id(id: u8) -> Option<Self> {
        Self::ALL.get(usize::from(id)).copied()
    }

    /// The name used in options and documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    #[must_use]
    pub fn is_none(self) -> bool {
        self == Self::None
    }
}

crate::encode_as!(Compression => u8, |codec| codec.id(), Self::from_id);

/// How a stored or forwarded batch holds its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Concatenated [records](crate::record), compressed as a whole.
    Native(Compression),
    /// A Kafka record batch, which names its own codec.
    Kafka,
}

impl Encoding {
    /// Records that can be read in place.
    pub const PLAIN: Self = Self::Native(Compression::None);
    /// The bits of a batch's flags that hold the encoding's id.
    pub const MASK: u8 = Compression::MASK | Self::KAFKA_ID;
    const KAFKA_ID: u8 = 1 << 6;

    /// The id between nodes and on disk.
    #[must_use]
    pub const fn id(self) -> u8 {
        match self {
            Self::Native(codec) => codec.id(),
            Self::Kafka => Self::KAFKA_ID,
        }
    }

    /// Returns the encoding with this id, or `None` if this build does not support it.
    #[must_use]
    pub fn from_id(id: u8) -> Option<Self> {
        if id == Self::KAFKA_ID { Some(Self::Kafka) } else { Compression::from_id(id).map(Self::Native) }
    }

    #[must_use]
    pub fn is_plain(self) -> bool {
        self == Self::PLAIN
    }
}

impl From<Compression> for Encoding {
    fn from(codec: Compression) -> Self {
        Self::Native(codec)
    }
}

crate::encode_as!(Encoding => u8, |encoding| encoding.id(), Self::from_id);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codec_ids_are_stable_and_round_trip() {
        let frozen: Vec<(u8, &str)> =
            Compression::ALL.iter().map(|codec| (codec.id(), codec.name())).collect();
        assert_eq!(frozen, [(0, "none"), (1, "lz4"), (2, "zstd")]);
        for id in 0..=u8::MAX {
            let known = Compression::ALL.into_iter().find(|codec| codec.id() == id);
            assert_eq!(Compression::from_id(id), known);
            assert!(known.is_none_or(|codec| codec.id() & !Compression::MASK == 0));
        }
    }
}
