//! Opens and closes the coordinator topics of transactions, by the same rules as those of groups.

use metadata::vnode;
use types::{Codec, Term, TopicName, VnodeId};

use super::Transactions;
use super::requests::Job;
use super::row::Row;
use crate::api::kafka::transactions::{Error, coordinator_topic};
use crate::context::Context;
use crate::kafka_groups::leadership::{self, REOPEN_DELAY, leadership, used_topics};
use crate::probe::probe;
use crate::runtime::VnodeResult;
use crate::runtime::tags::transactions::{TransactionsProposal, TransactionsTimer};

pub(super) type Coordinated = leadership::Coordinated<Job>;

impl Transactions {
    /// Opens the topics that have ids without waiting for a request, because their transactions must end.
    pub(super) fn follow_leadership(&mut self, ctx: &mut Context) {
        let lost = self.topics.iter().filter(|(name, topic)| !topic.is_current(ctx, name));
        for name in Vec::from_iter(lost.map(|(name, _)| name.clone())) {
            self.close(ctx, &name);
        }
        for name in used_topics(ctx).iter().filter(|name| name.stores_transactions()) {
            self.open(ctx, name);
        }
    }

    /// Starts to open or create the topic if necessary. Returns `None` unless this node may coordinate it.
    pub(super) fn open(&mut self, ctx: &mut Context, name: &TopicName) -> Option<&mut Coordinated> {
        let leadership = leadership(ctx, name)?;
        Some(self.topics.entry(name.clone()).or_insert_with(|| {
            Coordinated::open(
                ctx,
                name,
                leadership,
                TransactionsProposal::Open { topic: name.clone(), leadership },
            )
        }))
    }

    pub(super) fn has_epoch(&self, name: &TopicName, epoch: u64) -> bool {
        self.topics.get(name).is_some_and(|topic| topic.epoch == Some(epoch))
    }

    pub(super) fn on_opened(
        &mut self,
        ctx: &mut Context,
        name: &TopicName,
        leadership: (VnodeId, Term),
        result: VnodeResult,
    ) {
        let Some(topic) = self.topics.get_mut(name).filter(|it| it.leadership == leadership) else { return };
        let (Ok(vnode::Reply::CoordinatorOpened { topic: id, epoch }), None, Some(rows)) =
            (result, topic.epoch, topic.rows(&ctx.meta, name).cloned())
        else {
            return self.close_and_retry(ctx, name);
        };
        (topic.id, topic.epoch) = (id, Some(epoch));
        let waiting = std::mem::take(&mut topic.waiting);
        for (id, row) in rows.groups().filter(|(id, _)| coordinator_topic(id) == *name) {
            // Starting without a row could abort half of a committed transaction.
            let Ok(row) = Row::from_bytes(row.header.clone()) else {
                waiting.iter().for_each(|job| job.asker().fail(ctx, Error::Unavailable));
                return self.close_and_retry(ctx, name);
            };
            probe!("transactions: a new coordinator takes over an unfinished one", !row.topics.is_empty());
            self.load(ctx, id, row, false);
        }
        waiting.into_iter().for_each(|job| self.run(ctx, job));
    }

    pub(super) fn close_and_retry(&mut self, ctx: &mut Context, name: &TopicName) {
        self.close(ctx, name);
        ctx.rt.timers.set_earliest(TransactionsTimer::Reopen, ctx.rt.now.plus(REOPEN_DELAY));
    }

    fn close(&mut self, ctx: &mut Context, name: &TopicName) {
        let ids = self.ids.iter().filter(|(_, entry)| entry.topic == *name);
        for id in Vec::from_iter(ids.map(|(id, _)| id.clone())) {
            self.unload(ctx, &id);
        }
        for job in self.topics.remove(name).into_iter().flat_map(|topic| topic.waiting) {
            job.asker().fail(ctx, Error::NotCoordinator);
        }
    }
}
