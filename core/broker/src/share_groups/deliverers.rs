//! Finds the brokers that wait for acknowledgements of ordered groups, so that Metadata goes on naming them as leaders.
//!
//! librdkafka drops an acknowledgement as soon as any Metadata response names another leader than the broker that has
//! delivered the record. A leader is only a hint here, so it can lag behind a move of any kind. The former leader
//! grants nothing more, and so the lag ends with its last job.
//!
//! A stored lock's [`Claim`](metadata::vnode::Claim) says who has delivered it and when, so all nodes agree.

use std::time::Duration;

use futures_util::future::join_all;
use metadata::machine::Version;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{KeySpan, TopicId, VnodeId};

use super::{Job, ShareGroups};
use crate::api::event::RequestId;
use crate::api::kafka::share::Reply;
use crate::context::Context;
use crate::jobs::Jobs;
use crate::jobs::calls::Call;
use crate::metadata::Catalog;

/// Metadata must not wait long for a vnode's leader.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);

/// Broker ids, by topic and partition.
type Deliverers = SortedMap<TopicId, SortedMap<u32, u32>>;

/// Asks a vnode's leader on behalf of a node that does not store its locks. Needs machine version 7.
#[derive(Clone, Debug, Codec)]
pub(crate) struct FindDeliverers {
    topics: Vec<TopicId>,
}

impl Call for FindDeliverers {
    const KIND: u8 = 124;
    type Host = ShareGroups;
    type Reply = Deliverers;

    async fn serve(self, job: &Job) -> Deliverers {
        job.with(move |ctx| find(ctx, &self.topics)).await
    }
}

/// How long after its grant a lock keeps the leader. The partition's other keys wait meanwhile.
pub(super) fn naming_time(ctx: &Context) -> Duration {
    ctx.rt.config.shutdown_grace
}

/// The reply leaves out the topics whose vnodes do not answer in time.
pub(super) fn on_request(ctx: &mut Context, jobs: &mut Jobs<ShareGroups>, id: RequestId, topics: &[TopicId]) {
    let mut found = find(ctx, topics);
    let mut remote: SortedMap<VnodeId, Vec<TopicId>> = SortedMap::new();
    for &topic in topics.iter().filter(|topic| !ctx.meta.holds_positions(**topic)) {
        if let Some(vnode) = ctx.meta.owner_of(topic) {
            remote.entry(vnode).or_default().push(topic);
        }
    }
    if remote.is_empty()
        || ctx.meta.cluster().version() < Version::RELEASE_0_7
        || !has_ordered_group(&ctx.meta)
    {
        return ctx.reply(id, Reply::Deliverers(found));
    }
    jobs.spawn(move |job| async move {
        let ask = |(vnode, topics)| job.try_call_leader(vnode, FindDeliverers { topics }, CALL_TIMEOUT);
        for (_, deliverers) in join_all(remote.into_iter().map(ask)).await.into_iter().flatten() {
            found.extend(deliverers);
        }
        job.with(move |ctx| ctx.reply(id, Reply::Deliverers(found))).await;
    });
}

fn has_ordered_group(meta: &Catalog) -> bool {
    meta.cluster().group_settings().keys().any(|group| meta.share_config(group).is_ordered)
}

/// Among the locks that this node stores. A partition's oldest recent one counts.
fn find(ctx: &Context, topics: &[TopicId]) -> Deliverers {
    let mut found = Deliverers::new();
    for topic in topics.iter().filter_map(|topic| ctx.meta.resolve(*topic).ok()) {
        let groups = topic.vnode().groups_of(topic.id());
        let locks = groups.filter_map(|group| topic.share_locks(group)).flat_map(|locks| locks.iter());
        let mut oldest: SortedMap<KeySpan, metadata::vnode::Claim> = SortedMap::new();
        for (place, lock) in locks {
            let claim = lock.claim();
            let age = Duration::from_millis(ctx.rt.wall.0.abs_diff(claim.stamped_at().0));
            if age < naming_time(ctx) && oldest.get(&place.span).is_none_or(|it| claim.number < it.number) {
                oldest.insert(place.span, claim);
            }
        }
        for (span, claim) in oldest {
            if let Some(partition) = topic.partitions_in(span).next() {
                found.entry(topic.id()).or_default().insert(partition.number, claim.broker());
            }
        }
    }
    found
}
