//! A node's parts of the requested cuts: the topics of the vnodes that it leads, until the client has read them.

use std::sync::Arc;
use std::time::Duration;

use archive::exports::{Content, Topic};
use archive::requested_cut::VnodeCut;
use bytes::Bytes;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{Instant, VnodeId};
use wire::backup::{CUT_LEASE, CUT_PAGE_BYTES_MAX, CutPage};

use crate::jobs::calls::Call;
use crate::tier::export::{Attempt, States, states};
use crate::tier::pack::Draft;
use crate::tier::{Env, JobContext, Tier, ends};

/// Attempts, of all coordinators, that one node takes part in at once.
const PARTS_MAX: usize = 16;
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// By the nonce of each attempt.
#[derive(Debug, Default)]
pub(crate) struct Parts(SortedMap<u128, Part>);

#[derive(Debug)]
struct Part {
    wanted_until: Instant,
    attempt: Attempt,
    /// What [`Finish`] leaves for [`ReadPage`].
    vnodes: SortedMap<VnodeId, Arc<VnodeCut>>,
    /// Only the vnode that is being read is also kept in its encoding.
    encoded: Option<(VnodeId, Bytes)>,
}

/// Asks a vnode's leader to note the group positions, like a round's `Begin`.
#[derive(Codec)]
pub(in crate::tier) struct Note {
    pub(in crate::tier) nonce: u128,
    pub(in crate::tier) vnode: VnodeId,
}

#[derive(Codec)]
#[repr(u8)]
pub(in crate::tier) enum NoteOutcome {
    Done = 0,
    NoQuorum = 1,
    TooManyCuts = 2,
}

/// Follows the `Cut`, once transactions can commit again, and waits for the ends that are still unknown. The reply is
/// `None` if the attempt must be repeated.
#[derive(Codec)]
pub(in crate::tier) struct Finish {
    pub(super) nonce: u128,
}

/// What decides whether a cut is good enough.
#[derive(Clone, Copy, Debug, Default, Codec)]
pub(in crate::tier) struct Findings {
    pub(super) has_transactions: bool,
    /// Whether an end of a topic with transactions was still unknown when they could commit again.
    pub(super) has_late_transactions: bool,
    pub(super) has_unconfirmed_end: bool,
}

/// Reads the encoding of a [`VnodeCut`]. The reply is `None` if the node does not have that.
#[derive(Codec)]
pub(in crate::tier) struct ReadPage {
    pub(super) nonce: u128,
    pub(super) vnode: VnodeId,
    pub(super) position: u64,
    pub(super) len: u32,
}

/// Keeps a part for another [`CUT_LEASE`].
#[derive(Clone, Codec)]
pub(in crate::tier) struct Renew {
    pub(super) nonce: u128,
}

/// Forgets a part.
#[derive(Clone, Codec)]
pub(in crate::tier) struct Release {
    pub(super) nonce: u128,
}

impl Parts {
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(in crate::tier) fn attempt(&mut self, nonce: u128) -> Option<&mut Attempt> {
        Some(&mut self.0.get_mut(&nonce)?.attempt)
    }
}

impl Findings {
    pub(super) fn add(&mut self, other: Self) {
        self.has_transactions |= other.has_transactions;
        self.has_late_transactions |= other.has_late_transactions;
        self.has_unconfirmed_end |= other.has_unconfirmed_end;
    }
}

/// `None` if the part is forgotten.
async fn with_part<T: 'static>(
    job: &JobContext,
    nonce: u128,
    step: impl FnOnce(&mut Part) -> T + 'static,
) -> Option<T> {
    job.with_env(move |env| Some(step(env.state.cut_parts.0.get_mut(&nonce)?))).await
}

/// Adds the part unless it exists or there are too many. Returns whether it is new.
fn open(env: &mut Env<'_>, nonce: u128) -> bool {
    let Parts(parts) = &mut env.state.cut_parts;
    if parts.contains_key(&nonce) || parts.len() >= PARTS_MAX {
        return false;
    }
    let wanted_until = env.ctx.rt.now.plus(CUT_LEASE);
    let part = Part { wanted_until, attempt: Attempt::default(), vnodes: SortedMap::new(), encoded: None };
    parts.insert(nonce, part);
    true
}

fn forget(env: &mut Env<'_>, nonce: u128) {
    if let Some(part) = env.state.cut_parts.0.remove(&nonce) {
        env.ctx.rt.discard(part);
    }
}

/// The coordinator may have stopped.
async fn forget_after_lease(job: JobContext, nonce: u128) {
    while let Some(wanted_until) = with_part(&job, nonce, |part| part.wanted_until).await {
        if job.with(|ctx| ctx.rt.now).await >= wanted_until {
            return job.with_env(move |env| forget(env, nonce)).await;
        }
        job.sleep(LEASE_CHECK_INTERVAL).await;
    }
}

impl Call for Note {
    const KIND: u8 = 70;
    type Host = Tier;
    type Reply = NoteOutcome;

