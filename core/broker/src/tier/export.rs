//! A node's part in a backup round: its packs and one upload of exports, for all the vnodes that it leads.
//!
//! All group positions are read before any end. A program that consumes one topic, produces to another and then
//! commits therefore finds its output in the backup for every input that it has committed.

use std::sync::Arc;
use std::time::Duration;

use archive::Result;
use archive::exports::{self, Topic};
use archive::manifest::{Manifest, Shard};
use metadata::vnode::{Command, UploadName, Vnode};
use types::codec::Codec;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::keyspace::KeyHash;
use types::ring::Ring;
use types::settings::ClusterConfig;
use types::{TopicId, VnodeId, WallTime};

use super::ownership::{current, failure, intact};
use super::pack::{self, Draft, Rules, Scope};
use super::store::JobStore;
use super::{JobContext, State, copy, ends, pause, scrub};
use crate::jobs::calls::Call;

/// Missing uploads that one round follows up on.
const CHECKS_MAX: usize = 64;
const SLOW_STORE_BYTES_PER_SECOND: u64 = 128 * 1024;
/// At that rate, this suffices for the largest vnode.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(8 * 3600);

pub(super) type States = SortedMap<VnodeId, Vnode>;

/// The latest attempt at a round that has reached this node, or one at a requested cut.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    pub(super) nonce: u128,
    pub(super) epoch: u64,
    /// The states that provide the group positions.
    pub(super) begun: States,
    /// What [`Cut`] leaves for [`Export`].
    pub(super) cut: Option<(States, Vec<Draft>)>,
    pub(super) exported: States,
}

/// Asks a vnode's leader to commit the round's number. The reply is the vnode's round.
#[derive(Codec)]
pub(super) struct Begin {
    pub(super) nonce: u128,
    pub(super) round: u64,
    pub(super) vnode: VnodeId,
}

/// Follows every [`Begin`] of an attempt, or every `Note` of a requested cut. Reads the metadata and the ends, and does
/// not use the location.
#[derive(Codec)]
pub(super) struct Cut {
    pub(super) nonce: u128,
    pub(super) vnodes: Vec<VnodeId>,
    /// The attempts at this round that have failed.
    pub(super) failures: u32,
}

#[derive(Codec)]
#[repr(u8)]
pub(super) enum CutOutcome {
    /// With the size of the producer snapshots that the exports will have.
    Done {
        producer_bytes: u64,
    } = 0,
    /// A topic may be in no vnode's exports.
    Moved = 1,
    Failed(String) = 2,
}

/// Writes what a [`Cut`] has found to the location.
#[derive(Clone, Codec)]
pub(super) struct Export {
    pub(super) nonce: u128,
    pub(super) epoch: u64,
    pub(super) round: u64,
    /// Whether the coordinator prefers another attempt to a backup that is behind.
    pub(super) is_strict: bool,
    pub(super) vnodes: Vec<VnodeId>,
    /// Those of all vnodes, because topics move.
    pub(super) previous: Vec<Shard>,
    /// What the last sweep did not find.
    pub(super) missing: SortedSet<UploadName>,
    /// See [`Manifest::rewrite_before`].
    pub(super) rewrite_before: u64,
    /// The most that any node's [`Cut`] has reported.
    pub(super) producer_bytes: u64,
}

#[derive(Codec)]
#[repr(u8)]
pub(super) enum Exported {
    Done { shards: Vec<Shard>, untiered: Vec<TopicId> } = 0,
    Failed(String) = 1,
}

/// The attempt's manifest is confirmed, and has this node's shards.
#[derive(Codec)]
pub(super) struct Written {
    pub(super) nonce: u128,
}

impl Call for Begin {
    const KIND: u8 = 20;
    type Host = super::Tier;
    type Reply = Option<u64>;

