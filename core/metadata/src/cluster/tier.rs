//! The cluster's location for tiered storage and backups, and the proof that it owns that location.
//!
//! Invariants:
//! - Round numbers never decrease, even when the location changes, because the vnodes' numbers cannot.
//! - A manifest's nonce is committed before the manifest is written.
//! - Every change of [`TierState`] raises the epoch, which refuses the commands of jobs that began earlier.

use types::codec::Codec;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{TopicId, WallTime};

use super::text::text;
use super::{Cluster, Refusal, Reply};
use crate::machine::CappedList;

/// Covers the attempts whose writes may still arrive, and some days of manifests.
const NONCES_MAX: usize = 1024;
/// Most manifests that take-overs can pin.
pub const PINNED_MAX: usize = 4096;
/// Most topics whose backups are dated one by one.
const DATED_TOPICS_MAX: usize = 4096;
/// Round numbers are read from object names, and must leave room for more.
const ROUND_MAX: u64 = 1 << 62;

text!(
    /// A directory or a bucket prefix, without credentials.
    LocationName,
    /// The text cannot name a location.
    InvalidLocationName("a location has 1 to 1024 bytes and no control characters"),
    |text| (1..=1024).contains(&text.len()) && !text.contains(char::is_control)
);

/// What the cluster may do in its location. It reads in every state but `Off`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum TierState {
    #[default]
    Off = 0,
    /// The only state with uploads, evictions, rounds and sweeps.
    Owner = 1,
    /// Another cluster wrote the newest manifest, or this one was recovered by force.
    Fenced = 2,
    /// A take-over has begun, and its manifest is not confirmed yet.
    Claiming = 3,
    /// A take-over has fenced the old owner, and waits for the restore to finish.
    TakingOver = 4,
    /// `tier disable` is checking that no row uses the location.
    Closing = 5,
}

/// A manifest that this cluster has written and confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct LastManifest {
    pub round: u64,
    pub nonce: u128,
    /// When its round began, in cluster time.
    pub at: WallTime,
    /// The number of topics and vnodes that it marks as behind.
    pub behind: u32,
    /// The number of manifests that it keeps, itself included.
    pub kept: u32,
}

/// Up to when a backup has all the records of each topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct BackupTimes {
    /// The topics that are furthest behind.
    #[codec(len = ..=DATED_TOPICS_MAX)]
    oldest: SortedMap<TopicId, WallTime>,
    /// No other topic is older.
    others: WallTime,
    /// The topics whose tiering was off.
    #[codec(len = ..=DATED_TOPICS_MAX)]
    untiered: SortedSet<TopicId>,
}

impl BackupTimes {
    /// For a backup at `time`, in which these topics are `behind`.
    #[must_use]
    pub fn new(time: WallTime, mut behind: Vec<(TopicId, WallTime)>, untiered: &SortedSet<TopicId>) -> Self {
        behind.shared_sort_by_key(|(_, time)| *time);
        let others = behind.get(DATED_TOPICS_MAX).map_or(time, |(_, time)| *time);
        let untiered = untiered.iter().copied().take(DATED_TOPICS_MAX).collect();
        Self { oldest: behind.into_iter().take(DATED_TOPICS_MAX).collect(), others, untiered }
    }

    /// `None` if the topic had no part in the backup.
    #[must_use]
    pub fn of(&self, topic: TopicId) -> Option<WallTime> {
        let time = self.oldest.get(&topic).copied().unwrap_or(self.others);
        (!self.untiered.contains(&topic)).then_some(time)
    }

    #[must_use]
    pub fn oldest(&self) -> WallTime {
        self.oldest.values().copied().min().unwrap_or(self.others)
    }
}

/// A sweep that has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct LastSweep {
    pub at: WallTime,
    /// The number of objects that a kept manifest reaches and the location lacks.
    pub missing: u64,
    /// The highest round in the name of an upload. No sweep deletes it before that round has passed.
    pub highest_round: u64,
    /// The packs that the newest manifest still needs, although they were due to be rewritten.
    pub overdue_packs: u64,
}

/// The replicated state of tiered storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Tier {
    /// `None` exactly in the state `Off`.
    pub location: Option<LocationName>,
    pub state: TierState,
    pub epoch: u64,
    /// The highest round that is finished or skipped.
    pub round: u64,
    /// The first round since the cluster enabled or took over the location. The previous owner may have deleted
    /// uploads from before it.
    pub first_round: u64,
    /// The highest round that a vnode may have committed.
    pub begun: u64,
    /// Rounds follow each other without a pause until a manifest has at least this number.
    pub wanted: u64,
    /// The highest round for which a nonce was committed.
    pub attempted: u64,
    pub last: Option<LastManifest>,
    /// Those of the last round.
    pub times: Option<BackupTimes>,
    pub last_sweep: Option<LastSweep>,
    /// Why the latest round failed, if it did.
    pub round_error: Option<String>,
    pub sweep_error: Option<String>,
    /// The previous owners' last manifests, which are kept until an operator drops them.
    #[codec(len = ..=PINNED_MAX)]
    pub pinned: SortedSet<u64>,
    /// The manifests that fenced clusters have protected. A fenced cluster lists only its own.
    #[codec(len = ..=PINNED_MAX)]
    pub protected: SortedSet<u64>,
    /// Whether the operator has accepted that the store denies deletions.
    pub without_delete: bool,
    /// Oldest first.
    #[codec(len = ..=NONCES_MAX)]
    nonces: Vec<u128>,
}

