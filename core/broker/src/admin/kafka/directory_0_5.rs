//! The directory's pages as release 0.5 encodes them. Nodes ask for these until the cluster is finalized. The next
//! release deletes this file.

use std::sync::Arc;

use types::collections::SortedMap;
use types::{Codec, RangeSeq, TopicId, TopicName, VnodeId};

use super::describe;
use super::directory::{Page, page_share};
use crate::admin::census::topics::topics_after;
use crate::admin::census::{Answers, Barriers, Merge, Question};
use crate::admin::job::Job;
use crate::api::kafka::admin::{Partition, Topic};
use crate::api::kafka::assignments::Assigned;
use crate::api::kafka::automatic::Copies;
use crate::context::Context;
use crate::runtime::scan::{Scan, Visit};

pub(super) async fn ask(job: &Job, after: Option<TopicName>) -> Answers<Page<Arc<Topic>>> {
    let Answers { found, failure, missing } =
        job.ask_vnodes(OldPartitions { after }, Barriers::None, None).await;
    Answers { found: found.into_page(), failure, missing }
}

#[derive(Debug, Codec)]
pub(crate) struct OldPartitions {
    after: Option<TopicName>,
}

#[derive(Debug, Default)]
pub(crate) struct Listing {
    scan: Scan<TopicName>,
    partitions: usize,
}

#[derive(Debug, Default, Codec)]
pub(crate) struct OldPage {
    digests: SortedMap<VnodeId, u128>,
    topics: SortedMap<TopicName, OldTopic>,
    end: Option<TopicName>,
}

#[derive(Debug, Codec)]
struct OldTopic {
    name: TopicName,
    id: TopicId,
    replication_factor: u8,
    is_fixed: bool,
    leader_epoch: u32,
    partitions: Vec<OldPartition>,
}

#[derive(Debug, Codec)]
struct OldPartition {
    range: RangeSeq,
    replicas: Vec<u32>,
    is_active: bool,
    assignment: Option<Box<Assigned>>,
}

impl Question for OldPartitions {
    const KIND: u8 = 31;
    type Answer = OldPage;
    type Progress = Listing;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let mut page = Page::default();
        page.add_digest(&ctx.meta, vnode);
        let state = ctx.meta.vnode_state(vnode);
        let rows = |last: Option<TopicName>| topics_after(state, "", last.or_else(|| self.after.clone()));
        let is_finished = progress.scan.step(budget, rows, |name, (id, row)| {
            let Some(topic) = describe(&ctx.meta, state, id, row) else { return Visit::Cost(1) };
            let count = topic.partitions.len();
            page.topics.insert(name.clone(), Arc::new(topic));
            progress.partitions += count;
            if progress.partitions < page_share(ctx) {
                return Visit::Cost(count);
            }
            page.end_by(Some(name));
            Visit::Finish
        });
        // A vnode's digest is the one from before its first step.
        page.digests.retain(|vnode, _| !found.digests.contains_key(vnode));
        found.merge(OldPage::of(page));
        is_finished
    }
}

impl Merge for OldPage {
    fn merge(&mut self, other: Self) {
        self.digests.extend(other.digests);
        self.topics.extend(other.topics);
        self.end = self.end.take().into_iter().chain(other.end).min();
    }
}

impl OldPage {
    fn of(Page { digests, topics, end }: Page<Arc<Topic>>) -> Self {
        let topics =
            topics.into_iter().map(|(name, topic)| (name, OldTopic::of(Arc::unwrap_or_clone(topic))));
        Self { digests, topics: topics.collect(), end }
    }

    fn into_page(self) -> Page<Arc<Topic>> {
        let topics = self.topics.into_iter().map(|(name, topic)| (name, Arc::new(topic.into_topic())));
        Page { digests: self.digests, topics: topics.collect(), end: self.end }
    }
}

impl OldTopic {
    fn of(Topic { name, id, replication_factor, is_fixed, leader_epoch, partitions }: Topic) -> Self {
        let convert = |Partition { range, replicas, is_active, assignment, .. }| OldPartition {
            range,
            replicas,
            is_active,
            assignment,
        };
        let partitions = partitions.into_iter().map(convert).collect();
        Self { name, id, replication_factor, is_fixed, leader_epoch, partitions }
    }

    fn into_topic(self) -> Topic {
        let Self { name, id, replication_factor, is_fixed, leader_epoch, partitions } = self;
        let convert = |OldPartition { range, replicas, is_active, assignment }| Partition {
            range,
            replicas,
            is_active,
            assignment,
            automatic: None,
            copies: Copies::default(),
        };
        let partitions = partitions.into_iter().map(convert).collect();
        Topic { name, id, replication_factor, is_fixed, leader_epoch, partitions }
    }
}
