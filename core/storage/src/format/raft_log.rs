//! The Raft log record format. A record is either a change to one Raft group or a mark that records the
//! fsynced position.
//!
//! ```text
//!  0  magic "RL", version 1, kind 1     zeros never decode
//!  4  payload length         u32
//!  8  serial                 u64        record number in the log, consecutive across files
//! 16  group                  u64        all ones for a mark
//! 24  group serial           u64        record number within the group, consecutive from 1
//! 32  durable before         u64 u64    file sequence and position known to be fsynced when this was written
//! 48  payload CRC            u32        over seed, payload
//! 52  header CRC             u32        over seed, bytes 0..52
//! 56  payload
//! ```
//!
//! The payload of an *update* is the group's complete persistent state after the update, followed by entries:
//!
//! ```text
//! term:u64  vote(00 | 01 node:u128)  commit:u64  snapshot index:u64  snapshot term:u64  last index:u64
//! first index:u64  entries(count:u32 (term:u64 data:blob)*)
//! ```
//!
//! An update that carries entries replaces those at and after `first index`. Every update drops entries after
//! `last index` and entries covered by the snapshot. Recovery therefore needs only a group's latest record
//! and its live entries. *Forget* and *mark* records have no payload.
//!
//! Both CRCs are seeded with the file's sequence and salt plus the record's position, so a record from
//! another file or position never decodes. The salt is random per file, so client data inside an entry cannot
//! imitate a record.
//!
//! The magic, version and header CRC keep their positions in every version, so a newer format is recognised
//! and rejected.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Reader, Writer};
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::correction::{correct_header, correct_payload};

/// Bytes of a record before its payload.
pub const HEADER_BYTES: usize = 56;
/// The group id used by marks. No vnode has this id.
pub const MARK_GROUP: VnodeId = VnodeId(u64::MAX);
/// First two bytes of every record.
pub const MAGIC: [u8; 2] = *b"RL";
const VERSION: u8 = 1;
const CRC_AT: usize = 52;
/// Smallest encoded entry: its term and no data.
const ENTRY_BYTES_MIN: usize = 8 + 4;

/// Identity of one log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileIdentity {
    /// File number, which orders the files.
    pub sequence: u64,
    /// Chosen at random when the file is created.
    pub salt: u32,
}

/// A byte position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// Sequence of the file.
    pub file: u64,
    /// Byte position in that file.
    pub at: u64,
}

/// The record type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A group's new state, and entries.
    Update,
    /// The group was removed from this node.
    Forget,
    /// Carries only `durable_before`: everything before the mark is durable.
    Mark,
}

/// A decoded record header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: Kind,
    /// Bytes that follow the header.
    pub payload_len: u32,
    /// Record number in the log.
    pub serial: u64,
    pub group: VnodeId,
    /// Record number within the group.
    pub group_serial: u64,
    /// The log was fsynced up to this position when the record was written.
    pub durable_before: LogPosition,
    payload_crc: u32,
}

impl Header {
    /// Bytes of the whole record.
    #[must_use]
    pub fn record_len(&self) -> usize {
        HEADER_BYTES + self.payload_len as usize
    }
}

/// Why no header was decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// No record of this file begins here.
    NotAHeader,
    /// The record has this newer format version.
    NewerVersion(u8),
}

/// A Raft group's persistent state, with zero or more entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// Latest term seen.
    pub term: Term,
    /// The vote cast in `term`.
    pub voted_for: Option<NodeId>,
    /// Highest known commit index.
    pub commit: RaftIndex,
    /// Last entry the durable snapshot covers; 0 when there is none.
    pub snapshot_index: RaftIndex,
    /// Term of the entry at `snapshot_index`.
    pub snapshot_term: Term,
    /// Last entry of the log after this record.
    pub last: RaftIndex,
    /// Index of the first entry carried; 0 when there is none.
    pub first: RaftIndex,
    /// Entries from `first` to `last`.
    pub entries: Vec<(Term, Bytes)>,
}

