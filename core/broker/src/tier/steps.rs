//! The operator's steps: enable, disable, take over. Each runs on the node that got the request, and may be repeated.

use std::time::Duration;

use archive::manifest::{self, Manifest, Origin};
use archive::{ErrorKind, StoreError, probe, protection};
use futures_util::future::join_all;
use metadata::cluster::{LocationName, PINNED_MAX, Tier, TierChange, TierState};
use metadata::vnode::UploadName;
use types::VnodeId;
use types::codec::Codec;
use wire::tier::{Problem, Request, Response};

use super::ownership::{self, Survey, change, current, failure};
use super::round::{CALL_TIMEOUT, CALLS_MAX, name_of};
use super::store::JobStore;
use super::{JobContext, export};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::Call;

const PROBE_TIMEOUT: Duration = Duration::from_secs(45);
/// A running owner can win the race for a manifest's number.
const CLAIMS_MAX: usize = 5;
const TOPICS_NAMED_MAX: usize = 10;
const NO_LOCATION: &str = "the cluster has no location; see `malachi tier enable`";

struct Refused(Vec<Problem>);
type Result<T> = std::result::Result<T, Refused>;

impl From<StoreError> for Refused {
    fn from(error: StoreError) -> Self {
        refusal(error.detail)
    }
}

fn refusal(detail: impl Into<String>) -> Refused {
    Refused(vec![Problem { node: None, detail: detail.into() }])
}

fn too_old() -> Refused {
    refusal(format!("the location {}", types::TOO_OLD))
}

pub(crate) async fn run(job: &JobContext, session: &Session, request: Request) -> Response {
    Box::pin(step(job, session, request)).await.unwrap_or_else(|refused| Response::Refused(refused.0))
}

async fn step(job: &JobContext, session: &Session, request: Request) -> Result<Response> {
    let tier = current(job).await?;
    match request {
        Request::Enable { location, without_delete } => enable(job, &tier, &location, without_delete).await?,
        Request::Disable if tier.state == TierState::Off => {}
        Request::Disable => disable(job, session, &tier).await?,
        Request::TakeOver { location, without_delete } => {
            take_over(job, &tier, location.as_deref(), without_delete).await?;
            return Ok(Response::TakenOver { pinned: current(job).await?.pinned.pop_last() });
        }
        Request::FinishTakeOver if tier.state == TierState::TakingOver => {
            change(job, tier.epoch, TierChange::Resume).await?;
        }
        Request::FinishTakeOver => check_owner(&tier)?,
        Request::BackUpNow => {
            check_owner(&tier)?;
            change(job, tier.epoch, TierChange::RequestRound).await?;
            return Ok(Response::Round(current(job).await?.wanted));
        }
        Request::DropManifest { round } => {
            check_owner(&tier)?;
            let store = job.store(tier.location().unwrap_or_default());
            if protection::list(&store).await?.contains(&round) {
                protection::remove(&store, round).await?;
            } else if !tier.pinned.contains(&round) && !tier.protected.contains(&round) {
                return Err(refusal(format!("backup {round} is not protected; see `malachi tier status`")));
            }
            change(job, tier.epoch, TierChange::Unpin { round }).await?;
        }
        Request::Recall { .. } => unreachable!("a recall only changes the topic's row"),
    }
    Ok(Response::Done)
}

fn check_owner(tier: &Tier) -> Result<()> {
    Err(refusal(match tier.state {
        TierState::Owner => return Ok(()),
        TierState::Off => NO_LOCATION,
        TierState::Fenced => {
            "the cluster is fenced; if no other cluster needs the location, run `malachi tier take-over`"
        }
        TierState::Claiming | TierState::TakingOver => "a take-over has not finished; repeat its command",
        TierState::Closing => "`malachi tier disable` is running",
    }))
}

/// Refuses a location other than the cluster's own.
fn parse(tier: &Tier, location: &str) -> Result<LocationName> {
    match &tier.location {
        Some(own) if own.as_str().trim_end_matches('/') == location.trim_end_matches('/') => Ok(own.clone()),
        Some(own) => Err(refusal(format!("the cluster uses {own}; run `malachi tier disable` first"))),
        None => LocationName::new(location.as_bytes()).map_err(|error| refusal(error.to_string())),
    }
}

