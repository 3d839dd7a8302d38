//! Appends the sub-batches that peers forward to this primary, and responds with their outcomes.
//!
//! A sender retries a refused sub-batch, so nothing that it has sent in the meantime may be stored first. That holds
//! although this node may have become the primary between the two.

use metadata::vnode::RangeState;
use peer::message::primary::{
    Append, AppendReply, Outcome, Refusal, SubBatch as ForwardedSubBatch, UnknownOutcome,
};
use types::collections::SortedMap;
use types::{Instant, NodeId, RangeId};

use super::forwarder::RPC_TIMEOUT;
use super::range_writer::PendingAppend;
use super::{Error, Origin, Writer, placement};
use crate::api::append::{Appended, Failure};
use crate::api::event::CallId;
use crate::api::trace::Requester;
use crate::context::Context;
use crate::metadata::assignments;
use crate::payload::Records;
use crate::probe::probe;
use crate::runtime::abandonment::{Receipt, Stage};

/// A peer's request to append its clients' sub-batches.
#[derive(Debug)]
pub(crate) struct ForwardedAppend {
    pub(crate) node: NodeId,
    pub(crate) call: CallId,
    pub(crate) append: Append,
    pub(crate) receipt: Receipt,
}

/// An RPC that a peer has forwarded.
#[derive(Debug)]
pub(super) struct PeerCall {
    range: RangeId,
    /// Of each sub-batch, so far.
    outcomes: Vec<Option<Outcome>>,
}

/// The sub-batches that one peer forwards for one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pipeline {
    sender: NodeId,
    range: RangeId,
}

/// The pipelines with a refused sub-batch that the sender has yet to retry.
#[derive(Debug, Default)]
pub(super) struct StoppedPipelines {
    refused_at: SortedMap<Pipeline, Instant>,
    next_sweep_at: Instant,
}

impl StoppedPipelines {
    fn stop(&mut self, now: Instant, pipeline: Pipeline) {
        // Most retries go to another node. After this long, the sender has given up whatever else it had in flight.
        if now >= self.next_sweep_at {
            self.refused_at.retain(|_, at| now.since(*at) < RPC_TIMEOUT);
            self.next_sweep_at = now.plus(RPC_TIMEOUT);
        }
        self.refused_at.insert(pipeline, now);
    }

    /// A sub-batch that is not pipelined starts the pipeline anew, because its sender has seen every refusal.
    fn admits(&mut self, pipeline: Pipeline, sub_batch: &ForwardedSubBatch) -> bool {
        if !sub_batch.is_pipelined {
            self.refused_at.remove(&pipeline);
        }
        !self.refused_at.contains_key(&pipeline)
    }
}

impl Writer {
    pub(crate) fn on_forwarded_append(&mut self, ctx: &mut Context, request: ForwardedAppend) {
        let ForwardedAppend { node, call, append, receipt } = request;
        let Append { range, sub_batches } = append;
        self.peer_calls.insert((node, call), PeerCall { range, outcomes: vec![None; sub_batches.len()] });
        let pipeline = Pipeline { sender: node, range };
        let mut refused = None;
        for (index, sub_batch) in (0..).zip(sub_batches) {
            let requester = Requester::Peer { node, call, index };
            let origin = Origin { requester, receipt: receipt.for_forwarded(&sub_batch) };
            probe!(
                "write: a forwarded sub-batch follows one that did not fit",
                refused == Some(Refusal::Overloaded)
            );
            // After one refusal, refuse the rest too, so that the sender can retry them in order.
            let accepted = match refused {
                Some(refusal) => Err(refusal),
                None if !self.stopped_pipelines.admits(pipeline, &sub_batch) => Err(Refusal::Unavailable),
                None => self.accept_forwarded_sub_batch(ctx, origin, range, sub_batch),
            };
            if let Err(refusal) = accepted {
                refused = Some(refusal);
                self.record_outcome(ctx, (node, call), index, Outcome::NotStored(refusal));
            }
            self.drain(ctx);
        }
    }

