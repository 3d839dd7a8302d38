//! The framing that the snapshots of both state machines share, and exports too.
//!
//! ```text
//! snapshot = magic:[u8; 3]  format:u8  machine_version:u16  applied:u64  sections
//! sections = (number:u16  length:u32  bytes)*  0:u16
//! ```
//!
//! Invariants:
//! - Section numbers ascend and are never reused. A table that changes its layout takes a new one.
//! - An unknown section is an error. A build that skipped it would lose it with its next snapshot.

use bytes::{Bytes, BytesMut};
use types::RaftIndex;
use types::codec::{self, Codec, Reader};

use crate::machine::Version;

const FORMAT: u8 = 4;
/// Follows the last section, so that a truncated list is not taken for a shorter one.
const END: u16 = 0;

/// Why a snapshot or export could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the snapshot has format {0}, and this build reads only format {FORMAT}")]
    UnsupportedFormat(u8),
    /// A newer build wrote a table that this one does not have.
    #[error("section {0} of the metadata is unknown to this build")]
    UnknownSection(u16),
    /// The snapshot requires a newer state machine version.
    #[error("state machine version {} is newer than this build's {}", .0.0, Version::BUILD.0)]
    UnsupportedVersion(Version),
    #[error("invalid snapshot: {0}")]
    Codec(#[from] codec::Error),
    /// The rows decode but violate an invariant.
    #[error("invalid snapshot: {0}")]
    Inconsistent(&'static str),
}

/// What precedes the sections of a snapshot.
pub(crate) struct Header {
    pub(crate) version: Version,
    pub(crate) applied: RaftIndex,
}

impl Header {
    pub(crate) fn encode(&self, magic: [u8; 3]) -> BytesMut {
        let mut out = BytesMut::from(&magic[..]);
        (FORMAT, self.version, self.applied).encode_to(&mut out);
        out
    }

    pub(crate) fn decode(reader: &mut Reader, magic: [u8; 3], supported: Version) -> Result<Self, Error> {
        if reader.take(magic.len())?[..] != magic {
            return Err(Error::Inconsistent("bad magic number"));
        }
        match reader.u8()? {
            FORMAT => {}
            0 => return Err(Error::Inconsistent("no format version")),
            other => return Err(Error::UnsupportedFormat(other)),
        }
        let version: Version = reader.read()?;
        if version > supported {
            return Err(Error::UnsupportedVersion(version));
        }
        if version < Version::FIRST {
            return Err(Error::Inconsistent("the machine version is older than the format"));
        }
        Ok(Self { version, applied: reader.read()? })
    }
}

pub(crate) fn put_section(out: &mut BytesMut, number: u16, rows: impl FnOnce(&mut BytesMut)) {
    (number, 0_u32).encode_to(out);
    let start = out.len();
    rows(out);
    let length = u32::try_from(out.len() - start).expect("every table is limited far below 4 GiB");
    out[start - size_of::<u32>()..start].copy_from_slice(&length.to_be_bytes());
}

pub(crate) fn end_sections(mut out: BytesMut) -> Bytes {
    END.encode_to(&mut out);
    out.freeze()
}

/// The sections of one snapshot or export.
pub(crate) struct Sections(Vec<(u16, Bytes)>);

impl Sections {
    /// Splits the rest of `reader`. An unknown section is found before any rows are judged, since these may
    /// make sense only together with it.
    pub(crate) fn split(mut reader: Reader, is_known: impl Fn(u16) -> bool) -> Result<Self, Error> {
        let mut sections: Vec<(u16, Bytes)> = Vec::new();
        loop {
            let number = reader.u16()?;
            if number == END {
                reader.finish()?;
                return Ok(Self(sections));
            }
            if !is_known(number) {
                return Err(Error::UnknownSection(number));
            }
            if sections.last().is_some_and(|(previous, _)| *previous >= number) {
                return Err(Error::Inconsistent("the sections are out of order"));
            }
            sections.push((number, reader.blob()?));
        }
    }

    pub(crate) fn get(&self, number: u16) -> Option<Bytes> {
        self.0.iter().find(|(other, _)| *other == number).map(|(_, bytes)| bytes.clone())
    }

    /// Decodes a section that must be present.
    pub(crate) fn read<T: Codec>(&self, number: u16) -> Result<T, Error> {
        self.read_with(number, |reader| Ok(reader.read()?))
    }

    pub(crate) fn read_with<T>(
        &self,
        number: u16,
        rows: impl FnOnce(&mut Reader) -> Result<T, Error>,
    ) -> Result<T, Error> {
        Reader::read_all(self.get(number).ok_or(Error::Inconsistent("a section is missing"))?, rows)
    }
}
