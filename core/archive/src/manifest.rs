//! The object `manifests/ROUND`, which is written last and makes a backup complete.

use std::time::Duration;

use bytes::Bytes;
use types::acl::Rule;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::quota::Quotas;
use types::settings::Settings;
use types::{Codec, ControlPlaneId, TopicId, VnodeId, WallTime};

use crate::exports::{self, Exports, Topic, Totals};
use crate::object::{self, Listing, corrupt};
use crate::{ErrorKind, Result, Store, StoreError, upload};

pub const DIRECTORY: &str = "manifests";
/// Held the manifests of the first format.
pub const OBSOLETE_DIRECTORY: &str = "backups";
/// Enough for the most users and ACL entries that a cluster can have.
const BYTES_MAX: u64 = 512 * 1024 * 1024;
/// A name with a higher number is not a manifest, so arithmetic on rounds cannot overflow.
const ROUND_MAX: u64 = 999_999_999_999;

pub type Users = SortedMap<String, User>;
/// Each policy's settings, in the JSON that `list_policies` returns and `define_policy` takes.
pub type Policies = SortedMap<String, String>;

/// One backup.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Manifest {
    pub round: u64,
    /// Random. The cluster that has committed the newest manifest's nonce owns the location.
    pub nonce: u128,
    /// When the round began.
    pub time: WallTime,
    /// When it had found the ends of all topics.
    pub cut_at: WallTime,
    pub cluster: ControlPlaneId,
    pub origin: Origin,
    pub users: Users,
    pub rules: SortedSet<Rule>,
    pub policies: Policies,
    /// The cluster's live settings.
    pub settings: Settings,
    /// The own settings of Kafka groups.
    pub group_settings: SortedMap<String, Settings>,
    pub quotas: Quotas,
    pub shards: Vec<Shard>,
    /// What a restore takes in place of some topics of `shards`; see [`common_cut`](crate::common_cut).
    pub held: Option<Held>,
    /// The topics that are behind.
    pub lags: SortedMap<TopicId, Lag>,
    /// The topics whose tiering was off. They lack their newer records without being behind.
    pub untiered: SortedSet<TopicId>,
    /// The trash, which `backup create` leaves out.
    pub omitted_trash: SortedMap<TopicId, Trashed>,
    /// Describes the vnodes and topics that were unavailable and have no earlier exports either.
    pub omitted: Vec<String>,
    /// The earlier manifests that the sweep keeps for now, with their times.
    pub kept: SortedMap<u64, WallTime>,
    /// Those of `kept` whose successor came from another process, and when. That may run on a copy of the data
    /// directories, so they stay for a whole period: time for the original to [protect](crate::protection) its backup.
    pub handovers: SortedMap<u64, WallTime>,
    /// The manifests of previous owners, which the sweep keeps until an operator drops them.
    pub pinned: SortedSet<u64>,
    /// The packs of earlier rounds are due to be rewritten, because they may hold deleted records.
    pub rewrite_before: u64,
    /// The times of a few rounds since then. Rounds can be slow or fail, so their numbers tell no age.
    pub round_times: SortedMap<u64, WallTime>,
}

/// What wrote a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Origin {
    /// A backup round of the cluster that owns the location.
    Round = 1,
    /// `backup create`.
    Create = 2,
    /// A new owner, which repeated the previous manifest.
    TakeOver = 3,
}

/// A user, in the client protocol's terms.
#[derive(Clone, Default, PartialEq, Eq, Codec)]
pub struct User {
    /// Includes the SCRAM verifiers.
    pub password_hash: String,
    pub permissions: SortedSet<String>,
    pub role: Option<String>,
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("User").field(&self.permissions).field(&self.role).finish_non_exhaustive()
    }
}

/// The topics of one vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Shard {
    /// `None` from `backup create`. Any `remote` in its rows refers to another location.
    pub vnode: Option<VnodeId>,
    pub exports: Exports,
    /// Set if the vnode was unavailable: the time of the last round in which it answered.
    pub behind_since: Option<WallTime>,
}

/// The topics that are held at an earlier cut, or whose groups are.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Held {
    pub exports: Exports,
    /// Those of the whole backup.
    pub totals: Totals,
}

/// A topic that is older than its backup.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Lag {
    pub name: String,
    /// The backup has every record that was acknowledged before this time.
    pub complete_until: WallTime,
}

/// A deleted topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Trashed {
    pub name: String,
    pub at: WallTime,
}

/// Which manifests the sweep keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    /// This many of the newest.
    pub last: usize,
    /// Also the first of each such interval, until it is `period` old.
    pub every: Duration,
    pub period: Duration,
}

impl Default for Keep {
    fn default() -> Self {
        Self { last: 3, every: Duration::from_secs(3600), period: Duration::from_secs(24 * 3600) }
    }
}

