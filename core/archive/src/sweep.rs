//! Deletes the manifests that round N does not keep, and the uploads from before N - 1 that no manifest reaches.
//!
//! No row or later manifest can name such an object again, so a sweep may pause for any time, or run beside another.

use futures_util::future::join_all;
use metadata::vnode::{Remote, Span, UploadName};
use types::collections::{SortedMap, SortedSet};

use crate::manifest::{self, Manifest};
use crate::object::{Listing, is_damage};
use crate::{ErrorKind, Request, Result, Store, StoreError, exports, list, protection, upload};

const DELETES_IN_FLIGHT_MAX: usize = 8;
/// A sweep stops deleting in a directory once the denials exceed the deletions by this many.
const DENIED_MAX: u64 = 32;
const MISSING_NAMED_MAX: usize = 1000;

/// The result of [`sweep`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub manifests: Deletions,
    pub parts: Deletions,
    /// The size of the parts that remain.
    pub stored_bytes: u64,
    /// How much of `stored_bytes` could not be deleted.
    pub garbage_bytes: u64,
    /// The number of reachable uploads that lack a part. A later sweep that overtook this one can also cause that.
    pub missing_count: usize,
    /// Some of those uploads, each with its first missing part.
    pub missing: Vec<(UploadName, u32)>,
    /// The highest round in the name of an upload. No sweep deletes it before that round has passed.
    pub highest_round: u64,
    /// The packs that the newest manifest still needs, although they were due to be rewritten.
    pub overdue_packs: u64,
}

/// What a sweep did in one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletions {
    pub deleted: u64,
    pub denied: u64,
    pub last_denial: Option<StoreError>,
}

impl Deletions {
    fn has_given_up(&self) -> bool {
        self.denied >= self.deleted + DENIED_MAX
    }

