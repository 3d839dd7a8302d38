//! Validates a request's acknowledgements, and sends those of all topics to the node at once.

use futures_util::future::BoxFuture;
use interface::api::kafka::share::{Action, Error, Item, Partition, Reply, Request, Settlement};
use types::TopicId;
use types::collections::{SortedMap, SortedSet};
use wire::Reason;

use super::Call;
use super::failure::{Failure, error_of};
use super::session::Session;
use super::topics::Topics;

const RENEW: i8 = 4;

/// The partitions that a request names, each with its acknowledgements, if any.
pub(super) type Listed<'a> = SortedMap<Partition, Vec<Batch<'a>>>;
pub(super) type Verdicts = SortedMap<Partition, Result<(), Failure>>;

/// As the client sent it.
#[derive(Clone, Copy)]
pub(super) struct Batch<'a> {
    pub(super) first: i64,
    /// Inclusive.
    pub(super) last: i64,
    /// One for all offsets, or one for each.
    pub(super) types: &'a [i8],
}

impl Batch<'_> {
    /// The number of offsets that the client is done with. The batch need not be valid.
    pub(super) fn ended(&self) -> u64 {
        let ends_lock = |code: &&i8| **code != RENEW;
        let count = self.types.iter().filter(ends_lock).count() as u64;
        if self.types.len() == 1 { count * self.last.abs_diff(self.first).saturating_add(1) } else { count }
    }
}

/// Acknowledgements that are in flight.
#[derive(Default)]
pub(super) struct Acknowledging {
    verdicts: Verdicts,
    sent: Vec<Sent>,
    /// Those with an accept that may be for a delivery before a split. It takes effect but is not confirmed, because
    /// the other half may deliver that record again.
    ambiguous: SortedSet<Partition>,
}

struct Sent {
    partitions: Vec<Partition>,
    reply: BoxFuture<'static, Result<Reply, Reason>>,
}

impl Acknowledging {
    pub(super) fn start(
        cx: &Call,
        session: &Session,
        topics: &Topics,
        listed: &Listed<'_>,
        may_renew: bool,
    ) -> Self {
        let mut acknowledging = Self::default();
        let mut valid: SortedMap<TopicId, Vec<Settlement>> = SortedMap::new();
        for (&partition, batches) in listed.iter().filter(|(_, batches)| !batches.is_empty()) {
            let delivered = session.acknowledgeable(partition);
            let items = match topics.get(partition).and_then(|_| items(batches, delivered.end, may_renew)) {
                Ok(items) => items,
                Err(failure) => {
                    acknowledging.verdicts.insert(partition, Err(failure));
                    continue;
                }
            };
            if items.iter().any(|it| it.action == Action::Accept && it.start < delivered.end_before_split) {
                acknowledging.ambiguous.insert(partition);
            }
            let settlement = Settlement { partition: partition.number, span: delivered.span, items };
            valid.entry(partition.topic).or_default().push(settlement);
        }
        for (topic, settlements) in valid {
            let partitions =
                Vec::from_iter(settlements.iter().map(|it| Partition { topic, number: it.partition }));
            let name = topics.get(partitions[0]).expect("checked above").name.clone();
            let request =
                Request::Acknowledge { member: session.member.clone(), name, topic, partitions: settlements };
            acknowledging.sent.push(Sent { partitions, reply: Box::pin(cx.send(request)) });
        }
        acknowledging
    }

    /// Has a verdict for each partition with acknowledgements.
    pub(super) async fn finish(mut self) -> Verdicts {
        for Sent { partitions, reply } in self.sent {
            let reply = reply.await;
            for (index, partition) in partitions.into_iter().enumerate() {
                let result = match &reply {
                    Ok(Reply::Acknowledged(results)) => {
                        results.get(index).copied().unwrap_or(Err(Error::Unknown))
                    }
                    Ok(Reply::Refused(error)) => Err(*error),
                    Ok(_) => Err(Error::Unknown),
                    Err(reason) => Err(error_of(*reason)),
                };
                let is_ambiguous = result.is_ok() && self.ambiguous.contains(&partition);
                let result = if is_ambiguous { Err(Error::Unknown) } else { result };
                self.verdicts.insert(partition, result.map_err(Failure::of_acknowledgement));
            }
        }
        self.verdicts
    }
}

/// The session has been delivered no offset from `delivered_end` on.
fn items(batches: &[Batch<'_>], delivered_end: u64, may_renew: bool) -> Result<Vec<Item>, Failure> {
    let mut items: Vec<Item> = Vec::new();
    for batch in batches {
        let next = items.last().map_or(0, |item| item.end);
        let start =
            u64::try_from(batch.first).ok().filter(|start| *start >= next && batch.first <= batch.last);
        let mut start = start.ok_or(Failure::invalid("the acknowledged offsets must ascend"))?;
        let end = batch.last.cast_unsigned() + 1;
        if end > delivered_end {
            return Err(Failure::invalid("an acknowledged offset was never delivered in this share session"));
        }
        let offsets_per_type = match batch.types.len() as u64 {
            1 => end - start,
            count if count == end - start => 1,
            _ => return Err(Failure::invalid("a batch needs one acknowledge type, or one for each offset")),
        };
        for &code in batch.types {
            let item = Item { start, end: start + offsets_per_type, action: action(code, may_renew)? };
            start = item.end;
            match items.last_mut() {
                Some(last) if last.end == item.start && last.action == item.action => last.end = item.end,
                _ => items.push(item),
            }
        }
    }
    Ok(items)
}

fn action(code: i8, may_renew: bool) -> Result<Action, Failure> {
    match code {
        0 => Ok(Action::Gap),
        1 => Ok(Action::Accept),
        2 => Ok(Action::Release),
        3 => Ok(Action::Reject),
        RENEW if may_renew => Ok(Action::Renew),
        RENEW => Err(Failure::invalid("a renewal needs version 2 of the request, and IsRenewAck")),
        _ => Err(Failure::invalid("an acknowledge type is unknown")),
    }
}
