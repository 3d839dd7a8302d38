//! How a topic compresses the batches that it stores.

use super::Layers;
use crate::Compression;

/// The value of `compression.type`, with the level of its codec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TopicCompression {
    /// Batches stay as their producers sent them.
    #[default]
    Producer,
    Uncompressed,
    Gzip {
        level: i32,
    },
    Snappy,
    Lz4 {
        level: i32,
    },
    Zstd {
        level: i32,
    },
}

impl TopicCompression {
    /// Kafka's default, which selects the fast compressor. All other levels search for better matches.
    pub const LZ4_FAST_LEVEL: i32 = 9;

    pub(super) fn of(layers: &Layers<'_>) -> Self {
        let level_of = |name: &str| layers.get(name).value.trim().parse::<i32>().unwrap_or(1);
        match layers.get("compression.type").value.trim() {
            "uncompressed" => Self::Uncompressed,
            "gzip" => Self::Gzip { level: level_of("compression.gzip.level") },
            "snappy" => Self::Snappy,
            "lz4" => Self::Lz4 { level: level_of("compression.lz4.level") },
            "zstd" => Self::Zstd { level: level_of("compression.zstd.level") },
            _ => Self::Producer,
        }
    }

    /// The codec of native batches. Native clients lack gzip and Snappy, so those get the closest one.
    #[must_use]
    pub fn native(self) -> Option<Compression> {
        match self {
            Self::Producer => None,
            Self::Uncompressed => Some(Compression::None),
            Self::Snappy | Self::Lz4 { .. } => Some(Compression::Lz4),
            Self::Gzip { .. } | Self::Zstd { .. } => Some(Compression::Zstd),
        }
    }

    /// Whether this codec and level take more than a few milliseconds for `bytes`. The fast ones never count.
    #[must_use]
    pub fn is_slow_for(self, bytes: usize) -> bool {
        match self {
            Self::Producer
            | Self::Uncompressed
            | Self::Snappy
            | Self::Lz4 { level: Self::LZ4_FAST_LEVEL }
            | Self::Zstd { level: ..=3 } => false,
            Self::Gzip { level: ..=6 } | Self::Zstd { level: 4..=9 } => bytes > 64 * 1024,
            Self::Gzip { .. } | Self::Lz4 { .. } | Self::Zstd { .. } => bytes > 4 * 1024,
        }
    }
}