async fn enable(job: &JobContext, tier: &Tier, location: &str, without_delete: bool) -> Result<()> {
    let location = parse(tier, location)?;
    if tier.state != TierState::Off {
        check_owner(tier)?;
    } else if usage(job, 0).await.iter().any(|(_, topics)| topics.as_ref().is_some_and(|it| !it.is_empty())) {
        return Err(refusal(
            "topics still use the location that a recovery has lost; run `malachi tier take-over LOCATION`",
        ));
    }
    let store = job.store(location.as_str());
    // The probe writes, so it comes second. But if the store fails, the probe says better what it lacks.
    let listed = manifest::is_too_old(&store).await;
    if listed == Ok(true) {
        return Err(too_old());
    }
    probe_all(job, tier, &location, without_delete).await?;
    if listed.is_err() && manifest::is_too_old(&store).await? {
        return Err(too_old());
    }
    let survey = Survey::of(&store).await?;
    if survey.intact.as_ref().is_some_and(|it| it.origin == Origin::Create) {
        return Err(refusal("the location has backups from `malachi backup create`; choose an empty prefix"));
    }
    if survey.is_foreign(&current(job).await?) {
        return Err(refusal(
            "another cluster owns the location; choose an empty prefix, or replace that cluster with \
             `malachi restore LOCATION --take-over`",
        ));
    }
    change(job, tier.epoch, TierChange::Enable { location, without_delete }).await?;
    Ok(())
}

/// Tries every operation on a location. The reply says what the node lacks.
#[derive(Clone, Codec)]
pub(super) struct Probe {
    location: LocationName,
    /// The caller has written it.
    marker: UploadName,
    without_delete: bool,
}

impl Call for Probe {
    const KIND: u8 = 24;
    type Host = super::Tier;
    type Reply = Option<String>;

    async fn serve(self, job: &JobContext) -> Option<String> {
        let store = job.store(self.location.as_str());
        let own = UploadName { random: job.with(|ctx| ctx.rt.random()).await, ..self.marker };
        let checks = async {
            probe::check_marker(&store, self.marker).await?;
            probe::begin(&store, own).await?;
            match probe::end(&store, own).await {
                Err(error) if error.kind == ErrorKind::Denied && self.without_delete => Ok(()),
                Err(error) if error.kind == ErrorKind::Denied => Err(failure(format!(
                    "deleted records would stay in the location, which --without-delete accepts: {error}"
                ))),
                result => result,
            }
        };
        checks.await.err().map(|error| error.detail)
    }
}

async fn probe_all(
    job: &JobContext,
    tier: &Tier,
    location: &LocationName,
    without_delete: bool,
) -> Result<()> {
    let (random, local) = job.with(|ctx| (ctx.rt.random(), ctx.rt.config.node)).await;
    let nodes = job.with(|ctx| Vec::from_iter(ctx.meta.cluster().nodes().map(|(id, _)| id))).await;
    let store = job.store(location.as_str());
    let marker = UploadName { random, round: tier.next_round() + 1 };
    if let Err(StoreError { detail, .. }) = probe::begin(&store, marker).await {
        return Err(Refused(vec![Problem { node: Some(name_of(job, local).await), detail }]));
    }
    let request = Probe { location: location.clone(), marker, without_delete };
    let mut problems = Vec::new();
    let replies = join_all(nodes.iter().map(|node| job.call(*node, request.clone(), PROBE_TIMEOUT))).await;
    for (node, reply) in nodes.into_iter().zip(replies) {
        let silent =
            || Some("no answer; start or remove the node, and check that it reaches the location".to_owned());
        if let Some(detail) = reply.unwrap_or_else(silent) {
            problems.push(Problem { node: Some(name_of(job, node).await), detail });
        }
    }
    // This node's own probe has reported any problem with deletion.
    _ = probe::end(&store, marker).await;
    if problems.is_empty() { Ok(()) } else { Err(Refused(problems)) }
}

/// Asks a vnode's leader to commit `round`, and then to describe some topics that have uploads.
#[derive(Codec)]
pub(super) struct Usage {
    vnode: VnodeId,
    round: u64,
}

#[derive(Codec)]
pub(super) struct TieredTopic {
    name: String,
    is_trashed: bool,
    is_recalled: bool,
}

impl TieredTopic {
    fn describe(&self, ctx: &Context, session: &Session) -> String {
        match auth::shown_topic_name(ctx, session, &self.name) {
            name if self.is_trashed => {
                format!("deleted topic {name} uses the location; purge it from the trash")
            }
            name if self.is_recalled => format!("topic {name} is still being recalled"),
            name => format!("topic {name} uses the location; run `malachi tier recall {name}`"),
        }
    }
}

impl Call for Usage {
    const KIND: u8 = 25;
    type Host = super::Tier;
    type Reply = Option<Vec<TieredTopic>>;

    async fn serve(self, job: &JobContext) -> Self::Reply {
        let state = export::begin_round(job, self.vnode, self.round).await?;
        let describe = move || {
            let users = state.all_topics().filter(|(id, _)| state.tier_totals(*id).remote_rows > 0);
            Vec::from_iter(users.take(TOPICS_NAMED_MAX).map(|(_, topic)| TieredTopic {
                name: topic.name.as_str().to_owned(),
                is_trashed: topic.is_trashed(),
                is_recalled: topic.is_recalled,
            }))
        };
        Some(job.compute(describe).await)
    }
}