    /// Returns the numbers that accompany the paths that remain.
    async fn delete(&mut self, store: &impl Store, objects: &[(String, u64)]) -> Result<Vec<u64>> {
        let mut remaining = Vec::new();
        for chunk in objects.chunks(DELETES_IN_FLIGHT_MAX) {
            if self.has_given_up() {
                remaining.extend(chunk.iter().map(|(_, number)| number));
                continue;
            }
            let results =
                join_all(chunk.iter().map(|(path, _)| store.perform(Request::Delete { path: path.clone() })));
            for (result, (_, number)) in results.await.into_iter().zip(chunk) {
                match result {
                    Ok(_) => self.deleted += 1,
                    Err(error) if error.kind == ErrorKind::Denied => {
                        (self.denied, self.last_denial) = (self.denied + 1, Some(error));
                        remaining.push(*number);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(remaining)
    }
}

/// The uploads that some manifests reach, through their exports, pieces and lists.
#[derive(Clone, Debug, Default)]
pub struct Reachable {
    /// The last part of each that is needed.
    pub uploads: SortedMap<UploadName, u32>,
    /// The uploads of pieces, each with the round of the first manifest that reached it.
    packs: SortedMap<UploadName, u64>,
    read_exports: SortedSet<(UploadName, Vec<Span>)>,
    read_lists: SortedSet<Remote>,
}

impl Reachable {
    /// Starts from `newest` and the manifests that it retains. Fails if anything on the way is unreadable.
    pub async fn of(store: &impl Store, newest: &Manifest) -> Result<Self> {
        let mut reachable = Self::default();
        reachable.add(store, newest).await?;
        for round in newest.retained() {
            reachable.add_round(store, round).await?;
        }
        Ok(reachable)
    }

    async fn add_round(&mut self, store: &impl Store, round: u64) -> Result<()> {
        self.add(store, &manifest::read(store, round).await?).await
    }

    /// Adds what one manifest reaches.
    pub async fn add(&mut self, store: &impl Store, manifest: &Manifest) -> Result<()> {
        let has_own_rows = manifest.shards.iter().any(|shard| shard.vnode.is_some());
        let round = manifest.round;
        let held = manifest.held.iter().map(|held| &held.exports);
        for listed in manifest.shards.iter().map(|shard| &shard.exports).chain(held) {
            if !self.read_exports.insert((listed.upload, listed.spans.clone())) {
                continue;
            }
            let topics = exports::read(store, listed).await?;
            listed.spans.iter().for_each(|span| self.mark(listed.upload, span.part));
            let mut reached = std::mem::take(self);
            let mark_rows = move || {
                let rows = topics.iter().filter(|_| has_own_rows).flat_map(exports::Topic::remotes);
                let pieces = topics.iter().flat_map(|it| it.contents.values()).flat_map(|it| &it.pieces);
                let pieces = Vec::from_iter(pieces.map(|piece| piece.remote));
                for piece in &pieces {
                    reached.packs.entry(piece.upload).or_insert(round);
                }
                let (lists, others): (Vec<_>, Vec<_>) = rows.chain(pieces).partition(|it| it.depth > 0);
                others.iter().for_each(|it| reached.mark(it.upload, it.index.part));
                (reached, lists)
            };
            let mut pending;
            (*self, pending) = store.compute(mark_rows).await;
            while let Some(remote) = pending.pop() {
                self.mark(remote.upload, remote.index.part);
                if remote.depth > 0 && self.read_lists.insert(remote) {
                    let rows = list::read(store, &remote).await?;
                    pending.extend(rows.iter().filter_map(|(_, row)| row.remote.as_deref()));
                }
            }
        }
        Ok(())
    }

    fn mark(&mut self, upload: UploadName, part: u32) {
        let last = self.uploads.entry(upload).or_default();
        *last = part.max(*last);
    }
}

/// Sweeps after the round of `newest`, which the caller has created and confirmed.
///
/// The nonce chooses where the deletions start, so locked objects cannot shield the same others every time.
pub async fn sweep(store: &impl Store, newest: &Manifest) -> Result<Report> {
    if !newest.allows_sweep() {
        let detail = format!("not every vnode answered in round {}", newest.round);
        return Err(StoreError::new(ErrorKind::Unavailable, detail));
    }
    // First, because an expired manifest may be the last readable one.
    let mut reachable = Reachable::of(store, newest).await?;
    let mut unseen: SortedMap<_, _> =
        reachable.uploads.iter().map(|(upload, last)| (*upload, 0..=*last)).collect();
    let packs = reachable.packs.iter();
    let overdue = packs.filter(|(pack, round)| **round == newest.round && pack.round < newest.rewrite_before);
    let mut report = Report { overdue_packs: overdue.count() as u64, ..Report::default() };
    let may_delete = sweep_manifests(store, newest, &mut reachable, &mut report.manifests).await?;
    let families = SortedSet::from_iter(reachable.uploads.keys().copied().map(upload::family));
    let start = format!("{}/{:032x}", upload::DIRECTORY, newest.nonce);
    for (after, until) in [(Some(start.clone()), None), (None, Some(start))] {
        let mut listing = Listing::new(upload::DIRECTORY, after);
        while let Some(mut page) = listing.next_page(store).await? {
            page.retain(|(path, _)| until.as_ref().is_none_or(|until| path <= until));
            if page.is_empty() {
                break;
            }
            let mut garbage = Vec::new();
            for (path, size) in page {
                let Some((name, part)) = upload::parse(&path) else { continue };
                report.highest_round = report.highest_round.max(name.round);
                if let Some(parts) = unseen.get_mut(&name).filter(|parts| *parts.start() == part) {
                    parts.next();
                }
                if name.round < newest.round.saturating_sub(1) && !upload::is_kept(name, &families) {
                    garbage.push((path, size));
                } else {
                    report.stored_bytes = report.stored_bytes.saturating_add(size);
                }
            }
            let sizes = if may_delete {
                report.parts.delete(store, &garbage).await?
            } else {
                garbage.iter().map(|it| it.1).collect()
            };
            report.garbage_bytes = sizes.into_iter().fold(report.garbage_bytes, u64::saturating_add);
        }
    }
    report.stored_bytes = report.stored_bytes.saturating_add(report.garbage_bytes);
    report.missing = unseen.into_iter().filter_map(|(name, mut parts)| Some((name, parts.next()?))).collect();
    report.missing_count = report.missing.len();
    report.missing.truncate(MISSING_NAMED_MAX);
    Ok(report)
}

/// A manifest that is protected or cannot be deleted stays restorable. Returns whether `reachable` covers all of
/// those.
async fn sweep_manifests(
    store: &impl Store,
    newest: &Manifest,
    reachable: &mut Reachable,
    deletions: &mut Deletions,
) -> Result<bool> {
    let mut retained = newest.retained();
    let rounds = manifest::list(store).await?;
    for round in protection::list(store).await? {
        if rounds.contains(&round) && retained.insert(round) {
            let unreadable = |error: StoreError| {
                StoreError::new(error.kind, format!("cannot read the protected backup {round}: {error}"))
            };
            reachable.add_round(store, round).await.map_err(unreadable)?;
        }
    }
    let expired = rounds.into_iter().filter(|round| *round < newest.round && !retained.contains(round));
    let mut expired: Vec<_> = expired.map(|round| (manifest::path(round), round)).collect();
    // A retention lock frees only the few oldest, so half of the sweeps start there.
    let random = if newest.nonce & 1 == 0 { 0 } else { newest.nonce >> 1 };
    let first = random.checked_rem(expired.len() as u128).unwrap_or(0);
    expired.rotate_left(first as usize);
    let remaining = deletions.delete(store, &expired).await?;
    // Where deletion is forbidden, manifests accumulate without bound, and reading them would free nothing.
    if deletions.has_given_up() && deletions.deleted == 0 {
        return Ok(false);
    }
    for round in remaining {
        // A delayed request can recreate a manifest whose uploads are gone.
        reachable
            .add_round(store, round)
            .await
            .or_else(|error| if is_damage(&error) { Ok(()) } else { Err(error) })?;
    }
    Ok(true)
}