    async fn serve(self, job: &JobContext) -> NoteOutcome {
        let Self { nonce, vnode } = self;
        let Ok(current) = states(job, &[vnode]).await else { return NoteOutcome::NoQuorum };
        job.with_env(|env| env.state.begin_cut(env.ctx.rt.now)).await;
        if job.with_env(move |env| open(env, nonce)).await {
            job.spawn(move |job| forget_after_lease(job, nonce));
        }
        let noted = with_part(job, nonce, move |part| part.attempt.begun.extend(current)).await;
        if noted.is_some() { NoteOutcome::Done } else { NoteOutcome::TooManyCuts }
    }
}

impl Call for Finish {
    const KIND: u8 = 71;
    type Host = Tier;
    type Reply = Option<Findings>;

    async fn serve(self, job: &JobContext) -> Option<Findings> {
        let (exported, drafts) = with_part(job, self.nonce, |part| part.attempt.cut.take()).await??;
        let vnodes = Vec::from_iter(exported.keys().copied());
        let drafts = Box::pin(ends::find_rest(job, &vnodes, drafts, ends::RETRY_PAUSE_MAX)).await.ok()?;
        let (vnodes, findings) = job.compute(move || group_by_vnode(&exported, drafts)).await?;
        with_part(job, self.nonce, move |part| part.vnodes = vnodes).await?;
        Some(findings)
    }
}

/// `None` if an active segment was deleted, replaced or moved before its end was known.
fn group_by_vnode(
    exported: &States,
    drafts: Vec<Draft>,
) -> Option<(SortedMap<VnodeId, Arc<VnodeCut>>, Findings)> {
    let mut vnodes = SortedMap::from_iter(exported.keys().map(|vnode| (*vnode, VnodeCut::default())));
    let mut findings = Findings::default();
    for draft in drafts {
        let has_transactions = draft.export.has_transactions();
        findings.add(Findings {
            has_transactions,
            has_late_transactions: has_transactions && draft.is_late,
            has_unconfirmed_end: !draft.open.is_empty(),
        });
        let state = &exported[&draft.vnode];
        let (id, row) = draft.export.topic();
        let is_settled = state.owns(&row.name) && state.migration_of(id).is_none();
        let cut = vnodes.entry(draft.vnode).or_default();
        let topics = if is_settled { &mut cut.settled } else { &mut cut.moving };
        topics.push(to_topic(draft)?);
    }
    Some((vnodes.into_iter().map(|(vnode, cut)| (vnode, Arc::new(cut))).collect(), findings))
}

fn to_topic(draft: Draft) -> Option<Topic> {
    let mut contents = SortedMap::new();
    for (id, row) in draft.export.segments() {
        if let Some(end) = row.end().or(draft.ends.get(&id).copied()) {
            contents.insert(id, Content::new(end, Vec::new()));
        } else if !draft.open.iter().any(|(open, _)| *open == id) {
            return None;
        }
    }
    Some(Topic { is_end_unconfirmed: !draft.open.is_empty(), ..Topic::new(draft.export, contents) })
}

impl Call for ReadPage {
    const KIND: u8 = 72;
    const CONCURRENT_MAX: usize = PARTS_MAX;
    type Host = Tier;
    type Reply = Option<CutPage>;

    async fn serve(self, job: &JobContext) -> Option<CutPage> {
        let encoded = encoding(job, self.nonce, self.vnode).await?;
        let start = usize::try_from(self.position).unwrap_or(usize::MAX).min(encoded.len());
        let len = (self.len.min(CUT_PAGE_BYTES_MAX) as usize).min(encoded.len() - start);
        Some(CutPage { bytes: encoded.slice(start..start + len), is_last: start + len == encoded.len() })
    }
}

async fn encoding(job: &JobContext, nonce: u128, vnode: VnodeId) -> Option<Bytes> {
    if let Some((last, encoded)) = with_part(job, nonce, |part| part.encoded.clone()).await?
        && last == vnode
    {
        return Some(encoded);
    }
    let cut = with_part(job, nonce, move |part| part.vnodes.get(&vnode).cloned()).await??;
    let encoded = job.compute(move || VnodeCut::to_bytes(&cut)).await;
    let kept = encoded.clone();
    with_part(job, nonce, move |part| part.encoded = Some((vnode, kept))).await?;
    Some(encoded)
}

impl Call for Renew {
    const KIND: u8 = 73;
    type Host = Tier;
    type Reply = ();

    async fn serve(self, job: &JobContext) {
        let wanted_until = job.with(|ctx| ctx.rt.now.plus(CUT_LEASE)).await;
        with_part(job, self.nonce, move |part| part.wanted_until = wanted_until).await;
    }
}

impl Call for Release {
    const KIND: u8 = 74;
    type Host = Tier;
    type Reply = ();

    async fn serve(self, job: &JobContext) {
        job.with_env(move |env| forget(env, self.nonce)).await;
    }
}
