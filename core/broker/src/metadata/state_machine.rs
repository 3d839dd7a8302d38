//! The local state machine of one Raft group.
//!
//! Combines entries from the local replica and from observed peers so that the visible state never goes
//! backwards, and detects when the group upgrades to a version that this build does not support.

use std::fmt::Debug;

use bytes::Bytes;
use metadata::cluster::{self, Cluster};
use metadata::machine::Version;
use metadata::vnode::{self, Vnode};
use types::RaftIndex;

/// State built by applying a log of commands.
pub(crate) trait ReplicatedState: Clone + Debug + Default {
    /// The result of one command.
    type Reply: Debug;

    /// Index of the last entry applied; 0 before the first.
    fn applied(&self) -> RaftIndex;

    fn is_partial(&self) -> bool {
        false
    }

    /// Applies the entry at `index`. `None` stands for a leader-only command from a stale term, which must be
    /// refused.
    fn apply(&mut self, supported: Version, index: RaftIndex, entry: Option<&Bytes>) -> Self::Reply;

    /// The group's version, if this build does not support it. Entries are not applied in that case.
    fn unsupported_version(&self) -> Option<Version>;

    /// Refuses all further entries, because the group runs at this unsupported version.
    fn halt(&mut self, version: Version);

    /// The canonical encoding of the state.
    fn encode_snapshot(&self) -> Bytes;

    fn decode_snapshot(supported: Version, bytes: Bytes) -> Result<Self, RestoreError>;
}

impl ReplicatedState for Vnode {
    type Reply = vnode::Reply;

    fn applied(&self) -> RaftIndex {
        Vnode::applied(self)
    }

    fn is_partial(&self) -> bool {
        Vnode::is_partial(self)
    }

    fn apply(&mut self, supported: Version, index: RaftIndex, entry: Option<&Bytes>) -> vnode::Reply {
        match entry {
            Some(entry) => Vnode::apply_up_to(self, supported, index, entry),
            None => self.refuse_stale_term(index),
        }
    }

    fn unsupported_version(&self) -> Option<Version> {
        Vnode::unsupported_version(self)
    }

    fn halt(&mut self, version: Version) {
        Vnode::halt(self, version);
    }

    fn encode_snapshot(&self) -> Bytes {
        Vnode::encode_snapshot(self)
    }

    fn decode_snapshot(supported: Version, bytes: Bytes) -> Result<Self, RestoreError> {
        Vnode::decode_snapshot_up_to(supported, bytes).map_err(RestoreError::from)
    }
}

impl ReplicatedState for Cluster {
    type Reply = cluster::Reply;

    fn applied(&self) -> RaftIndex {
        Cluster::applied(self)
    }

    fn apply(&mut self, supported: Version, index: RaftIndex, entry: Option<&Bytes>) -> cluster::Reply {
        // The cluster group has no leader-only commands. Empty bytes are refused as an invalid command.
        Cluster::apply_up_to(self, supported, index, entry.unwrap_or(&Bytes::new()))
    }

    fn unsupported_version(&self) -> Option<Version> {
        Cluster::unsupported_version(self)
    }

    fn halt(&mut self, version: Version) {
        Cluster::halt(self, version);
    }

    fn encode_snapshot(&self) -> Bytes {
        Cluster::encode_snapshot(self)
    }

    fn decode_snapshot(supported: Version, bytes: Bytes) -> Result<Self, RestoreError> {
        Cluster::decode_snapshot_up_to(supported, bytes).map_err(RestoreError::from)
    }
}

/// Why a snapshot cannot be restored.
#[derive(Debug)]
pub(crate) enum RestoreError {
    /// The snapshot is malformed or inconsistent.
    Damaged(String),
    /// A newer build wrote the snapshot.
    NewerFormat(String),
    /// The group runs at a machine version that this build does not support.
    NewerVersion(Version),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct StateMachine<M> {
    state: M,
    /// The local replica's own state, kept separately while it lags behind the observed `state`.
    catching_up: Option<M>,
    /// A snapshot that is about to be restored, and its content.
    decoded: Option<(Bytes, M)>,
}

/// The result of applying an entry.
pub(crate) struct Applied<Reply> {
    pub(crate) reply: Reply,
    /// The visible state already included this entry. Only the lagging replica applied it now.
    pub(crate) is_replay: bool,
    /// Set if this entry upgraded the group to a version that this build does not support.
    pub(crate) unsupported_version: Option<Version>,
}

impl<M: ReplicatedState> StateMachine<M> {
    /// The most recent committed state known. It never goes backwards.
    pub(crate) fn state(&self) -> &M {
        &self.state
    }

    /// For partial views, which change without a command.
    pub(crate) fn state_mut(&mut self) -> &mut M {
        &mut self.state
    }