    async fn serve(self, job: &JobContext) -> Option<u64> {
        let Self { nonce, round, vnode } = self;
        let state = begin_round(job, vnode, round).await?;
        let round = state.round();
        job.with_env(move |env| {
            env.state.begin_cut(env.ctx.rt.now);
            let attempt = &mut env.state.rounds.attempt;
            if attempt.nonce != nonce {
                *attempt = Attempt { nonce, ..Attempt::default() };
            }
            attempt.begun.insert(vnode, state);
        })
        .await;
        Some(round)
    }
}

impl Call for Cut {
    const KIND: u8 = 21;
    type Host = super::Tier;
    type Reply = CutOutcome;

    async fn serve(self, job: &JobContext) -> CutOutcome {
        let result = Box::pin(self.run(job)).await;
        job.with_env(|env| env.state.end_cut()).await;
        result.unwrap_or_else(|error| CutOutcome::Failed(error.detail))
    }
}

impl Call for Export {
    const KIND: u8 = 27;
    type Host = super::Tier;
    type Reply = Exported;

    async fn serve(self, job: &JobContext) -> Exported {
        let limit = self.time_limit(&job.with(|ctx| ctx.rt.config.settings().clone()).await);
        let result = job.timeout(limit, Box::pin(self.run(job))).await;
        let result = result.unwrap_or_else(|| Err(failure("the location is too slow")));
        result.unwrap_or_else(|error| Exported::Failed(error.detail))
    }
}

impl Call for Written {
    const KIND: u8 = 22;
    type Host = super::Tier;
    type Reply = ();

    async fn serve(self, job: &JobContext) {
        job.with_env(move |env| {
            let rounds = &mut env.state.rounds;
            if rounds.attempt.nonce == self.nonce {
                env.ctx
                    .rt
                    .discard(std::mem::replace(&mut rounds.written, std::mem::take(&mut rounds.attempt)));
            }
        })
        .await;
    }
}

/// Returns a state that refuses uploads from before `round - 1`.
pub(super) async fn begin_round(job: &JobContext, vnode: VnodeId, round: u64) -> Option<Vnode> {
    if job.with(move |ctx| ctx.meta.vnode(vnode).is_none_or(|state| state.round() != round)).await {
        job.propose_to(vnode, Command::BeginRound { round }).await.ok()?;
    }
    states(job, &[vnode]).await.ok()?.remove(&vnode)
}

/// The vnodes' complete states after a read barrier.
pub(super) async fn states(job: &JobContext, vnodes: &[VnodeId]) -> Result<States> {
    let is_current = job.barrier(vnodes.to_vec()).await;
    let vnodes = vnodes.to_vec();
    let states = job.with(move |ctx| {
        let state =
            |id| ctx.meta.vnode(id).filter(|it| is_current && ctx.meta.is_loaded(id) && !it.is_partial());
        vnodes.into_iter().map(|id| Some((id, state(id)?.clone()))).collect::<Option<States>>()
    });
    states.await.ok_or_else(|| failure("a vnode has lost its quorum, or has moved to other nodes"))
}

/// Whether a topic may have left or arrived between two states of a vnode. To do both takes a new lease token.
///
/// A vnode that has taken over its tokens counts too. Its topics can change from then on, while the donor's state,
/// if it was read earlier, still has their frozen copies. A manifest does not say which of the two is newer.
fn has_moved(before: &Vnode, after: &Vnode) -> bool {
    before.lease() != after.lease()
        || before.ownership() != after.ownership()
        || before.topic_ids().any(|id| after.stored(id).is_none() && !after.has_deleted(id))
        || after.all_topics().any(|(id, topic)| topic.last_migration.is_some() && before.stored(id).is_none())
}

/// Has the scrub check the local rows whose uploads are `missing`, so that they are uploaded again.
async fn report_missing(job: &JobContext, states: States, missing: SortedSet<UploadName>) {
    let find = move || {
        let rows =
            states.iter().flat_map(|(vnode, state)| state.segments().map(|(id, row)| (*vnode, id, row)));
        let local = rows.filter(|(.., row)| !row.is_evicted());
        let lost =
            local.filter(|(.., row)| row.remote.as_ref().is_some_and(|it| missing.contains(&it.upload)));
        Vec::from_iter(lost.map(|(vnode, id, _)| (vnode, id)).take(CHECKS_MAX))
    };
    for (vnode, segment) in job.compute(find).await {
        scrub::check(job, vnode, segment).await;
    }
}