/// The location and header fields needed to encode a record.
#[derive(Clone, Copy, Debug)]
pub struct RecordContext {
    /// The destination file.
    pub identity: FileIdentity,
    /// Byte position in the file.
    pub at: u64,
    /// Record number in the log.
    pub serial: u64,
    pub group: VnodeId,
    /// Record number within the group.
    pub group_serial: u64,
    /// The log is known to be fsynced up to this position.
    pub durable_before: LogPosition,
}

fn seed(identity: FileIdentity, at: u64) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    let mut bytes = [0; 20];
    bytes[..8].copy_from_slice(&identity.sequence.to_be_bytes());
    bytes[8..12].copy_from_slice(&identity.salt.to_be_bytes());
    bytes[12..].copy_from_slice(&at.to_be_bytes());
    hasher.update(&bytes);
    hasher
}

fn crc(identity: FileIdentity, at: u64, bytes: &[u8]) -> u32 {
    let mut hasher = seed(identity, at);
    hasher.update(bytes);
    hasher.finalize()
}

/// Adds an update to `out`.
pub fn encode_update(context: RecordContext, update: &Update, out: &mut BytesMut) {
    encode(context, 1, out, |out| {
        out.put_u64(update.term.0);
        out.put_bool(update.voted_for.is_some());
        if let Some(node) = update.voted_for {
            out.put_u128(node.0);
        }
        out.put_u64(update.commit.0);
        out.put_u64(update.snapshot_index.0);
        out.put_u64(update.snapshot_term.0);
        out.put_u64(update.last.0);
        out.put_u64(update.first.0);
        out.put_count(update.entries.len());
        for (term, data) in &update.entries {
            out.put_u64(term.0);
            out.put_blob(data);
        }
    });
}

/// Adds a forget record to `out`.
pub fn encode_forget(context: RecordContext, out: &mut BytesMut) {
    encode(context, 2, out, |_| {});
}

/// Adds a mark to `out`; its group is [`MARK_GROUP`].
pub fn encode_mark(context: RecordContext, out: &mut BytesMut) {
    encode(context, 3, out, |_| {});
}

fn encode(context: RecordContext, kind: u8, out: &mut BytesMut, payload: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_slice(&MAGIC);
    out.put_u8(VERSION);
    out.put_u8(kind);
    out.put_u32(0);
    out.put_u64(context.serial);
    out.put_u64(context.group.0);
    out.put_u64(context.group_serial);
    out.put_u64(context.durable_before.file);
    out.put_u64(context.durable_before.at);
    out.put_u64(0);
    payload(out);
    let (header, payload) = out[start..].split_at_mut(HEADER_BYTES);
    let len = u32::try_from(payload.len()).expect("an append is limited far below 4 GiB");
    header[4..8].copy_from_slice(&len.to_be_bytes());
    header[48..CRC_AT].copy_from_slice(&crc(context.identity, context.at, payload).to_be_bytes());
    let header_crc = crc(context.identity, context.at, &header[..CRC_AT]);
    header[CRC_AT..].copy_from_slice(&header_crc.to_be_bytes());
}

/// Decodes the record header at file position `at`. `bytes` is the file's content from that position.
pub fn decode_header(identity: FileIdentity, at: u64, bytes: &[u8]) -> Result<Header, HeaderError> {
    let Some(bytes) = bytes.get(..HEADER_BYTES).filter(|bytes| bytes[..2] == MAGIC) else {
        return Err(HeaderError::NotAHeader);
    };
    if bytes[CRC_AT..] != crc(identity, at, &bytes[..CRC_AT]).to_be_bytes() {
        return Err(HeaderError::NotAHeader);
    }
    if bytes[2] > VERSION {
        return Err(HeaderError::NewerVersion(bytes[2]));
    }
    parse_fields(&bytes[3..CRC_AT]).map_err(|_| HeaderError::NotAHeader)
}

