//! Appends an importer's records, and reads them back. The broker keeps no state for an import but the topic's
//! row: a partition's end says where to resume.

use std::time::Duration;

use metadata::vnode::Topic;
use types::TopicId;
use wire::import::Step;
use wire::{Payload, Reason};

use super::fetch::Fetches;
use super::{Deps, Kafka};
use crate::api::event::RequestId;
use crate::api::kafka::fetch::{self, Fetch, PartitionFetch};
use crate::api::kafka::import::{Op, Request};
use crate::api::session::Session;
use crate::api::trace::Requester;
use crate::metadata::Catalog;
use crate::payload::SubBatch;

const READ_BYTES: usize = 1024 * 1024;

/// The request's topic, if it comes from the request's source. After the import, the importer changes nothing.
pub(crate) fn resolve<'a>(meta: &'a Catalog, request: &Request) -> Result<(TopicId, &'a Topic), Reason> {
    let topic = meta.resolve_for_kafka(&request.topic).map_err(|_| Reason::NoSuchTopic)?;
    let is_harmless =
        matches!(request.op, Op::Step(Step::Ends | Step::Read { .. } | Step::Finish | Step::ForceFinish));
    let is_allowed = topic.comes_from(&request.source) && (topic.is_importing() || is_harmless);
    if is_allowed { Ok((topic.id(), topic.row())) } else { Err(Reason::NotImporting) }
}

impl Kafka {
    /// Handles an authorized request that is not administrative.
    pub(crate) fn on_import(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        if let Err(reason) = start(deps, &mut self.fetches, (id, session), request) {
            deps.ctx.reply(id, Err(reason));
        }
    }
}

fn start(
    deps: &mut Deps<'_>,
    fetches: &mut Fetches,
    (id, session): (RequestId, &Session),
    request: Request,
) -> Result<(), Reason> {
    let (topic, row) = resolve(&deps.ctx.meta, &request)?;
    let count = row.partition_count() as u32;
    let can_trim = row.settings.expires_records();
    let chain = |partition| deps.ctx.meta.state_for(topic).chain(topic, partition).ok_or(Reason::NoSuchRange);
    match request.op {
        Op::Append(_, it) if it.frames.is_empty() => deps.ctx.reply(id, Ok(Payload::Stored(0))),
        Op::Append(partition, it) => {
            let range = chain(partition)?.leaf();
            let frames = it.frames.into_iter().map(|records| SubBatch { range, records }).collect();
            deps.writer.append_all(deps.ctx, frames, Requester::Client(id).into());
        }
        Op::Step(Step::Ends) => fetches.list_checkpoints(deps, (id, session), topic, count),
        Op::Step(Step::Read { partition, from }) => {
            let span = Some(chain(partition)?.span());
            let bytes_max = READ_BYTES;
            let partitions = vec![PartitionFetch {
                topic,
                partition,
                offset: from.0,
                until: u64::MAX,
                bytes_max,
                span,
                continues: false,
                turn: 0,
            }];
            // Without a wait, the reply would be empty until the records are downloaded.
            let wait =
                Duration::from_secs(if deps.ctx.meta.cluster().tier().location().is_some() { 8 } else { 0 });
            let read = Fetch {
                partitions,
                idle: fetch::Idle::default(),
                wait,
                bytes_min: 1,
                bytes_max,
                accepts_zstd: true,
                is_committed: false,
                is_metered: true,
                stops_at_corruption: false,
            };
            fetches.on_request(deps, id, session, fetch::Request::Fetch(read));
        }
        Op::Step(Step::Trim { starts }) if can_trim => {
            let partitions = (0..).zip(starts.iter().map(|start| Some(start.0))).collect();
            fetches.trim_import(deps, (id, session), topic, partitions);
        }
        Op::Step(Step::Trim { .. }) => deps.ctx.reply(id, Ok(Payload::Empty)),
        Op::Step(_) => return Err(Reason::UnknownApiKey),
    }
    Ok(())
}