/// Collects the topics of `shards` that `is_wanted` selects. Damaged exports have none.
async fn read_topics<'a>(
    job: &JobContext,
    store: &JobStore,
    shards: impl IntoIterator<Item = &'a Shard>,
    is_wanted: impl Fn(&Topic) -> bool + Clone + Send + Sync + 'static,
) -> Result<SortedMap<TopicId, Topic>> {
    let mut shards = Vec::from_iter(shards);
    let mut topics = SortedMap::new();
    shards.shared_sort_by_key(|shard| (shard.behind_since.is_none(), shard.behind_since));
    for shard in shards {
        let read = intact(|| exports::read(store, &shard.exports)).await?.unwrap_or_default();
        let is_wanted = is_wanted.clone();
        let add = move || {
            topics.extend(read.into_iter().filter(is_wanted).map(|it| (it.export.topic().0, it)));
            topics
        };
        topics = job.compute(add).await;
    }
    Ok(topics)
}

/// The attempt with this nonce, and the topics that its cut is for.
fn find_attempt(state: &mut State, nonce: u128) -> Option<(&mut Attempt, Scope)> {
    if state.rounds.attempt.nonce == nonce {
        return Some((&mut state.rounds.attempt, Scope::Round));
    }
    Some((state.cut_parts.attempt(nonce)?, Scope::Request))
}

impl Cut {
    async fn run(self, job: &JobContext) -> Result<CutOutcome> {
        let nonce = self.nonce;
        let begun = job.with_env(move |env| {
            let (attempt, scope) = find_attempt(env.state, nonce)?;
            Some((std::mem::take(&mut attempt.begun), scope))
        });
        let begun =
            begun.await.filter(|(begun, _)| self.vnodes.iter().all(|vnode| begun.contains_key(vnode)));
        let (begun, scope) = begun.ok_or_else(|| failure("another attempt has begun"))?;
        let exported = states(job, &self.vnodes).await?;
        // The policies decide which topics are tiered.
        current(job).await?;
        let cluster = job.with(|ctx| ctx.meta.cluster().clone()).await;
        let now = exported.clone();
        let defaults = job.with(|ctx| ctx.meta.defaults().clone()).await;
        let drafts = job.compute(move || {
            let is_complete = now.iter().all(|(vnode, state)| !has_moved(&begun[vnode], state));
            let drafts = now.iter().flat_map(|(vnode, state)| {
                Draft::all(&cluster, &defaults, scope, *vnode, &begun[vnode], state)
            });
            is_complete.then(|| {
                let drafts = Vec::from_iter(drafts);
                let producer_bytes: u64 =
                    drafts.iter().map(|draft| draft.export.producer_bytes() as u64).sum();
                (drafts, producer_bytes)
            })
        });
        let Some((drafts, producer_bytes)) = drafts.await else { return Ok(CutOutcome::Moved) };
        let drafts = ends::find_promptly(job, &self.vnodes, drafts, pause::length(self.failures) / 4).await?;
        job.with_env(move |env| {
            if let Some((attempt, _)) = find_attempt(env.state, nonce) {
                attempt.cut = Some((exported, drafts));
            }
        })
        .await;
        Ok(CutOutcome::Done { producer_bytes })
    }
}

