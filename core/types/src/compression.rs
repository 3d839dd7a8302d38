//! How the records of a batch are packed: named here, done elsewhere (`core/compression`).

/// How the records of one batch are packed, on the wire and where they are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Compression {
    /// They lie as they are.
    #[default]
    None,
    /// One block of LZ4: little work, for a small gain.
    Lz4,
    /// One frame of Zstandard: more work, for a greater gain.
    Zstd,
}

impl Compression {
    /// Every way, by number.
    pub const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];
    /// The bits of a batch's flags that hold the number.
    pub const MASK: u8 = 0b111;

    /// The number, on the wire and on disk: below 8, never changed and never used again for another way.
    #[must_use]
    pub const fn id(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Lz4 => 1,
            Self::Zstd => 2,
        }
    }

    /// The way with that number, if this build knows it.
    #[must_use]
    pub fn from_id(id: u8) -> Option<Self> {
        Self::ALL.get(usize::from(id)).copied()
    }

    /// What it is called in options and documents.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Whether the records lie as they are.
    #[must_use]
    pub fn is_none(self) -> bool {
        self == Self::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_frozen_and_match_both_ways() {
        let frozen: Vec<(u8, &str)> = Compression::ALL.iter().map(|way| (way.id(), way.name())).collect();
        assert_eq!(frozen, [(0, "none"), (1, "lz4"), (2, "zstd")]);
        for id in 0..=u8::MAX {
            let known = Compression::ALL.into_iter().find(|way| way.id() == id);
            assert_eq!(Compression::from_id(id), known);
            assert!(known.is_none_or(|way| way.id() & !Compression::MASK == 0));
        }
    }
}
