//! Restores into the target's own location: by copying uploads to it, or by taking over the source.

use archive::manifest::Origin;
use archive::restore::Row;
use archive::upload::{self, Piece};
use metadata::vnode::{Remote, Sharing};
use types::collections::SortedMap;
use types::{SegmentId, TopicId};
use wire::tier::{Request, Response};
use wire::tier_status::{Status, TierState};

use super::{Plan, stage};
use crate::catalog::{self, Backup};
use crate::cluster::retry;
use crate::uploader::{UPLOAD_BYTES_MIN, Uploader};
use crate::{Cluster, Error, Location, Meter, Result, join};

/// Uploads are named with the round that is this far ahead. Until then, no sweep deletes them and every vnode
/// accepts them, so a restore holds up nothing, even if it dies.
const HORIZON_MS: u64 = 7 * 24 * 3600 * 1000;

pub(super) async fn status(cluster: &Cluster) -> Result<Status> {
    retry(async || cluster.client.tier_status().await).await
}

/// The target's own location.
pub(super) struct Destination {
    uploader: Uploader,
    /// What an interrupted run has uploaded.
    earlier: SortedMap<SegmentId, Piece>,
}

fn out_of_reach(cause: impl std::fmt::Display) -> Error {
    let advice = "run the command where it can, or use --into-replicas";
    Error::Target(format!("this command cannot write to the cluster's own location ({cause}); {advice}"))
}

impl Destination {
    /// `None` unless the cluster owns a location.
    pub(super) async fn open(cluster: &Cluster, status: &Status) -> Result<Option<Self>> {
        let Some(name) = status.location.as_ref().filter(|_| status.state == TierState::Owner) else {
            return Ok(None);
        };
        let ahead = HORIZON_MS.div_ceil(status.backup_interval_ms.max(1));
        let location = Location::open(name).map_err(out_of_reach)?;
        let round = status.next_round.saturating_add(ahead);
        let uploader = Uploader { location, cluster: cluster.client.cluster_id(), round };
        let found =
            upload::discover(&uploader.location, |it| it.round >= round - ahead / 2 && uploader.is_own(it));
        let found = found.await.map_err(out_of_reach)?;
        Ok(Some(Self {
            uploader,
            earlier: found.into_iter().map(|it| (it.piece.remote.seed, it.piece)).collect(),
        }))
    }

    /// Uploads the rows that are to have no replicas, and sets their `remote`.
    pub(super) async fn copy(
        &self,
        cluster: &Cluster,
        source: &Location,
        plans: &mut [Plan],
        meter: &Meter,
    ) -> Result<()> {
        let mut uploads = Vec::new();
        for Plan { id, rows, .. } in plans {
            // Only neighbours share an upload, because they expire together.
            let mut bytes = 0;
            let shares = move |a: &Row, b: &Row| {
                bytes += a.segment.sealed_bytes();
                let shares = a.id.range == b.id.range && bytes < UPLOAD_BYTES_MIN;
                bytes *= u64::from(shares);
                shares
            };
            uploads.extend(rows.chunk_by_mut(shares).map(|rows| (*id, rows)));
        }
        cluster
            .share(uploads, async |cluster, uploads| {
                for (topic, rows) in uploads {
                    Box::pin(self.upload(source, topic, rows, meter)).await?;
                    confirm(cluster, rows).await?;
                }
                Ok(())
            })
            .await
    }

    /// The vnodes would refuse the uploads too, but could not say what to do.
    pub(super) async fn check_horizon(cluster: &Cluster, plans: &[Plan]) -> Result<()> {
        let round = status(cluster).await?.next_round;
        let mut remotes =
            plans.iter().flat_map(|plan| &plan.rows).filter_map(|row| row.segment.remote.as_ref());
        if remotes.any(|remote| remote.upload.round < round) {
            return Err(Error::Target(
                "the uploads took so long that they expired; restore fewer topics".to_owned(),
            ));
        }
        Ok(())
    }

