//! Finds the records in possibly corrupt log files.
//!
//! The scan proceeds record by record, and after undecodable bytes searches for the next valid header. A
//! header is accepted only if its CRC matches the file's identity and that position, and its serial exceeds
//! all earlier ones. An intact header with a corrupt payload still provides the group, the length and the
//! durable position.

use bytes::Bytes;
use memchr::memmem;

use crate::format::raft_log::{
    self, FileIdentity, HEADER_BYTES, Header, HeaderError, Kind, LogPosition, MAGIC, Update,
};

/// One region of the log.
#[derive(Clone, Debug)]
pub(super) enum Item {
    /// An intact record. `update` is set for update records.
    Record { start: LogPosition, header: Header, update: Option<Update> },
    /// An intact header followed by a corrupt payload.
    CorruptPayload { start: LogPosition, header: Header },
    /// Undecodable bytes up to the next item or the end of the file. `zero` is set if they are all zeros.
    Gap { start: LogPosition, zero: bool },
}

impl Item {
    pub(super) fn start(&self) -> LogPosition {
        match self {
            Self::Record { start, .. } | Self::CorruptPayload { start, .. } | Self::Gap { start, .. } => {
                *start
            }
        }
    }

    pub(super) fn header(&self) -> Option<&Header> {
        match self {
            Self::Record { header, .. } | Self::CorruptPayload { header, .. } => Some(header),
            Self::Gap { .. } => None,
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        match self {
            Self::Record { .. } => true,
            Self::CorruptPayload { .. } | Self::Gap { .. } => false,
        }
    }
}

/// The items found so far, in log order.
#[derive(Debug, Default)]
pub(super) struct Scan {
    pub(super) items: Vec<Item>,
    /// The highest `durable_before` of any header. Everything below it was durable.
    pub(super) durable: LogPosition,
    last_serial: Option<u64>,
}

impl Scan {
    /// Scans the next file. Fails with the format version of any record that is newer than this build
    /// supports.
    pub(super) fn scan_file(&mut self, identity: FileIdentity, bytes: &Bytes) -> Result<(), u8> {
        let mut at = 0;
        while at < bytes.len() {
            // Serials are consecutive within a file. Records lost before a file show up as a jump at its
            // start.
            let follows = |header: &Header| match self.last_serial {
                None => true,
                Some(last) if at == 0 => header.serial > last,
                Some(last) => header.serial == last.saturating_add(1),
            };
            let found = header_at(identity, at, bytes)?.filter(follows);
            at = match found {
                Some(header) => self.push_record(identity, at, header, bytes),
                None => self.push_gap(identity, at, bytes)?,
            };
        }
        Ok(())
    }

    fn push_record(&mut self, identity: FileIdentity, at: usize, header: Header, bytes: &Bytes) -> usize {
        self.last_serial = Some(header.serial);
        self.durable = self.durable.max(header.durable_before);
        let start = LogPosition { file: identity.sequence, at: at as u64 };
        let end = (at + header.record_len()).min(bytes.len());
        let payload = bytes.slice(at + HEADER_BYTES..end);
        let intact = raft_log::payload_is_intact(identity, start.at, &header, &payload);
        let update = match header.kind {
            Kind::Update if intact => raft_log::decode_update(payload).ok(),
            Kind::Update | Kind::Forget | Kind::Mark => None,
        };
        let good = intact && (header.kind != Kind::Update || update.is_some());
        self.items.push(if good {
            Item::Record { start, header, update }
        } else {
            Item::CorruptPayload { start, header }
        });
        end
    }

    /// Adds a gap starting at `at`, and the record that follows it, if any. Returns the position after both.
    fn push_gap(&mut self, identity: FileIdentity, at: usize, bytes: &Bytes) -> Result<usize, u8> {
        let start = LogPosition { file: identity.sequence, at: at as u64 };
        // The usual gap is the file's preallocated rest, which needs no search.
        let zero = is_zero(&bytes[at..]);
        let mut from = at + 1;
        while !zero && let Some(found) = memmem::find(&bytes[from..], &MAGIC) {
            let candidate = from + found;
            let later = |header: &Header| self.last_serial.is_none_or(|last| header.serial > last);
            if let Some(header) = header_at(identity, candidate, bytes)?.filter(later) {
                self.items.push(Item::Gap { start, zero: is_zero(&bytes[at..candidate]) });
                return Ok(self.push_record(identity, candidate, header, bytes));
            }
            from = candidate + 1;
        }
        self.items.push(Item::Gap { start, zero });
        Ok(bytes.len())
    }
}

fn header_at(identity: FileIdentity, at: usize, bytes: &Bytes) -> Result<Option<Header>, u8> {
    match raft_log::decode_header(identity, at as u64, &bytes[at..]) {
        Ok(header) => Ok(Some(header)),
        Err(HeaderError::NotAHeader) => Ok(None),
        Err(HeaderError::NewerVersion(version)) => Err(version),
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: &[u8] = &[0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk))
}