impl Export {
    /// Leaves time for the exports after the packs. Unlike those, exports cannot be left for the next round, so
    /// large ones get the time that a slow store needs to read the previous ones, and to write and verify the new.
    pub(super) fn time_limit(&self, settings: &ClusterConfig) -> Duration {
        let spans = self.previous.iter().flat_map(|shard| &shard.exports.spans);
        let previous_bytes: u64 = spans.map(|span| u64::from(span.len)).sum();
        let bytes = self.producer_bytes.saturating_mul(2).saturating_add(previous_bytes);
        let transfer = Duration::from_secs(bytes / SLOW_STORE_BYTES_PER_SECOND).min(TRANSFER_TIME_MAX);
        pack::time_limit(settings).saturating_mul(4).saturating_add(transfer)
    }

    async fn run(self, job: &JobContext) -> Result<Exported> {
        let Self { nonce, epoch, round, .. } = self;
        let cut = job.with_env(move |env| {
            let attempt = &mut env.state.rounds.attempt;
            if attempt.nonce == nonce { attempt.cut.take() } else { None }
        });
        let cut = cut.await.filter(|(states, _)| states.keys().all(|vnode| self.vnodes.contains(vnode)));
        let (exported, drafts) = cut.ok_or_else(|| failure("another attempt has begun"))?;
        let tier = current(job).await?;
        let location = tier.location().filter(|_| tier.epoch == epoch);
        let store = job.store(location.ok_or_else(|| failure("the location has changed"))?);

        let interval = job.with(|ctx| ctx.rt.config.settings().backup_interval).await;
        let drafts = ends::find_rest(job, &self.vnodes, drafts, interval.min(ends::RETRY_PAUSE_MAX)).await?;
        let has_recovered = |draft: &Draft| draft.is_late && draft.open.is_empty();
        if self.is_strict
            && drafts.iter().any(|draft| has_recovered(draft) && draft.export.has_transactions())
        {
            return Err(failure("a range with transactions was unavailable during the cut"));
        }
        let (drafts, unchanged) = self.add_previous(job, &store, drafts).await?;
        let untiered =
            drafts.iter().filter(|draft| !draft.is_tiered).map(|draft| draft.export.topic().0).collect();
        let rules = Rules::new(job, &self, tier.first_round).await;
        let mut topics = pack::write(job, &store, &rules, drafts).await?;

        let mut writer = copy::writer(job, &store, round).await;
        let mut shards = Vec::new();
        for &vnode in &self.vnodes {
            let new = topics.remove(&vnode).unwrap_or_default();
            let old = unchanged.get(&vnode).cloned();
            let (is_same, new) = job.compute(move || (old == Some(new.to_bytes()), new)).await;
            let exports = match self.shard_of(vnode) {
                Some(old) if is_same && old.exports.upload.round >= rules.rewrite_before => {
                    old.exports.clone()
                }
                _ => exports::append(&mut writer, new).await?,
            };
            shards.push(Shard { vnode: Some(vnode), exports, behind_since: None });
        }
        if writer.bytes() > 0 {
            writer.finish().await?;
        }
        report_missing(job, exported.clone(), self.missing).await;
        job.with_env(move |env| {
            let attempt = &mut env.state.rounds.attempt;
            if attempt.nonce == nonce {
                (attempt.epoch, attempt.exported) = (epoch, exported);
            }
        })
        .await;
        Ok(Exported::Done { shards, untiered })
    }

    fn shard_of(&self, vnode: VnodeId) -> Option<&Shard> {
        self.previous.iter().find(|shard| shard.vnode == Some(vnode))
    }

    /// Gives each draft its previous backup. Also returns the encoding of each vnode's intact previous exports.
    async fn add_previous(
        &self,
        job: &JobContext,
        store: &JobStore,
        mut drafts: Vec<Draft>,
    ) -> Result<(Vec<Draft>, SortedMap<VnodeId, bytes::Bytes>)> {
        let mut encodings = SortedMap::new();
        for &vnode in &self.vnodes {
            let Some(shard) = self.shard_of(vnode) else { continue };
            let Some(topics) = intact(|| exports::read(store, &shard.exports)).await? else { continue };
            let encoding;
            (encoding, drafts) =
                job.compute(move || (topics.to_bytes(), with_previous(drafts, topics))).await;
            encodings.insert(vnode, encoding);
        }
        let new = drafts.iter().filter(|it| it.previous.is_none()).map(|it| it.export.topic());
        let moved =
            SortedSet::from_iter(new.filter(|(_, row)| row.last_migration.is_some()).map(|(id, _)| id));
        if !moved.is_empty() {
            let moved = Arc::new(moved);
            let topics =
                read_topics(job, store, &self.previous, move |it| moved.contains(&it.export.topic().0));
            let topics = topics.await?;
            drafts = job.compute(move || with_previous(drafts, topics.into_values())).await;
        }
        Ok((drafts, encodings))
    }
}