    /// Resets the local replica's state to `snapshot`, or to the empty state for `None`.
    pub(crate) fn restore(
        &mut self,
        supported: Version,
        snapshot: Option<Bytes>,
    ) -> Result<(), RestoreError> {
        let state = snapshot.map_or_else(|| Ok(M::default()), |bytes| self.decode(supported, bytes))?;
        self.catching_up = Some(state);
        self.promote_if_caught_up();
        Ok(())
    }

    /// Installs a snapshot observed from a peer, if it is newer or more complete than the visible state.
    pub(crate) fn restore_observed(
        &mut self,
        supported: Version,
        snapshot: Bytes,
    ) -> Result<(), RestoreError> {
        let state = self.decode(supported, snapshot)?;
        if (state.applied(), true) > (self.state.applied(), !self.state.is_partial()) {
            self.state = state;
        }
        Ok(())
    }

    /// Spares the next restore from decoding, if it is given this very buffer.
    pub(crate) fn set_decoded(&mut self, snapshot: Bytes, state: M) {
        self.decoded = Some((snapshot, state));
    }

    /// Halts on a snapshot of a newer version: the entries that follow it must not reach the older state.
    fn decode(&mut self, supported: Version, snapshot: Bytes) -> Result<M, RestoreError> {
        if let Some((_, state)) =
            self.decoded.take().filter(|(bytes, _)| bytes.as_ptr_range() == snapshot.as_ptr_range())
        {
            return Ok(state);
        }
        let decoded = M::decode_snapshot(supported, snapshot);
        if let Err(RestoreError::NewerVersion(version)) = decoded {
            self.catching_up.iter_mut().chain([&mut self.state]).for_each(|state| state.halt(version));
        }
        decoded
    }

    /// Applies an entry committed by the local replica.
    pub(crate) fn apply(
        &mut self,
        supported: Version,
        index: RaftIndex,
        command: Option<&Bytes>,
    ) -> Applied<M::Reply> {
        let is_replay = self.is_catching_up() && index <= self.state.applied();
        let applied = apply(self.catching_up.as_mut().unwrap_or(&mut self.state), supported, index, command);
        self.promote_if_caught_up();
        Applied { is_replay, ..applied }
    }

    /// Applies an entry observed from a peer. Returns `None` if it was already applied.
    pub(crate) fn apply_observed(
        &mut self,
        supported: Version,
        index: RaftIndex,
        command: Option<&Bytes>,
    ) -> Option<Applied<M::Reply>> {
        (index > self.state.applied()).then(|| apply(&mut self.state, supported, index, command))
    }

    fn promote_if_caught_up(&mut self) {
        let visible_index = self.state.applied();
        if let Some(state) = self.catching_up.take_if(|state| state.applied() >= visible_index) {
            self.state = state;
        }
    }

    /// Whether the local replica lags behind the observed state.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.catching_up.is_some()
    }

    /// Forks the state for an isolated replica, so that observed entries can advance the visible state
    /// without it.
    pub(crate) fn detach_replica(&mut self) {
        if self.catching_up.is_none() {
            self.catching_up = Some(self.state.clone());
        }
    }

    /// Ends the isolation. The replica takes over immediately if it missed no entries.
    pub(crate) fn reattach_replica(&mut self) {
        self.promote_if_caught_up();
    }

    /// Discards the local replica's separate state after it leaves the group.
    pub(crate) fn drop_replica(&mut self) {
        self.catching_up = None;
    }

    /// Returns the replica's applied index and encoded state. Returns `None` at an unsupported version,
    /// because the snapshot would claim entries that were not applied.
    pub(crate) fn save(&self) -> Option<(RaftIndex, Bytes)> {
        self.replica_state().map(|state| (state.applied(), state.encode_snapshot()))
    }

    /// The state that [`save`](Self::save) encodes.
    pub(crate) fn replica_state(&self) -> Option<&M> {
        let state = self.catching_up.as_ref().unwrap_or(&self.state);
        state.unsupported_version().is_none().then_some(state)
    }
}

fn apply<M: ReplicatedState>(
    state: &mut M,
    supported: Version,
    index: RaftIndex,
    command: Option<&Bytes>,
) -> Applied<M::Reply> {
    let was_supported = state.unsupported_version().is_none();
    let reply = state.apply(supported, index, command);
    Applied {
        reply,
        is_replay: false,
        unsupported_version: state.unsupported_version().filter(|_| was_supported),
    }
}

impl From<vnode::SnapshotError> for RestoreError {
    fn from(error: vnode::SnapshotError) -> Self {
        use vnode::SnapshotError as E;
        match error {
            E::UnsupportedVersion(version) => Self::NewerVersion(version),
            E::UnsupportedFormat(_) | E::UnknownSection(_) => Self::NewerFormat(error.to_string()),
            E::Codec(_) | E::Inconsistent(_) => Self::Damaged(error.to_string()),
        }
    }
}