    async fn upload(&self, source: &Location, topic: TopicId, rows: &mut [Row], meter: &Meter) -> Result<()> {
        let mut writer = self.uploader.writer();
        for row in rows.iter_mut().filter(|row| row.segment.is_evicted()) {
            let mut next = row.segment.start;
            let remote = if let Some(remote) = self.reuse(row, topic).await? {
                meter.skip(row.end().since(next));
                remote
            } else {
                writer.begin(row.id_in(topic), row.segment.opened_at, next);
                let mut reader = row.reader(source, next, topic);
                while next < row.end() {
                    writer.push(stage::read(&mut reader, row, &mut next, meter).await?).await?;
                }
                writer.end().await?.remote
            };
            row.segment = row.segment.evicted_to(remote);
        }
        Sharing::mark(rows.iter_mut().filter_map(|row| row.segment.remote.as_deref_mut()));
        self.uploader.flush(&mut writer, 1).await
    }

    async fn reuse(&self, row: &Row, topic: TopicId) -> Result<Option<Remote>> {
        let found =
            self.earlier.get(&row.id_in(topic)).filter(|it| it.offsets == (row.segment.start..row.end()));
        let Some(&Piece { remote, .. }) = found else { return Ok(None) };
        Ok(upload::unless_damaged(
            upload::verify(&self.uploader.location, &remote).await.map(|()| Some(remote)),
        )?)
    }
}

/// Checks that the broker finds one of the uploads. The location's name may mean another place to this process.
pub(super) async fn confirm(cluster: &Cluster, rows: &[Row]) -> Result<()> {
    let Some(remote) = rows.iter().find_map(|row| row.segment.remote.as_deref()) else { return Ok(()) };
    upload::read_index(cluster, remote).await.map(drop).map_err(out_of_reach)
}

/// Whether the cluster can begin or resume a take-over.
pub(super) fn check_target(status: &Status) -> Result<()> {
    match (status.state, &status.location) {
        (TierState::TakingOver, _) => Ok(()),
        (_, None) if status.next_round <= 1 => Ok(()),
        (TierState::Owner, Some(own)) => {
            Err(Error::Target(format!("this cluster already owns {own}; a take-over needs a new cluster")))
        }
        _ => {
            Err(Error::Target("this cluster has had a location; a take-over needs a new cluster".to_owned()))
        }
    }
}

/// Refuses a backup whose uploads cannot be adopted, because a sweep of the old owner may be deleting them.
pub(super) async fn check_kept(location: &Location, backup: &Backup<'_>) -> Result<()> {
    let round = backup.manifest.round;
    // A live owner may have finished another round, which keeps this one.
    let newest = catalog::newest(location).await?;
    if newest
        .is_some_and(|it| it.round == round || it.origin == Origin::Create || it.retained().contains(&round))
    {
        return Ok(());
    }
    Err(Error::Target(format!(
        "backup {round} has expired; choose another, or restore it without --take-over"
    )))
}

/// Fences the old owner, and returns a warning.
pub(super) async fn fence(cluster: &Cluster, location: &Location, without_delete: bool) -> Result<String> {
    step(cluster, Request::TakeOver { location: Some(location.name().to_owned()), without_delete }).await?;
    let is_ours = |it: &archive::manifest::Manifest| {
        it.origin == Origin::TakeOver && it.cluster == cluster.client.cluster_id()
    };
    let pinned = catalog::newest(location).await?.filter(is_ours).and_then(|mut it| it.pinned.pop_last());
    let last = pinned.ok_or_else(|| {
        Error::Target(
            "another cluster has taken over, or the nodes see another location under this name".to_owned(),
        )
    })?;
    Ok(format!(
        "the previous owner is fenced. Its last backup stays until `malachi tier drop-manifest {last}`; the sweep \
         then deletes every object that this cluster does not use"
    ))
}

pub(super) async fn step(cluster: &Cluster, request: Request) -> Result<()> {
    let Response::Refused(problems) = retry(async || cluster.client.tier(request.clone()).await).await?
    else {
        return Ok(());
    };
    let texts = problems
        .into_iter()
        .map(|it| it.node.map(|node| format!("node {node}: ")).unwrap_or_default() + &it.detail);
    Err(Error::Target(join(&Vec::from_iter(texts))))
}