fn with_previous(mut drafts: Vec<Draft>, topics: impl IntoIterator<Item = Topic>) -> Vec<Draft> {
    let mut topics = SortedMap::from_iter(topics.into_iter().map(|it| (it.export.topic().0, it)));
    for draft in drafts.iter_mut().filter(|it| it.previous.is_none()) {
        draft.previous = topics.remove(&draft.export.topic().0);
    }
    drafts
}

/// Gives the vnodes that have not answered the previous backups of their topics. It selects those by name, because
/// they may have been on other vnodes then. `rings` must be those of the cut: a topic that has moved to an answering vnode
/// since then is not in that one's exports.
pub(super) async fn carry_over(
    job: &JobContext,
    store: &JobStore,
    manifest: &mut Manifest,
    (mut vnodes, rings): (Vec<VnodeId>, Vec<Ring>),
    (previous, time): (&[Shard], WallTime),
) -> Result<()> {
    let answered = SortedSet::from_iter(manifest.shards.iter().filter_map(|shard| shard.vnode));
    vnodes.retain(|vnode| !answered.contains(vnode));
    if vnodes.is_empty() {
        return Ok(());
    }
    let absent = vnodes.clone();
    let home = move |topic: &Topic| {
        let token = KeyHash::Xxh32.of(topic.export.topic().1.name.as_str().as_bytes());
        rings.iter().filter_map(|ring| ring.route(token)).find(|it| absent.contains(it))
    };
    let home_of = home.clone();
    let mut topics = SortedMap::<_, Vec<_>>::new();
    for topic in read_topics(job, store, previous, move |it| home(it).is_some()).await?.into_values() {
        topics.entry(home_of(&topic)).or_default().push(topic);
    }
    let mut writer = copy::writer(job, store, manifest.round).await;
    for vnode in vnodes {
        let Some(topics) = topics.remove(&Some(vnode)) else {
            manifest
                .omitted
                .push(format!("vnode {vnode} was unavailable, so any topics that it has are missing"));
            continue;
        };
        let since = previous.iter().find(|it| it.vnode == Some(vnode)).and_then(|it| it.behind_since);
        let exports = exports::append(&mut writer, topics).await?;
        manifest.shards.push(Shard { vnode: Some(vnode), exports, behind_since: since.or(Some(time)) });
    }
    writer.finish().await.map(drop)
}

#[cfg(test)]
mod tests {
    use metadata::machine::Version;
    use metadata::vnode::{Ownership, Reply, SetOwnership};
    use types::{FenceToken, RaftIndex};

    use super::*;

    fn set_ownership(state: &mut Vnode, index: u64, ownership: Ownership) {
        let set =
            SetOwnership { ring_version: 1, expected: state.ownership(), ownership, lease: FenceToken(1) };
        assert_eq!(state.apply(RaftIndex(index), &Command::SetOwnership(set).encode()), Reply::OwnershipSet);
    }

    #[test]
    fn cut_is_repeated_if_the_recipient_takes_over_during_it() {
        let mut begun = Vnode::new(Version::BUILD);
        set_ownership(&mut begun, 1, Ownership::Nothing);
        let mut exported = begun.clone();
        assert!(!has_moved(&begun, &exported), "a stalled reshard must not stop the backups");
        set_ownership(&mut exported, 2, Ownership::All);
        assert!(has_moved(&begun, &exported));
    }
}
