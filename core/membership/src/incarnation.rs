//! Incarnation numbers and the format of `malachi.incarnation`. The caller does the file I/O.
//!
//! Only a node itself raises its incarnation, and peers ignore anything below the highest they have seen. A
//! node must therefore never restart with a lower number. The file stores a *ceiling*: the node persists a
//! higher one before exceeding it, and each startup begins above it.
//!
//! Unix time in seconds is a lower bound, in case the file is lost. A higher stored ceiling takes precedence,
//! so setting the clock back is harmless.
//!
//! The caller must replace the file atomically and durably. If it cannot, startup is refused (E11) or the
//! running node stops.
//!
//! ```text
//!   magic "MINC":4  version:u8 = 1  ceiling:u64  CRC-32 of the preceding bytes:u32
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use types::Incarnation;
use types::codec::{self, Reader};

/// How many numbers are reserved at a time.
pub const BLOCK: u64 = 1024;
/// Name of the file, in the root of the log's data directory.
pub const FILE_NAME: &str = "malachi.incarnation";
/// The highest valid ceiling, low enough that increments cannot overflow.
pub const CEILING_MAX: Incarnation = Incarnation(1 << 62);

const MAGIC: u32 = u32::from_be_bytes(*b"MINC");
const VERSION: u8 = 1;

/// The incarnation numbers that one process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The first number, higher than any that an earlier process used.
    pub first: Incarnation,
    /// The last number, inclusive. It must be persisted before `first` is used.
    pub ceiling: Incarnation,
}

/// Why no incarnation could be reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file is corrupt. Guessing a value could reuse an incarnation.
    #[error("the incarnation file is corrupt: {0}")]
    Corrupt(codec::Error),
    /// The file was written by a newer build.
    #[error("the incarnation file has version {0}, which this build does not support")]
    UnsupportedVersion(u8),
    /// No numbers are left, for example because the clock is set absurdly far ahead.
    #[error("no incarnation is left above {0}")]
    Exhausted(Incarnation),
}

/// Computes the reservation at startup. `recorded` is the stored ceiling, or `None` if there is no file.
pub fn start(recorded: Option<Incarnation>, unix_seconds: u64) -> Result<Reservation, Error> {
    let base = Incarnation(recorded.map_or(0, |ceiling| ceiling.0).max(unix_seconds));
    let ceiling = Incarnation(base.0.saturating_add(BLOCK));
    if ceiling > CEILING_MAX {
        return Err(Error::Exhausted(base));
    }
    Ok(Reservation { first: base.next(), ceiling })
}

/// Returns the next ceiling to persist once less than half a block remains above `used`.
#[must_use]
pub fn next_ceiling(used: Incarnation, ceiling: Incarnation) -> Option<Incarnation> {
    let remaining = ceiling.0.saturating_sub(used.0);
    let next = Incarnation(ceiling.0.max(used.0).saturating_add(BLOCK));
    (remaining < BLOCK / 2 && next <= CEILING_MAX).then_some(next)
}

/// Encodes the file content.
#[must_use]
pub fn encode(ceiling: Incarnation) -> Bytes {
    let mut bytes = BytesMut::with_capacity(17);
    bytes.put_u32(MAGIC);
    bytes.put_u8(VERSION);
    bytes.put_u64(ceiling.0);
    let crc = crc32fast::hash(&bytes);
    bytes.put_u32(crc);
    bytes.freeze()
}

/// Decodes the ceiling from the file content.
pub fn decode(bytes: &[u8]) -> Result<Incarnation, Error> {
    let invalid = |field| Error::Corrupt(codec::Error::Invalid(field));
    let mut reader = Reader::new(Bytes::copy_from_slice(&bytes[..bytes.len().min(64)]));
    if reader.u32().map_err(Error::Corrupt)? != MAGIC {
        return Err(invalid("the file's magic"));
    }
    let version = reader.u8().map_err(Error::Corrupt)?;
    if version != VERSION {
        return Err(Error::UnsupportedVersion(version));
    }
    let ceiling = Incarnation(reader.u64().map_err(Error::Corrupt)?);
    let crc = reader.u32().map_err(Error::Corrupt)?;
    reader.finish().map_err(Error::Corrupt)?;
    if crc != crc32fast::hash(&bytes[..13]) {
        return Err(invalid("the file's checksum"));
    }
    if ceiling > CEILING_MAX {
        return Err(invalid("the ceiling"));
    }
    Ok(ceiling)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn first_incarnation_exceeds_the_stored_ceiling_and_the_clock() {
        let reserved = |recorded: Option<u64>, clock| {
            let reservation = start(recorded.map(Incarnation), clock).unwrap();
            (reservation.first.0, reservation.ceiling.0)
        };
        assert_eq!(reserved(None, 1_700_000_000), (1_700_000_001, 1_700_001_024));
        assert_eq!(reserved(Some(5), 1_700_000_000), (1_700_000_001, 1_700_001_024));
        // Setting the clock back does not lower the incarnation.
        assert_eq!(reserved(Some(1_700_001_024), 3), (1_700_001_025, 1_700_002_048));
    }

    #[test]
    fn incarnations_are_never_reused_despite_clock_changes() {
        let mut recorded = None;
        let mut last_used = Incarnation::ZERO;
        for clock in [100, 100, 0, 5000, 4999, 0] {
            let reservation = start(recorded, clock).unwrap();
            assert!(reservation.first > last_used);
            // The process uses its whole reservation and is killed.
            (recorded, last_used) = (Some(reservation.ceiling), reservation.ceiling);
        }
    }

    #[test]
    fn next_block_is_reserved_before_exhaustion() {
        let ceiling = Incarnation(5000);
        assert_eq!(next_ceiling(Incarnation(4000), ceiling), None);
        assert_eq!(next_ceiling(Incarnation(4488), ceiling), None);
        assert_eq!(next_ceiling(Incarnation(4489), ceiling), Some(Incarnation(6024)));
        // A peer remembers an incarnation above this node's ceiling.
        assert_eq!(next_ceiling(Incarnation(9000), ceiling), Some(Incarnation(10_024)));
        assert_eq!(next_ceiling(CEILING_MAX, CEILING_MAX), None);
    }

    #[test]
    fn exhaustion_is_an_error() {
        assert!(matches!(start(Some(CEILING_MAX), 0), Err(Error::Exhausted(_))));
        assert!(matches!(start(None, u64::MAX), Err(Error::Exhausted(_))));
    }

    #[test]
    fn file_round_trips_and_matches_golden_bytes() {
        let bytes = encode(Incarnation(0x0102_0304));
        assert_eq!(bytes[..], *b"MINC\x01\x00\x00\x00\x00\x01\x02\x03\x04\x29\xaf\x84\xee");
        assert_eq!(decode(&bytes), Ok(Incarnation(0x0102_0304)));
    }

    #[test]
    fn any_corruption_is_detected() {
        let good = encode(Incarnation(77));
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.to_vec();
                bad[at] ^= 1 << bit;
                assert!(decode(&bad).is_err(), "bit {bit} of byte {at}");
            }
            assert!(decode(&good[..at]).is_err());
        }
        assert!(decode(&[good.as_ref(), b"x"].concat()).is_err());
        assert_eq!(decode(b"MINC\x02 whatever a later build writes"), Err(Error::UnsupportedVersion(2)));
    }
}