/// The result of [`create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Outcome {
    /// The manifest is stored, and is the newest.
    Confirmed,
    /// Another manifest has this number or a higher one. Its nonce tells an earlier attempt from another owner.
    Superseded { newest: u64 },
}

impl Manifest {
    /// A backup of nothing, which keeps no other.
    #[must_use]
    pub fn new(round: u64, nonce: u128, time: WallTime, cluster: ControlPlaneId, origin: Origin) -> Self {
        Self {
            round,
            nonce,
            time,
            cut_at: time,
            cluster,
            origin,
            users: Users::new(),
            rules: SortedSet::new(),
            policies: Policies::new(),
            settings: Settings::default(),
            group_settings: SortedMap::new(),
            quotas: Quotas::default(),
            shards: Vec::new(),
            held: None,
            lags: SortedMap::new(),
            untiered: SortedSet::new(),
            omitted_trash: SortedMap::new(),
            omitted: Vec::new(),
            kept: SortedMap::new(),
            handovers: SortedMap::new(),
            pinned: SortedSet::new(),
            rewrite_before: 0,
            round_times: SortedMap::new(),
        }
    }

    /// Sets `kept` and `pinned`, and completes `handovers`. Only what `previous` keeps can be kept: a sweep may be
    /// deleting the rest.
    pub fn keep_after(&mut self, previous: &Self, keep: Keep) {
        let mut earlier = previous.kept.clone();
        earlier.insert(previous.round, previous.time);
        let every = keep.every.as_millis().max(1);
        let period = keep.period.as_millis();
        let mut intervals = SortedSet::new();
        // A time far in the future comes from a wrong clock, and must not keep deleted records until then.
        let is_recent = |time: WallTime| u128::from(time.0.abs_diff(self.time.0)) < period;
        let periodic = earlier
            .iter()
            .filter(|(_, time)| intervals.insert(u128::from(time.0) / every) && is_recent(**time));
        let newest = earlier.iter().rev().take(keep.last.saturating_sub(1));
        self.kept = periodic.chain(newest).map(|(round, time)| (*round, *time)).collect();
        self.handovers.extend(&previous.handovers);
        self.handovers.retain(|round, time| earlier.contains_key(round) && is_recent(*time));
        self.kept.extend(self.handovers.keys().map(|round| (*round, earlier[round])));
        self.pinned.clone_from(&previous.pinned);
    }

    /// Sets `rewrite_before`, so that a pack is due after `period`, or up to a quarter later.
    pub fn age_packs(&mut self, previous: &Self, period: Duration) {
        let now = self.time;
        let age = |time: &WallTime| Duration::from_millis(time.0.abs_diff(now.0));
        let mut times = previous.round_times.clone();
        if times.values().all(|time| age(time) >= period / 4) {
            times.insert(previous.round, previous.time);
        }
        let due = times.iter().filter(|(_, time)| age(time) >= period).map(|(round, _)| *round).max();
        self.rewrite_before = due.map_or(previous.rewrite_before, |round| round.saturating_add(1));
        times.retain(|round, _| *round >= self.rewrite_before);
        self.round_times = times;
    }

    /// Repeats this manifest for a new owner, and pins it. `listed` is the result of [`list`]: backups from
    /// `backup create` have no expiry, so all of them are pinned.
    #[must_use]
    pub fn taken_over(&self, cluster: ControlPlaneId, nonce: u128, listed: &[u64]) -> Self {
        let mut next =
            Self { round: self.round + 1, nonce, cluster, origin: Origin::TakeOver, ..self.clone() };
        next.pinned.insert(self.round);
        next.pinned
            .extend(listed.iter().filter(|round| self.origin == Origin::Create && **round < self.round));
        next
    }

    /// The earlier manifests that are kept or pinned.
    #[must_use]
    pub fn retained(&self) -> SortedSet<u64> {
        self.kept.keys().chain(&self.pinned).copied().collect()
    }

    /// Whether every vnode answered in this round. Only then do the exports reach every attached upload.
    #[must_use]
    pub fn allows_sweep(&self) -> bool {
        self.origin == Origin::Round
            && self.omitted.is_empty()
            && self.shards.iter().all(|shard| shard.behind_since.is_none())
    }

    /// The backup has every record of the topic that was acknowledged before this time.
    #[must_use]
    pub fn time_of(&self, topic: TopicId) -> WallTime {
        self.lags.get(&topic).map_or(self.time, |lag| lag.complete_until)
    }

    /// Counts all topics of an unavailable vnode as behind.
    #[must_use]
    pub fn totals(&self) -> Totals {
        if let Some(held) = &self.held {
            return held.totals;
        }
        let of_shard = |Shard { exports: Exports { totals, .. }, behind_since, .. }: &Shard| Totals {
            behind: if behind_since.is_some() { totals.topics } else { totals.behind },
            ..*totals
        };
        self.shards.iter().map(of_shard).fold(Totals::default(), Totals::plus)
    }

