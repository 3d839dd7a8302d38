//! The durable record of this node's current and former Raft replicas.
//!
//! The registry is stored in the shared log as a local pseudo-group, with one entry per change and an
//! occasional snapshot. This module defines its states and encoding, and `host::lifecycle` writes it.
//!
//! ```text
//!            ┌──────────▶ Active ──────┐
//!  absent ───┤            ▲            ├──▶ Removed ──▶ Joining (with a higher replica id)
//!            └▶ Joining ──┘            │
//!                 ▲ the old data is    │
//!                 │ deleted first      │
//!                 └────────────────────┘
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use raft::ReplicaId;
use types::codec::{Error, Reader};
use types::collections::SortedMap;
use types::{NodeId, VnodeId, limits};

/// This node's latest replica of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registration {
    pub(crate) replica: ReplicaId,
    pub(crate) state: ReplicaState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// The replica exists. `initial_members` is empty unless this node was one of them.
    Active { initial_members: Vec<NodeId> },
    /// The replica becomes active once any earlier replica's data has been deleted.
    Joining,
    /// The replica has left the group, and its data is to be deleted.
    Removed,
}

#[derive(Debug, Default)]
pub(crate) struct Registry {
    registrations: SortedMap<VnodeId, Registration>,
}

const ACTIVE: u8 = 1;
const JOINING: u8 = 2;
const REMOVED: u8 = 3;

impl Registry {
    pub(crate) fn get(&self, group: VnodeId) -> Option<&Registration> {
        self.registrations.get(&group)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (VnodeId, &Registration)> {
        self.registrations.iter().map(|(group, registration)| (*group, registration))
    }

    pub(crate) fn set(&mut self, group: VnodeId, registration: Registration) {
        self.registrations.insert(group, registration);
    }

    /// Applies one log entry.
    pub(crate) fn apply(&mut self, entry: Bytes) -> Result<(), Error> {
        let mut reader = Reader::new(entry);
        let (group, registration) = decode(&mut reader)?;
        reader.finish()?;
        self.set(group, registration);
        Ok(())
    }

    /// Encodes one change as a log entry.
    pub(crate) fn encode_entry(group: VnodeId, registration: &Registration) -> Bytes {
        let mut bytes = BytesMut::new();
        encode(group, registration, &mut bytes);
        bytes.freeze()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.registrations.len() as u64);
        for (group, registration) in &self.registrations {
            encode(*group, registration, &mut bytes);
        }
        bytes.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        let count = reader.u64()?;
        let mut registrations = SortedMap::new();
        for _ in 0..count {
            let (group, registration) = decode(&mut reader)?;
            if registrations.insert(group, registration).is_some() {
                return Err(Error::Invalid("replica registry"));
            }
        }
        reader.finish()?;
        Ok(Self { registrations })
    }
}

fn encode(group: VnodeId, registration: &Registration, bytes: &mut BytesMut) {
    bytes.put_u64(group.0);
    bytes.put_u64(registration.replica.0);
    match &registration.state {
        ReplicaState::Active { initial_members } => {
            bytes.put_u8(ACTIVE);
            bytes.put_u8(u8::try_from(initial_members.len()).expect("the member count fits in a u8"));
            initial_members.iter().for_each(|node| bytes.put_u128(node.0));
        }
        ReplicaState::Joining => bytes.put_u8(JOINING),
        ReplicaState::Removed => bytes.put_u8(REMOVED),
    }
}

fn decode(reader: &mut Reader) -> Result<(VnodeId, Registration), Error> {
    let group = VnodeId(reader.u64()?);
    let replica = ReplicaId(reader.u64()?);
    let state = match reader.u8()? {
        ACTIVE => {
            let count = usize::from(reader.u8()?);
            if count > limits::RAFT_MEMBERS_MAX {
                return Err(Error::Invalid("initial member count"));
            }
            let initial_members = (0..count).map(|_| reader.u128().map(NodeId)).collect::<Result<_, _>>()?;
            ReplicaState::Active { initial_members }
        }
        JOINING => ReplicaState::Joining,
        REMOVED => ReplicaState::Removed,
        _ => return Err(Error::Invalid("replica state")),
    };
    Ok((group, Registration { replica, state }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn entries_and_snapshots_round_trip() {
        let initial_members = vec![NodeId(1), NodeId(2)];
        let changes = [
            (
                VnodeId(1),
                Registration { replica: ReplicaId(1), state: ReplicaState::Active { initial_members } },
            ),
            (VnodeId(2), Registration { replica: ReplicaId(4), state: ReplicaState::Joining }),
            (VnodeId(1), Registration { replica: ReplicaId(1), state: ReplicaState::Removed }),
        ];
        let mut registry = Registry::default();
        for (group, registration) in &changes {
            registry.apply(Registry::encode_entry(*group, registration)).unwrap();
            assert_eq!(registry.get(*group), Some(registration));
        }
        let decoded = Registry::decode(registry.encode()).unwrap();
        assert!(decoded.iter().eq(registry.iter()));
        let snapshot = registry.encode();
        for end in 0..snapshot.len() {
            assert!(Registry::decode(snapshot.slice(..end)).is_err());
        }
    }
}
