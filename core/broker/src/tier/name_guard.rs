//! Finds the Kafka consumers that could skip records if a name got other ones.
//!
//! A topic's name epoch sends them back to its first record, but only if they check leader epochs and have read in this
//! cluster. The commands that have `--force` therefore first ask every node for the connections that have read under
//! the name. A node that does not answer is left out, because those are the tools for an outage.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use types::{Codec, TopicId, TopicName};
use wire::backup::KafkaReader;
use wire::{Payload, Reason};

use super::{JobContext, Tier};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::jobs::calls::Call;

const SEARCHES_MAX: usize = 64;
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Codec)]
pub(crate) struct FindReader {
    pub(crate) name: TopicName,
    /// The topic that is undeleted, whose offsets are still valid.
    pub(crate) returning: Option<TopicId>,
}

impl Call for FindReader {
    const KIND: u8 = 60;
    type Host = Tier;
    type Reply = Option<Arc<str>>;

    async fn serve(self, job: &JobContext) -> Self::Reply {
        job.with(move |ctx| ctx.rt.kafka_readers.find(&self.name, self.returning)).await
    }
}

impl Tier {
    /// Passes one such consumer to `resume`, which continues the request `id`.
    pub(crate) fn find_kafka_reader(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        search: FindReader,
        resume: impl FnOnce(&mut Context, Option<KafkaReader>) + 'static,
    ) {
        if self.state.reader_searches >= SEARCHES_MAX {
            return ctx.reply(id, Err::<Payload, _>(Reason::Overloaded));
        }
        self.state.reader_searches += 1;
        let nodes = Vec::from_iter(
            ctx.meta.cluster().nodes().map(|(node, row)| (node, row.name.as_str().to_owned())),
        );
        self.spawn(move |job| async move {
            let answers =
                join_all(nodes.iter().map(|(node, _)| job.call(*node, search.clone(), NODE_TIMEOUT))).await;
            let found = nodes.into_iter().zip(answers).find_map(|((_, node), answer)| {
                answer.flatten().map(|user| KafkaReader { user: user.to_string(), node })
            });
            job.with_env(move |env| {
                env.state.reader_searches -= 1;
                resume(env.ctx, found);
            })
            .await;
        });
    }
}