    /// Reads the topics to restore. Names can repeat.
    pub async fn topics(&self, store: &impl Store) -> Result<SortedMap<TopicId, Topic>> {
        let mut topics = self.copied_topics(store).await?;
        if let Some(held) = &self.held {
            for topic in exports::read(store, &held.exports).await? {
                topics.insert(topic.export.topic().0, topic);
            }
        }
        Ok(topics)
    }

    /// Reads each topic as far as it was copied. Resharding can leave one in two shards, and then the newer counts.
    pub async fn copied_topics(&self, store: &impl Store) -> Result<SortedMap<TopicId, Topic>> {
        let mut shards = Vec::from_iter(&self.shards);
        let mut topics = SortedMap::new();
        shards.shared_sort_by_key(|shard| (shard.behind_since.is_none(), shard.behind_since));
        for shard in shards {
            for mut topic in exports::read(store, &shard.exports).await? {
                topic.is_behind |= shard.behind_since.is_some();
                topics.insert(topic.export.topic().0, topic);
            }
        }
        Ok(topics)
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        object::frame(object::VERSION, &path(self.round), 0, &self.to_bytes())
    }

    /// Decodes the object of `round`.
    pub fn decode(bytes: &Bytes, round: u64) -> Result<Self> {
        let path = path(round);
        let manifest = Self::from_bytes(object::unframe(&path, 0, bytes)?).ok();
        manifest.filter(|it| it.round == round).ok_or_else(|| corrupt(&path, "does not decode"))
    }
}

#[must_use]
pub fn path(round: u64) -> String {
    format!("{DIRECTORY}/{round:012}")
}

/// The inverse of [`path`]. Accepts no other spelling.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    text.split_once('/')?.1.parse().ok().filter(|round| *round <= ROUND_MAX && path(*round) == text)
}

/// The rounds that have a manifest, in ascending order.
pub async fn list(store: &impl Store) -> Result<Vec<u64>> {
    list_after(store, None).await
}

/// Like [`list`], but only the rounds above `after`.
pub async fn list_after(store: &impl Store, after: Option<u64>) -> Result<Vec<u64>> {
    let mut listing = Listing::new(DIRECTORY, after.map(path));
    let mut rounds = Vec::new();
    while let Some(page) = listing.next_page(store).await? {
        rounds.extend(page.iter().filter_map(|(path, _)| parse(path)));
    }
    Ok(rounds)
}

pub async fn read(store: &impl Store, round: u64) -> Result<Manifest> {
    let bytes = object::get(store, &path(round), 0..BYTES_MAX).await?;
    store.compute(move || Manifest::decode(&bytes, round)).await
}

/// Whether the location has a format that this release no longer reads. Ask before writing to a location: such
/// manifests would pass for damaged ones, and a sweep would delete their uploads.
///
/// The oldest intact manifest decides, so one stray backup by an old binary does not lock away all the others.
pub async fn is_too_old(store: &impl Store) -> Result<bool> {
    for path in list(store).await?.into_iter().map(path) {
        let bytes = upload::unless_damaged(object::get(store, &path, 0..BYTES_MAX).await)?;
        let version = move || object::split_frame(&path, 0, &bytes).map(|(version, _)| version);
        if let Some(version) = store.compute(version).await {
            return Ok(version < object::VERSION);
        }
    }
    // These were named after their time, such as `20260131T120000.000Z`.
    let is_manifest = |path: &str| path.len() == OBSOLETE_DIRECTORY.len() + 21 && path.ends_with('Z');
    let page = Listing::new(OBSOLETE_DIRECTORY, None).next_page(store).await?;
    Ok(page.iter().flatten().any(|(path, _)| is_manifest(path)))
}

/// The newest manifest. If that is damaged, this fails instead of choosing an older one.
pub async fn latest(store: &impl Store) -> Result<Option<Manifest>> {
    let Some(round) = list(store).await?.pop() else { return Ok(None) };
    read(store, round).await.map(Some)
}

/// Writes a manifest unless its number is taken, and reads it back. After an error, it may still appear.
pub async fn create(store: &impl Store, manifest: &Manifest) -> Result<Outcome> {
    let round = manifest.round;
    let copy = manifest.clone();
    let bytes = store.compute(move || copy.encode()).await;
    if bytes.len() as u64 > BYTES_MAX || round > ROUND_MAX {
        return Err(StoreError::new(ErrorKind::Unavailable, "the manifest or its number is too large"));
    }
    object::put(store, &path(round), vec![bytes]).await?;
    // The number may have been free only because a later owner's sweep deleted its manifest.
    if let Some(newest) = list_after(store, Some(round)).await?.pop() {
        return Ok(Outcome::Superseded { newest });
    }
    let is_ours = read(store, round).await? == *manifest;
    Ok(if is_ours { Outcome::Confirmed } else { Outcome::Superseded { newest: round } })
}
