//! Two importers copy one endless, compacted Kafka partition through any nodes, and know nothing of each other.
//!
//! - IMPORT-END: the checkpoint is never below an acknowledged append.
//! - IMPORT-READ: the copy has exactly the source's records, at their offsets.

use broker::{Dispatch, FetchFormat, Reply};
use kafka::batch::{Builder, Record};
use types::{NodeId, Offset};
use wire::import::{Append, Response, Step, Target};
use wire::{Payload, Reason};

use super::{Checked, settings};
use crate::cluster::records::kafka::unexpected;
use crate::cluster::world::World;
use crate::invariants::ensure;

pub(super) const TOPIC: &str = "imported";
pub(super) const COUNT: usize = 2;
/// The offsets of one batch of the source.
const SPAN: u64 = 8;
/// Inside a batch.
const START: u64 = (SPAN << 40) + 3;

#[derive(Debug, Default)]
pub(super) struct Importers {
    each: [Importer; COUNT],
    /// The highest end that was acknowledged, or 0 until the topic is known to exist.
    acknowledged: u64,
    /// A seal has reserved offsets after a torn tail, so the operator must delete the topic and start over.
    pub(super) is_abandoned: bool,
}

#[derive(Debug, Default)]
struct Importer {
    /// Where its last append ends, or its checkpoint. `None` after an error.
    next: Option<u64>,
    /// [`Importers::acknowledged`] when it sent its request.
    floor: u64,
    /// The offsets that it has read back.
    compared: u64,
    /// Set when an append succeeds without faults. The comparison then starts over, and ends the import.
    has_stopped: bool,
}

fn has_record(offset: u64) -> bool {
    !offset.is_multiple_of(11) && !(offset / SPAN).is_multiple_of(5)
}

/// Each record has its offset as its timestamp.
fn source_batch(number: u64) -> bytes::Bytes {
    let mut builder = Builder::new((number * SPAN).cast_signed(), 0);
    let offsets = (number * SPAN..(number + 1) * SPAN).filter(|at| has_record(*at)).map(u64::cast_signed);
    offsets.for_each(|at| builder.push(at, &Record::new(at, None, Some(b"v"))));
    builder.finish(None)
}

impl Importers {
    pub(super) fn are_done(&self) -> bool {
        self.is_abandoned
            || self.each.iter().all(|it| it.has_stopped && START + it.compared >= self.acknowledged)
    }

    pub(super) fn on_reply(&mut self, client: usize, reply: &Reply, is_healing: bool) -> Checked {
        use wire::Response::{Error, Ok as Done};
        let it = &mut self.each[client % COUNT];
        match reply.clone().into_response(FetchFormat::Records) {
            Some(Done(Payload::Empty) | Error(Reason::AlreadyExists)) => {
                self.acknowledged = self.acknowledged.max(START)
            }
            Some(Done(Payload::Stored(_))) => {
                self.acknowledged = self.acknowledged.max(it.next.expect("it has appended"));
                if is_healing {
                    (it.has_stopped, it.compared) = (true, 0);
                }
            }
            Some(Done(Payload::Import(Response::Offsets(ends)))) => {
                ensure(ends[0] >= it.floor, "IMPORT-END", || format!("{it:?} gets the checkpoint {ends:?}"))?;
                it.next = Some(ends[0]);
            }
            Some(Done(Payload::Import(Response::Batches { next, batches }))) => {
                let records = kafka::client::fetched(&batches).unwrap_or_default().records;
                let expected =
                    (START + it.compared..next).filter(|at| has_record(*at)).map(|at| [at.cast_signed(); 2]);
                let is_exact = records.iter().map(|record| [record.offset, record.timestamp]).eq(expected);
                ensure(is_exact, "IMPORT-READ", || format!("{it:?} reads {records:?} up to {next}"))?;
                it.compared = next - START;
            }
            Some(Error(reason)) if reason.is_retriable() || reason == Reason::UpgradePending => {
                it.next = None
            }
            other => return unexpected(&other),
        }
        Ok(())
    }
}

impl World {
    pub(super) fn import(&mut self, client: usize, node: NodeId) -> Checked {
        let batch_count = self.pick(&[0, 1, 1, 4]);
        let Some(all) = self.compaction().importers.as_mut().filter(|all| !all.are_done()) else {
            return Ok(());
        };
        let it = &mut all.each[client % COUNT];
        it.floor = all.acknowledged;
        let target = || Target { topic: TOPIC.into(), source: "source".into() };
        let step = |step| wire::Request::Import { target: target(), step };
        let request = match it.next {
            _ if it.floor == 0 => {
                step(Step::Create { starts: vec![Offset(START)], settings: settings(&[]), dry_run: false })
            }
            _ if it.has_stopped || batch_count == 0 => {
                step(Step::Read { partition: 0, from: Offset(START + it.compared) })
            }
            None => step(Step::Ends),
            Some(from) => {
                let numbers = from / SPAN..from / SPAN + batch_count;
                let offsets = Offset(from)..Offset(*it.next.insert(numbers.end * SPAN));
                let batches = numbers.flat_map(source_batch).collect();
                wire::Request::ImportAppend(Append { target: target(), partition: 0, offsets, batches })
            }
        };
        match Dispatch::from_wire(request) {
            Ok(Dispatch::Core(request)) => self.send_native(client, node, request),
            other => unexpected(&other),
        }
    }
}
