//! Proves that the cluster owns its location: the newest manifest has a nonce that the cluster has committed.

use archive::manifest::{self, Manifest, Outcome};
use archive::object::is_damage;
use archive::{ErrorKind, Result, StoreError, protection};
use metadata::cluster::{BackupTimes, Command, LastManifest, PINNED_MAX, Reply, Tier, TierChange, TierState};
use types::collections::SortedSet;

use super::JobContext;
use super::store::JobStore;
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::metadata::CLUSTER;

/// A download can be corrupt although its object is not.
const READS_OF_DAMAGE: usize = 3;

pub(super) fn failure(detail: impl Into<String>) -> StoreError {
    StoreError::new(ErrorKind::Unavailable, detail)
}

pub(super) async fn log(job: &JobContext, event: TierLog) {
    job.with(|ctx| ctx.log(LogEvent::Tier(event))).await;
}

/// `None` if the object is missing or corrupt.
pub(super) async fn intact<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> Result<Option<T>> {
    for _ in 0..READS_OF_DAMAGE {
        match read().await {
            Err(error) if is_damage(&error) => {}
            result => return result.map(Some),
        }
    }
    Ok(None)
}

/// The state after a read barrier.
pub(super) async fn current(job: &JobContext) -> Result<Tier> {
    if !job.barrier(vec![CLUSTER]).await {
        return Err(failure("the cluster Raft group has no quorum"));
    }
    Ok(job.with(|ctx| ctx.meta.cluster().tier().clone()).await)
}

/// Returns the new epoch.
pub(super) async fn change(job: &JobContext, epoch: u64, change: TierChange) -> Result<u64> {
    match job.propose_cluster(Command::ChangeTier { epoch, change }).await {
        Ok(Reply::TierChanged { epoch }) => Ok(epoch),
        _ => Err(failure("the cluster Raft group has no quorum, or another change came first; try again")),
    }
}

pub(super) fn summary(manifest: &Manifest) -> LastManifest {
    let behind = manifest.totals().behind.saturating_add(manifest.omitted.len() as u64);
    let [behind, kept] =
        [behind, manifest.retained().len() as u64 + 1].map(|it| u32::try_from(it).unwrap_or(u32::MAX));
    LastManifest { round: manifest.round, nonce: manifest.nonce, at: manifest.time, behind, kept }
}

pub(super) fn confirmation(manifest: &Manifest) -> TierChange {
    let behind = manifest.lags.iter().map(|(topic, lag)| (*topic, lag.complete_until)).collect();
    TierChange::Confirm {
        manifest: summary(manifest),
        times: BackupTimes::new(manifest.time, behind, &manifest.untiered),
    }
}

/// The manifests in a location.
pub(super) struct Survey {
    /// In ascending order.
    pub(super) listed: Vec<u64>,
    /// The newest one that is intact.
    pub(super) intact: Option<Manifest>,
}

impl Survey {
    pub(super) async fn of(store: &JobStore) -> Result<Self> {
        let mut survey = Self { listed: manifest::list(store).await?, intact: None };
        for round in survey.listed.iter().rev() {
            survey.intact = intact(|| manifest::read(store, *round)).await?;
            if survey.intact.is_some() {
                break;
            }
        }
        Ok(survey)
    }

    /// 0 if there is none.
    pub(super) fn newest(&self) -> u64 {
        self.listed.last().copied().unwrap_or(0)
    }

    /// Whether another cluster wrote last. `tier` must be newer than the survey. A damaged manifest counts as the
    /// cluster's own if the cluster has tried to write its number.
    pub(super) fn is_foreign(&self, tier: &Tier) -> bool {
        let is_claimed = |round: u64| round < self.newest() && tier.pinned.contains(&round);
        self.newest() > tier.attempted
            || self.intact.as_ref().is_some_and(|it| !tier.has_nonce(it.nonce) && !is_claimed(it.round))
    }
}

/// Surveys the location before a round. Returns `None` if that has changed the cluster's state instead.
pub(super) async fn check(job: &JobContext, store: &JobStore, before: &Tier) -> Result<Option<Survey>> {
    let survey = Survey::of(store).await?;
    let tier = current(job).await?;
    let round = survey.newest();
    if (tier.epoch, tier.round) != (before.epoch, before.round) {
        return Ok(None);
    }
    let step = if survey.is_foreign(&tier) {
        return fence(job, tier.epoch, round).await.map(|()| None);
    } else if round > tier.round {
        // An attempt has written its manifest without learning of it.
        let late = survey.intact.filter(|it| it.round == round);
        late.map_or(TierChange::Skip { round }, |manifest| confirmation(&manifest))
    } else if tier.last.is_some() && survey.listed.is_empty() {
        let error = "all manifests have disappeared, so every local segment is uploaded again".to_owned();
        log(job, TierLog::BackupFailed { round: tier.next_round(), error }).await;
        TierChange::Emptied
    } else if let Some(&round) = tier.pinned.iter().find(|it| survey.listed.binary_search(it).is_err()) {
        TierChange::Unpin { round }
    } else {
        let rounds = SortedSet::from_iter(protection::list(store).await?.into_iter().take(PINNED_MAX));
        if rounds != tier.protected {
            change(job, tier.epoch, TierChange::Protected { rounds }).await?;
        }
        return Ok(Some(survey));
    };
    change(job, tier.epoch, step).await.map(|_| None)
}

/// Looks for another owner between rounds. If there is one, protects the last backup from its sweeps.
pub(super) async fn watch(job: &JobContext) -> Result<()> {
    let tier = job.with(|ctx| ctx.meta.cluster().tier().clone()).await;
    let Some((location, last)) = tier.location().zip(tier.last) else { return Ok(()) };
    let store = job.store(location);
    let is_exposed = tier.state == TierState::Fenced && tier.protected.is_empty();
    if !tier.is_owner() && !is_exposed {
        return Ok(());
    }
    let newer = manifest::list_after(&store, Some(last.round)).await?;
    let Some(&next) = newer.first() else { return Ok(()) };
    if tier.is_owner() {
        return check(job, &store, &tier).await.map(drop);
    }
    // If the backup has expired already, its successor names most of what is left.
    let round = if manifest::list(&store).await?.contains(&last.round) { last.round } else { next };
    protection::add(&store, round).await?;
    change(job, tier.epoch, TierChange::Protected { rounds: [round].into() }).await.map(drop)
}

async fn fence(job: &JobContext, epoch: u64, round: u64) -> Result<()> {
    change(job, epoch, TierChange::Fence).await?;
    log(job, TierLog::Fenced { round }).await;
    Ok(())
}

/// Writes the successor of the manifest `after`. Returns `false` if another one came first.
pub(super) async fn write(
    job: &JobContext,
    store: &JobStore,
    epoch: u64,
    after: u64,
    new: &Manifest,
) -> Result<bool> {
    change(job, epoch, TierChange::Attempt { round: new.round, nonce: new.nonce }).await?;
    if manifest::create(store, new).await? != Outcome::Confirmed {
        return Ok(false);
    }
    // A new owner may have taken a number that this cluster has skipped.
    if new.round > after + 1 {
        for round in manifest::list_after(store, Some(after)).await?.into_iter().filter(|it| *it < new.round)
        {
            let nonce = manifest::read(store, round).await?.nonce;
            if !current(job).await?.has_nonce(nonce) {
                return fence(job, epoch, round).await.map(|()| false);
            }
        }
    }
    Ok(true)
}