async fn disable(job: &JobContext, session: &Session, tier: &Tier) -> Result<()> {
    // A refusal at this point disturbs no upload.
    check_unused(job, session, 0).await?;
    let epoch = change(job, tier.epoch, TierChange::Close).await?;
    let closed = current(job).await?;
    let result = check_unused(job, session, closed.next_round()).await;
    if result.is_ok() {
        change(job, epoch, TierChange::Disable).await?;
    } else if closed.state == TierState::Closing {
        change(job, epoch, TierChange::Resume).await?;
    }
    result
}

async fn usage(job: &JobContext, round: u64) -> Vec<(VnodeId, Option<Vec<TieredTopic>>)> {
    let mut replies = Vec::new();
    for chunk in job.with(|ctx| ctx.meta.all_vnodes()).await.chunks(CALLS_MAX) {
        let calls = chunk.iter().map(|&vnode| job.call_leader(vnode, Usage { vnode, round }, CALL_TIMEOUT));
        replies.extend(chunk.iter().copied().zip(join_all(calls).await.into_iter().map(|reply| reply?.1)));
    }
    replies
}

async fn check_unused(job: &JobContext, session: &Session, round: u64) -> Result<()> {
    let settled_ring = || {
        job.with(|ctx| ctx.meta.cluster().topology().filter(|it| it.pending.is_none()).map(|it| it.version))
    };
    let before = settled_ring().await;
    let mut details = Vec::new();
    for (vnode, topics) in usage(job, round).await {
        if topics.is_none() {
            details.push(format!("vnode {vnode} has no quorum"));
        }
        for topic in topics.unwrap_or_default() {
            let session = session.clone();
            details.push(job.with(move |ctx| topic.describe(ctx, &session)).await);
        }
    }
    current(job).await?;
    if before.is_none() || before != settled_ring().await {
        details.push("the ring is changing; try again afterwards".to_owned());
    }
    let problems = details.into_iter().take(TOPICS_NAMED_MAX).map(|detail| Problem { node: None, detail });
    let problems = Vec::from_iter(problems);
    if problems.is_empty() { Ok(()) } else { Err(Refused(problems)) }
}

async fn take_over(job: &JobContext, tier: &Tier, named: Option<&str>, without_delete: bool) -> Result<()> {
    let location = parse(tier, named.or(tier.location()).ok_or_else(|| refusal(NO_LOCATION))?)?;
    let store = job.store(location.as_str());
    let without_delete = without_delete || tier.without_delete;
    if manifest::is_too_old(&store).await? {
        return Err(too_old());
    }
    let survey = Survey::of(&store).await?;
    let has_claimed = matches!(tier.state, TierState::Owner | TierState::TakingOver);
    if has_claimed && !survey.is_foreign(&current(job).await?) {
        return Ok(());
    } else if tier.state == TierState::Off && survey.intact.is_none() {
        return Err(refusal("the location has no intact manifest; check its name"));
    } else if named.is_some() && tier.begun > 0 {
        // Its vnodes would refuse the old uploads, after the owner was fenced for nothing.
        return Err(refusal(
            "this cluster has had a location; restore into a new one, or without --take-over",
        ));
    }
    probe_all(job, tier, &location, without_delete).await?;
    let epoch = change(job, tier.epoch, TierChange::Claim { location, without_delete }).await?;
    for _ in 0..CLAIMS_MAX {
        if let Some(manifest) = claim(job, &store, epoch).await? {
            let claimed =
                TierChange::Claimed { manifest: ownership::summary(&manifest), pinned: manifest.pinned };
            change(job, epoch, claimed).await?;
            return Ok(());
        }
    }
    Err(refusal("another cluster keeps writing manifests; stop it, and repeat the command"))
}

/// Repeats the last manifest with this cluster's nonce, unless an earlier attempt has.
async fn claim(job: &JobContext, store: &JobStore, epoch: u64) -> Result<Option<Manifest>> {
    let survey = Survey::of(store).await?;
    let tier = current(job).await?;
    let (nonce, now, cluster) = job.with(|ctx| (ctx.rt.random(), ctx.rt.wall, ctx.rt.config.cluster)).await;
    let newest = survey.newest();
    let manifest = match survey.intact {
        Some(own) if own.round == newest && tier.has_nonce(own.nonce) => return Ok(Some(own)),
        Some(last) => Manifest { round: newest + 1, ..last.taken_over(cluster, nonce, &survey.listed) },
        None => Manifest::new(newest + 1, nonce, now, cluster, Origin::TakeOver),
    };
    if manifest.pinned.len() > PINNED_MAX {
        return Err(refusal(format!("the location has more than {PINNED_MAX} backups to keep")));
    }
    Ok(ownership::write(job, store, epoch, newest, &manifest).await?.then_some(manifest))
}