fn parse_fields(bytes: &[u8]) -> Result<Header, codec::Error> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let kind = match reader.u8()? {
        1 => Kind::Update,
        2 => Kind::Forget,
        3 => Kind::Mark,
        _ => return Err(codec::Error::Invalid("a record's kind")),
    };
    let header = Header {
        kind,
        payload_len: reader.u32()?,
        serial: reader.u64()?,
        group: VnodeId(reader.u64()?),
        group_serial: reader.u64()?,
        durable_before: LogPosition { file: reader.u64()?, at: reader.u64()? },
        payload_crc: reader.u32()?,
    };
    if (kind == Kind::Mark) != (header.group == MARK_GROUP) {
        return Err(codec::Error::Invalid("a record's group"));
    }
    Ok(header)
}

/// Whether `payload` matches the length and CRC of the header at `at`.
#[must_use]
pub fn payload_is_intact(identity: FileIdentity, at: u64, header: &Header, payload: &[u8]) -> bool {
    payload.len() == header.payload_len as usize && crc(identity, at, payload) == header.payload_crc
}

/// Corrects each header and payload of a file that has one damaged byte. Returns the positions.
pub fn correct(identity: FileIdentity, file: &mut [u8]) -> Vec<usize> {
    let mut at = 0;
    let mut corrected = Vec::new();
    while let Some(mut bytes) = file.get(at..).and_then(<[u8]>::first_chunk::<HEADER_BYTES>).copied() {
        let start = at + HEADER_BYTES;
        let position = at as u64;
        let in_header = correct_header(&mut bytes, |fields| crc(identity, position, fields));
        let Ok(header) = decode_header(identity, position, &bytes) else {
            at += 1 + memchr::memmem::find(&file[at + 1..], &MAGIC).unwrap_or(file.len());
            continue;
        };
        file[at..start].copy_from_slice(&bytes);
        corrected.extend(in_header.map(|byte| at + byte));
        at += header.record_len();
        if let Some(payload) = file.get_mut(start..at) {
            let syndrome = crc(identity, position, payload) ^ header.payload_crc;
            corrected.extend(correct_payload(payload, syndrome).map(|byte| start + byte));
        }
    }
    corrected
}

/// Decodes and validates an update from a payload whose CRC has been verified.
pub fn decode_update(payload: Bytes) -> Result<Update, codec::Error> {
    let mut reader = Reader::new(payload);
    let term = Term(reader.u64()?);
    let voted_for = if reader.bool()? { Some(NodeId(reader.u128()?)) } else { None };
    let commit = RaftIndex(reader.u64()?);
    let snapshot_index = RaftIndex(reader.u64()?);
    let snapshot_term = Term(reader.u64()?);
    let last = RaftIndex(reader.u64()?);
    let first = RaftIndex(reader.u64()?);
    let count = reader.count(ENTRY_BYTES_MIN)?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        entries.push((Term(reader.u64()?), reader.blob()?));
    }
    reader.finish()?;
    let update = Update { term, voted_for, commit, snapshot_index, snapshot_term, last, first, entries };
    if is_consistent(&update) { Ok(update) } else { Err(codec::Error::Invalid("an update")) }
}