/// Arguments of [`Command::ChangeTier`](super::Command::ChangeTier).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum TierChange {
    /// Sets the location. If it is set already, changes only `without_delete`.
    Enable {
        location: LocationName,
        without_delete: bool,
    } = 0,
    /// Precedes the write of a manifest.
    Attempt {
        round: u64,
        nonce: u128,
    } = 1,
    Confirm {
        manifest: LastManifest,
        times: BackupTimes,
    } = 2,
    /// Gives up the round numbers up to this one.
    Skip {
        round: u64,
    } = 3,
    Fence = 4,
    /// Stops uploads, and skips enough rounds for the vnodes to refuse those in progress.
    Close = 5,
    Disable = 6,
    /// Ends a take-over, or a `Close` that found rows.
    Resume = 7,
    /// Begins a take-over.
    Claim {
        location: LocationName,
        without_delete: bool,
    } = 8,
    /// Confirms the manifest of a take-over.
    Claimed {
        manifest: LastManifest,
        #[codec(len = ..=PINNED_MAX)]
        pinned: SortedSet<u64>,
    } = 9,
    Unpin {
        round: u64,
    } = 10,
    RoundFailed(String) = 11,
    Swept(LastSweep) = 12,
    SweepFailed(String) = 13,
    /// Precedes everything that an attempt reads.
    Begin {
        round: u64,
    } = 14,
    /// Asks for a round that has not begun yet.
    RequestRound = 15,
    /// The location has lost all manifests, so no earlier upload can be trusted.
    Emptied = 16,
    /// Records what is protected in the location.
    Protected {
        #[codec(len = ..=PINNED_MAX)]
        rounds: SortedSet<u64>,
    } = 17,
}

impl Tier {
    #[must_use]
    pub fn location(&self) -> Option<&str> {
        self.location.as_ref().map(LocationName::as_str)
    }