    fn accept_forwarded_sub_batch(
        &mut self,
        ctx: &mut Context,
        Origin { requester, receipt }: Origin,
        range: RangeId,
        sub_batch: ForwardedSubBatch,
    ) -> Result<(), Refusal> {
        let ForwardedSubBatch {
            count,
            crc,
            records,
            encoding,
            sequence,
            user,
            transaction,
            import,
            acks,
            ..
        } = sub_batch;
        if !ctx.rt.is_serving() {
            return Err(Refusal::NotPrimary { hint: None });
        }
        if !ctx.serves_topic(range.topic) {
            return Err(Refusal::Unavailable);
        }
        let vnode = ctx.meta.state_for(range.topic);
        let missing = || if vnode.is_range_removed(range) { Refusal::Sealed } else { Refusal::NoSuchTopic };
        let entry = vnode.range(range).ok_or_else(missing)?;
        if entry.state != RangeState::Active {
            probe!("write: a sub-batch is forwarded to a retired range");
            return Err(Refusal::Sealed);
        }
        let primary = vnode.active_segment(range).and_then(|(_, active)| active.replicas.first().copied());
        if primary.is_some_and(|primary| primary != ctx.rt.config.node) {
            probe!("write: a sub-batch is forwarded to a former primary");
            return Err(Refusal::NotPrimary { hint: primary });
        }
        if primary.is_none() && placement::declines_primary(ctx, range) {
            // With an automatic assignment, a hint means only that the two nodes are at different points of a move.
            let is_automatic = assignments::automatic(&ctx.meta, range).is_some();
            let hint = (!is_automatic).then(|| placement::preferred_primary(ctx, range));
            return Err(Refusal::NotPrimary { hint });
        }
        if primary.is_none() && self.ranges.get(range).is_some_and(|writer| writer.is_yielding(ctx)) {
            // After `NotPrimary`, the sender would avoid this node for all its ranges.
            return Err(Refusal::Unavailable);
        }
        // Replicas will store this checksum. A mismatch means that the records were corrupted after leaving
        // the client.
        let (records, actual_crc) = records.into_parts();
        if actual_crc != crc {
            return Err(Refusal::Unavailable);
        }
        let records = Records {
            records,
            encoding,
            count,
            crc,
            sequence,
            user,
            sample: None,
            transaction,
            import,
            acks,
        };
        let request = PendingAppend { requester, records, receipt };
        if request.is_abandoned(&mut ctx.rt, range, Stage::Routing) {
            return Err(Refusal::Unavailable);
        }
        self.admission.admit(requester, count, request.bytes()).map_err(|_| Refusal::Overloaded)?;
        self.ranges.append(ctx, range, request);
        Ok(())
    }

    pub(crate) fn on_forwarded_result(
        &mut self,
        ctx: &mut Context,
        caller: (NodeId, CallId),
        index: u32,
        result: Result<Appended, Failure>,
    ) {
        let outcome = match result {
            Ok(Appended { count, batches }) => Outcome::Stored { count, batches },
            Err(Failure { cause, outcome }) => {
                assert_eq!(outcome, cause.outcome(), "only its sender splits a forwarded sub-batch");
                to_peer_outcome(cause)
            }
        };
        self.record_outcome(ctx, caller, index, outcome);
    }

    /// Records the outcome of one forwarded sub-batch and responds to the peer once all are known.
    fn record_outcome(&mut self, ctx: &mut Context, caller: (NodeId, CallId), index: u32, outcome: Outcome) {
        let PeerCall { range, outcomes } =
            self.peer_calls.get_mut(&caller).expect("a call stays open until its last outcome");
        if matches!(outcome, Outcome::NotStored(refusal) if refusal.is_retried()) {
            self.stopped_pipelines.stop(ctx.rt.now, Pipeline { sender: caller.0, range: *range });
        }
        let earlier = outcomes[index as usize].replace(outcome);
        assert!(earlier.is_none(), "a forwarded sub-batch has exactly one outcome");
        if outcomes.iter().all(Option::is_some) {
            let outcomes = outcomes.drain(..).flatten().collect();
            self.peer_calls.remove(&caller);
            ctx.rt.respond(caller.0, caller.1, peer::Message::AppendReply(AppendReply(outcomes)));
        }
    }
}

fn to_peer_outcome(cause: Error) -> Outcome {
    let refusal = match cause {
        Error::Storage => return Outcome::Unknown(UnknownOutcome::Storage),
        Error::Timeout | Error::NoQuorum => return Outcome::Unknown(UnknownOutcome::Timeout),
        Error::NotEnoughReplicasAfterAppend => return Outcome::Unknown(UnknownOutcome::NotEnoughReplicas),
        Error::NotEnoughReplicas => Refusal::NotEnoughReplicas,
        Error::NoSuchTopic => Refusal::NoSuchTopic,
        Error::Unroutable => Refusal::Sealed,
        Error::Overloaded => Refusal::Overloaded,
        Error::TableFull => Refusal::TableFull,
        Error::TooLarge => Refusal::Unroutable,
        Error::Unavailable | Error::Migrating => Refusal::Unavailable,
        Error::ProducerForgotten => Refusal::ProducerForgotten,
        Error::ClockAhead(now_ms) => Refusal::ClockAhead { now_ms },
        Error::Transaction(refusal) => Refusal::Transaction(refusal),
        Error::Fenced => Refusal::Fenced,
        Error::OutOfOrder => Refusal::OutOfOrder,
        Error::WrongSequence => Refusal::WrongSequence,
        Error::InsufficientDomains => Refusal::InsufficientDomains,
    };
    assert_eq!(
        cause.outcome(),
        crate::api::append::Outcome::NotStored,
        "only what is certainly not stored is refused"
    );
    Outcome::NotStored(refusal)
}