fn is_consistent(update: &Update) -> bool {
    let count_matches = match update.entries.len() as u64 {
        0 => update.first == RaftIndex::ZERO,
        count => {
            let end = update.first.0.checked_add(count);
            update.first > update.snapshot_index && end == update.last.0.checked_add(1)
        }
    };
    let ordered = update.entries.windows(2).all(|pair| pair[0].0 <= pair[1].0);
    let terms_valid = update.entries.iter().all(|(term, _)| *term <= update.term);
    // The next index, `last + 1`, must be representable.
    let no_overflow = update.last.0 < u64::MAX;
    let commit_in_range = update.snapshot_index <= update.commit && update.commit <= update.last;
    count_matches && ordered && terms_valid && no_overflow && commit_in_range
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const IDENTITY: FileIdentity = FileIdentity { sequence: 7, salt: 0xfeed_beef };

    fn context(at: u64) -> RecordContext {
        let durable_before = LogPosition { file: 6, at: 4096 };
        RecordContext {
            identity: IDENTITY,
            at,
            serial: 99,
            group: VnodeId(3),
            group_serial: 5,
            durable_before,
        }
    }

    fn update() -> Update {
        Update {
            term: Term(4),
            voted_for: Some(NodeId(0x0123)),
            commit: RaftIndex(11),
            snapshot_index: RaftIndex(10),
            snapshot_term: Term(2),
            last: RaftIndex(12),
            first: RaftIndex(11),
            entries: vec![(Term(2), Bytes::from_static(b"one")), (Term(4), Bytes::new())],
        }
    }

    fn encoded(at: u64) -> Bytes {
        let mut out = BytesMut::new();
        encode_update(context(at), &update(), &mut out);
        out.freeze()
    }

    #[test]
    fn update_round_trips() {
        let bytes = encoded(512);
        let header = decode_header(IDENTITY, 512, &bytes).unwrap();
        assert_eq!((header.serial, header.group, header.group_serial), (99, VnodeId(3), 5));
        assert_eq!(header.durable_before, LogPosition { file: 6, at: 4096 });
        assert_eq!(header.record_len(), bytes.len());
        assert!(payload_is_intact(IDENTITY, 512, &header, &bytes[HEADER_BYTES..]));
        assert_eq!(decode_update(bytes.slice(HEADER_BYTES..)), Ok(update()));
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let hex: String = encoded(512).iter().map(|b| format!("{b:02x}")).collect();
        let expected = concat!(
            "524c010100000060000000000000006300000000000000030000000000000005",
            "00000000000000060000000000001000f0f87e5ab4d3c009",
            "00000000000000040100000000000000000000000000000123000000000000000b",
            "000000000000000a0000000000000002000000000000000c000000000000000b",
            "000000020000000000000002000000036f6e65000000000000000400000000",
        );
        assert_eq!(hex, expected);
    }

    #[test]
    fn record_decodes_only_at_its_own_file_and_position() {
        let bytes = encoded(512);
        assert_eq!(decode_header(IDENTITY, 513, &bytes), Err(HeaderError::NotAHeader));
        for other in [FileIdentity { sequence: 8, ..IDENTITY }, FileIdentity { salt: 1, ..IDENTITY }] {
            assert_eq!(decode_header(other, 512, &bytes), Err(HeaderError::NotAHeader));
        }
        assert_eq!(decode_header(IDENTITY, 512, &[0; 128]), Err(HeaderError::NotAHeader));
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let good = encoded(0);
        for bit in 0..good.len() * 8 {
            let mut bytes = good.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let intact = decode_header(IDENTITY, 0, &bytes)
                .is_ok_and(|h| payload_is_intact(IDENTITY, 0, &h, &bytes[HEADER_BYTES..]));
            assert!(!intact, "bit {bit}");
        }
    }

    #[test]
    fn newer_version_is_reported() {
        let mut bytes = encoded(0).to_vec();
        bytes[2] = 2;
        let fixed = crc(IDENTITY, 0, &bytes[..CRC_AT]);
        bytes[CRC_AT..HEADER_BYTES].copy_from_slice(&fixed.to_be_bytes());
        assert_eq!(decode_header(IDENTITY, 0, &bytes), Err(HeaderError::NewerVersion(2)));
    }

    #[test]
    fn inconsistent_payloads_are_rejected() {
        let payload = |change: fn(&mut Update)| {
            let mut bad = update();
            change(&mut bad);
            let mut out = BytesMut::new();
            encode_update(context(0), &bad, &mut out);
            decode_update(out.freeze().slice(HEADER_BYTES..))
        };
        assert!(payload(|_| {}).is_ok());
        assert!(payload(|u| u.last = RaftIndex(13)).is_err());
        assert!(payload(|u| u.first = RaftIndex(10)).is_err());
        assert!(payload(|u| u.commit = RaftIndex(13)).is_err());
        assert!(payload(|u| u.entries[0].0 = Term(5)).is_err());
        assert!(decode_update(Bytes::from_static(&[0xff; 80])).is_err());
        for len in 0..encoded(0).len() - HEADER_BYTES {
            assert!(decode_update(encoded(0).slice(HEADER_BYTES..HEADER_BYTES + len)).is_err());
        }
    }
}