    /// Whether the cluster may upload, evict, run rounds and sweep.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.state == TierState::Owner
    }

    /// The round that is running or comes next.
    #[must_use]
    pub fn next_round(&self) -> u64 {
        self.round.saturating_add(1)
    }

    /// Where a vnode may begin an upload that it names with `round`. A node that has not yet applied a `Close`
    /// thus begins only uploads that the vnode will refuse.
    #[must_use]
    pub fn upload_location(&self, round: u64) -> Option<&LocationName> {
        let is_current = (self.first_round..=self.next_round()).contains(&round);
        self.location.as_ref().filter(|_| self.is_owner() && is_current)
    }

    /// Whether a round is due regardless of the interval.
    #[must_use]
    pub fn is_round_wanted(&self) -> bool {
        self.last.is_none_or(|last| last.round < self.wanted.max(self.first_round))
    }

    /// Whether a manifest with this nonce is the cluster's own.
    #[must_use]
    pub fn has_nonce(&self, nonce: u128) -> bool {
        self.nonces.contains(&nonce) || self.last.is_some_and(|last| last.nonce == nonce)
    }

    /// The most manifests that the cluster can have confirmed after the one with this round and nonce. Only those can
    /// have started a sweep. `newest` is the highest round in the location.
    ///
    /// Each has a round number and a nonce of its own. Neither count is exact: `tier disable` skips numbers, and an
    /// attempt that fails leaves a nonce.
    #[must_use]
    pub fn confirmed_after_max(&self, round: u64, nonce: u128, newest: u64) -> usize {
        let last_round = self.last.map_or(newest, |last| last.round);
        let numbers = usize::try_from(last_round.saturating_sub(round)).unwrap_or(usize::MAX);
        let Some(position) = self.nonces.iter().position(|known| *known == nonce) else { return numbers };
        let later = &self.nonces[position + 1..];
        let last_position = self.last.and_then(|last| later.iter().rposition(|known| *known == last.nonce));
        numbers.min(last_position.map_or(later.len(), |position| position + 1))
    }

    /// The nonces.
    #[must_use]
    pub fn capped_list(&self) -> CappedList {
        let entries = self.nonces.len();
        let bytes = self.nonces.encoded_len();
        CappedList { name: "backup_nonces", entries, entries_max: NONCES_MAX, bytes }
    }

    /// The state after a forced recovery. Rows may be lost, and a sweep would delete their uploads.
    pub(super) fn recovered(&self) -> Self {
        let mut tier = self.clone();
        if tier.location.is_some() {
            tier.fence();
        }
        tier
    }

    fn enter(&mut self, state: TierState) {
        (self.state, self.epoch) = (state, self.epoch.wrapping_add(1));
    }

    /// Without its nonces, the cluster cannot get the location back by disabling and enabling it.
    fn fence(&mut self) {
        self.nonces.clear();
        self.protected.clear();
        self.last.iter_mut().for_each(|last| last.nonce = 0);
        self.enter(TierState::Fenced);
    }

    fn change(&mut self, change: TierChange) -> Result<(), Refusal> {
        use TierState::{Claiming, Closing, Fenced, Off, Owner, TakingOver};
        let is_new = |round| (self.next_round()..ROUND_MAX).contains(&round);
        let is_free_for = |location: &LocationName| self.location.as_ref().is_none_or(|it| it == location);
        match (self.state, change) {
            (Off | Owner, TierChange::Enable { location, without_delete }) if is_free_for(&location) => {
                self.without_delete = without_delete;
                if self.location.replace(location).is_none() {
                    self.first_round = self.next_round();
                    self.enter(Owner);
                }
            }
            (state @ (Owner | Claiming), TierChange::Attempt { round, nonce })
                if is_new(round) || (state == Claiming && round < ROUND_MAX) =>
            {
                if self.nonces.len() == NONCES_MAX {
                    self.nonces.remove(0);
                }
                self.nonces.push(nonce);
                self.attempted = self.attempted.max(round);
            }
            (Owner, TierChange::Confirm { manifest, times })
                if is_new(manifest.round) || self.last == Some(manifest) =>
            {
                (self.round, self.last) = (self.round.max(manifest.round), Some(manifest));
                self.times = Some(times);
                self.round_error = None;
            }
            (Owner, TierChange::Begin { round }) if is_new(round) => self.begun = self.begun.max(round),
            (Owner, TierChange::RequestRound) => self.wanted = self.begun.max(self.round).saturating_add(1),
            (Owner, TierChange::Emptied) => {
                self.times = None;
                self.round = self.next_round();
                (self.first_round, self.last, self.last_sweep) = (self.next_round(), None, None);
                self.enter(Owner);
            }
            (Owner, TierChange::RoundFailed(error)) => self.round_error = Some(error),
            (Owner, TierChange::Swept(sweep)) => (self.last_sweep, self.sweep_error) = (Some(sweep), None),
            (Owner, TierChange::SweepFailed(error)) => self.sweep_error = Some(error),
            (Owner, TierChange::Skip { round }) if round < ROUND_MAX => self.round = self.round.max(round),
            (Owner | Closing | TakingOver, TierChange::Fence) => self.fence(),
            (state @ (Owner | Closing | Fenced | Claiming | TakingOver), TierChange::Close) => {
                self.round = self.round.saturating_add(2);
                self.begun = self.next_round();
                self.enter(if state == Owner { Closing } else { state });
            }
            (Closing | Fenced | Claiming | TakingOver, TierChange::Disable) => {
                let Self { epoch, round, begun, attempted, pinned, nonces, .. } = std::mem::take(self);
                *self = Self { epoch, round, begun, attempted, pinned, nonces, ..Self::default() };
                self.enter(Off);
            }
            (Closing | TakingOver, TierChange::Resume) => self.enter(Owner),
            (state, TierChange::Claim { location, without_delete }) if is_free_for(&location) => {
                (self.location, self.without_delete) = (Some(location), without_delete);
                if state != Claiming {
                    self.fence();
                }
                self.enter(Claiming);
            }
            (Claiming, TierChange::Claimed { manifest, pinned }) if manifest.round < ROUND_MAX => {
                self.round = self.next_round().max(manifest.round);
                (self.first_round, self.last, self.pinned) = (self.next_round(), Some(manifest), pinned);
                self.enter(TakingOver);
            }
            (Owner, TierChange::Unpin { round }) => {
                self.pinned.remove(&round);
                self.protected.remove(&round);
            }
            (Owner | Fenced, TierChange::Protected { rounds }) => self.protected = rounds,
            _ => return Err(Refusal::StaleRevision),
        }
        Ok(())
    }
}

impl Cluster {
    /// The location, and the progress of backups.
    #[must_use]
    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    pub(super) fn change_tier(&mut self, epoch: u64, change: TierChange) -> Result<Reply, Refusal> {
        if epoch != self.tier.epoch {
            return Err(Refusal::StaleRevision);
        }
        self.tier.change(change)?;
        Ok(Reply::TierChanged { epoch: self.tier.epoch })
    }
}
