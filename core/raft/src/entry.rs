//! The stored encoding of a log entry's payload, which is opaque to both raft-rs and storage.
//!
//! An empty payload is a leader's no-op entry. Every other payload starts with a kind byte, so a command can
//! never be mistaken for a membership change.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader};

use crate::members::{ConfChange, Members};

const COMMAND: u8 = 1;
const BOOTSTRAP: u8 = 2;
const CONF_CHANGE: u8 = 3;

/// An entry's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// A leader's first entry in its term. It is not passed to the state machine.
    Noop,
    /// A proposed state machine command.
    Command(Bytes),
    /// The group's first entry, which lists the initial members.
    Bootstrap(Members),
    /// A single membership change.
    ConfChange(ConfChange),
}

impl Payload {
    pub(crate) fn encode(&self) -> BytesMut {
        let mut bytes = BytesMut::new();
        match self {
            Self::Noop => {}
            Self::Command(command) => {
                bytes.reserve(1 + command.len());
                bytes.put_u8(COMMAND);
                bytes.extend_from_slice(command);
            }
            Self::Bootstrap(members) => {
                bytes.put_u8(BOOTSTRAP);
                members.encode(&mut bytes);
            }
            Self::ConfChange(conf_change) => {
                bytes.put_u8(CONF_CHANGE);
                conf_change.encode(&mut bytes);
            }
        }
        bytes
    }

    /// Reads what [`Payload::encode`] wrote.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, Error> {
        if bytes.is_empty() {
            return Ok(Self::Noop);
        }
        let mut reader = Reader::new(bytes);
        let payload = match reader.u8()? {
            COMMAND => Self::Command(reader.take(reader.remaining())?),
            BOOTSTRAP => Self::Bootstrap(Members::decode(&mut reader)?),
            CONF_CHANGE => Self::ConfChange(ConfChange::decode(&mut reader)?),
            _ => return Err(Error::Invalid("an entry's kind")),
        };
        reader.finish()?;
        Ok(payload)
    }
}

/// Whether the entry changes the membership, judging by its first byte.
pub(crate) fn is_membership_entry(data: &[u8]) -> bool {
    matches!(data.first(), Some(&(BOOTSTRAP | CONF_CHANGE)))
}
/// Extracts the command from a stored payload. Returns `None` for other kinds of entry.
#[must_use]
pub fn command_of(stored: &Bytes) -> Option<Bytes> {
    (stored.first() == Some(&COMMAND)).then(|| stored.slice(1..))
}
