//! Two importers copy one endless, compacted Kafka partition through any nodes, and know nothing of each other. A
//! third client tries to produce to the mirror, and may promote it.
//!
//! - IMPORT-END: the checkpoint is never below an acknowledged append.
//! - IMPORT-READ: the copy has exactly the source's records, at their offsets. Only a successor removes one.
//! - IMPORT-PROMOTE: no producer appends before the promotion, and no importer changes anything after it.

use broker::{Dispatch, FetchFormat, Produce, Reply, Request};
use bytes::BytesMut;
use kafka::batch::{Builder, Record};
use types::{NodeId, Offset};
use wire::import::{Append, Response, Step, Target};
use wire::{Payload, Reason};

use super::{Checked, READERS, WRITERS, settings};
use crate::cluster::records::kafka::unexpected;
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

pub(super) const TOPIC: &str = "imported";
const COUNT: usize = 2;
/// The last one is the operator.
pub(super) const CLIENTS: usize = COUNT + 1;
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
    /// The highest end that was sent.
    sent: u64,
    is_compacted: bool,
    promotion: Promotion,
    /// The first end that was read after the promotion.
    final_end: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Promotion {
    #[default]
    NotAsked,
    Asked,
    Acknowledged,
}

#[derive(Debug, Default)]
struct Importer {
    /// Where its last append ends, or its checkpoint. `None` after an error.
    next: Option<u64>,
    /// [`Importers::acknowledged`] when it sent its request.
    floor: u64,
    /// The offsets that it has read back.
    compared: u64,
    /// Whether the promotion was acknowledged when it sent its request.
    is_late: bool,
    /// Set when an append is decided without faults. The comparison then starts over, and ends the import.
    has_stopped: bool,
}

fn has_record(offset: u64) -> bool {
    !offset.is_multiple_of(11) && !(offset / SPAN).is_multiple_of(5)
}

/// Compaction keeps the records without a key.
fn key_at(offset: u64) -> Option<&'static [u8]> {
    [Some("a"), Some("b"), None][(offset % 3) as usize].map(str::as_bytes)
}

fn has_successor(offset: u64, end: u64) -> bool {
    key_at(offset).is_some() && (offset + 1..end).any(|at| has_record(at) && key_at(at) == key_at(offset))
}

/// Each record has its offset as its timestamp.
fn source_batch(number: u64) -> bytes::Bytes {
    let mut builder = Builder::new((number * SPAN).cast_signed(), 0);
    let offsets = (number * SPAN..(number + 1) * SPAN).filter(|at| has_record(*at)).map(u64::cast_signed);
    offsets.for_each(|at| builder.push(at, &Record::new(at, key_at(at.cast_unsigned()), Some(b"v"))));
    builder.finish(None)
}

impl Importers {
    pub(super) fn new(is_compacted: bool) -> Self {
        Self { is_compacted, ..Self::default() }
    }

    fn on_operator_reply(&mut self, reply: &Reply) -> Checked {
        match reply {
            Reply::Failed(_) => {}
            _ if self.promotion == Promotion::Asked => self.promotion = Promotion::Acknowledged,
            _ => return Err(Violation::new("IMPORT-PROMOTE", format!("a mirror's producer gets {reply:?}"))),
        }
        Ok(())
    }

    pub(super) fn are_done(&self) -> bool {
        self.is_abandoned
            || self.each.iter().all(|it| it.has_stopped && START + it.compared >= self.acknowledged)
    }

    pub(super) fn on_reply(&mut self, client: usize, reply: &Reply, is_healing: bool) -> Checked {
        use wire::Response::{Error, Ok as Done};
        if client == COUNT {
            return self.on_operator_reply(reply);
        }
        let it = &mut self.each[client];
        match reply.clone().into_response(FetchFormat::Records) {
            Some(Done(Payload::Empty | Payload::Stored(_))) if it.is_late => {
                return Err(Violation::new("IMPORT-PROMOTE", format!("{it:?} has changed a promoted topic")));
            }
            // It goes on trying, like a process that was paused.
            Some(Error(Reason::NotImporting)) if self.promotion != Promotion::NotAsked => {
                it.next = None;
                it.has_stopped = is_healing;
                it.compared = 0;
            }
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
                if it.is_late {
                    let first = *self.final_end.get_or_insert(ends[0]);
                    ensure(ends[0] == first, "IMPORT-PROMOTE", || {
                        format!("the end {first} became {ends:?}")
                    })?;
                }
                it.next = Some(ends[0]);
            }
            Some(Done(Payload::Import(Response::Batches { next, batches }))) => {
                let records = kafka::client::fetched(&batches).unwrap_or_default().records;
                let is_removed = |at: u64| {
                    self.is_compacted
                        && has_successor(at, self.sent)
                        && records.binary_search_by_key(&at.cast_signed(), |record| record.offset).is_err()
                };
                let expected = (START + it.compared..next)
                    .filter(|at| has_record(*at) && !is_removed(*at))
                    .map(|at| [at.cast_signed(); 2]);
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

fn produce() -> Request {
    let record =
        types::record::Record { key: Some("k".into()), value: "v".into(), timestamp: 0, headers: Vec::new() };
    let mut records = BytesMut::new();
    record.encode(&mut records);
    Request::Produce(Produce::new(Some(TOPIC.into()), records.freeze(), 1))
}

impl World {
    pub(super) fn import(&mut self, client: usize, node: NodeId) -> Checked {
        let batch_count = self.pick(&[0, 1, 1, 4]);
        let is_rare = self.is_unlucky(0.02);
        let Some(all) = self.compaction().importers.as_mut().filter(|all| !all.are_done()) else {
            return Ok(());
        };
        let target = || Target { topic: TOPIC.into(), source: "source".into() };
        let step = |step| wire::Request::Import { target: target(), step };
        let index = client - WRITERS - READERS;
        if index == COUNT {
            if all.acknowledged == 0 || all.promotion == Promotion::Acknowledged {
                return Ok(());
            }
            if all.promotion == Promotion::NotAsked && !is_rare {
                return self.send_native(client, node, produce());
            }
            all.promotion = Promotion::Asked;
            return self.send_import(client, node, step(Step::Finish));
        }
        let it = &mut all.each[index];
        it.floor = all.acknowledged;
        it.is_late = all.promotion == Promotion::Acknowledged;
        let request = match it.next {
            _ if it.floor == 0 => {
                let settings =
                    settings(&[("cleanup.policy", if all.is_compacted { "compact" } else { "delete" })]);
                step(Step::Create { starts: vec![Offset(START)], settings, dry_run: false, guard: None })
            }
            _ if it.has_stopped || batch_count == 0 => {
                step(Step::Read { partition: 0, from: Offset(START + it.compared) })
            }
            _ if is_rare => step(Step::Report { report: Box::default(), settings: settings(&[]) }),
            None => step(Step::Ends),
            Some(from) => {
                let numbers = from / SPAN..from / SPAN + batch_count;
                let offsets = Offset(from)..Offset(*it.next.insert(numbers.end * SPAN));
                all.sent = all.sent.max(offsets.end.0);
                let batches = numbers.flat_map(source_batch).collect();
                wire::Request::ImportAppend(Append { target: target(), partition: 0, offsets, batches })
            }
        };
        self.send_import(client, node, request)
    }

    fn send_import(&mut self, client: usize, node: NodeId, request: wire::Request) -> Checked {
        match Dispatch::from_wire(request) {
            Ok(Dispatch::Core(request)) => self.send_native(client, node, request),
            other => unexpected(&other),
        }
    }
}
