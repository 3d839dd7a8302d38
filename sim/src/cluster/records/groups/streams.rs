//! Streaming consumers, which acknowledge pushes in batches, stall, close or lose their stream, and reopen it
//! on any node.
//!
//! Pushed pages go through the usual group checks. This module also checks that pushes respect the window and
//! that each is written before the next is sent (INV-51).

use std::collections::VecDeque;

use broker::{Event, Fetched, Request, RequestId};
use types::NodeId;

use super::ConsumerOp;
use super::checker::{Page, Responder};
use crate::cluster::records::RequestKind;
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

/// Maximum number of unacknowledged records.
pub(super) const WINDOW: u32 = 150;

/// An open stream.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) id: RequestId,
    /// The node as of the stream's opening. The stream continues from its initial position regardless of
    /// later commits.
    responder: Responder,
    /// Unacknowledged pages.
    pages: VecDeque<Page>,
    /// The last push has not been written to the socket yet.
    is_writing: bool,
}

impl Stream {
    pub(super) fn new(id: RequestId, responder: Responder) -> Self {
        Self { id, responder, pages: VecDeque::new(), is_writing: false }
    }

    fn unacked(&self) -> u32 {
        u32::try_from(self.pages.iter().map(|page| page.record_ids.len()).sum::<usize>()).unwrap_or(u32::MAX)
    }

    /// Acknowledges `count` records and returns the last page covered, whose cursor is the one committed.
    pub(super) fn acknowledge(&mut self, count: u32) -> Option<Page> {
        let remaining = self.unacked().saturating_sub(count);
        let mut last = None;
        while self.unacked() > remaining {
            last = self.pages.pop_front();
        }
        last
    }
}

impl World {
    /// Runs the next action of a streaming consumer that has no request in flight.
    pub(super) fn stream_tick(&mut self, index: usize, roll: u32) -> Result<(), Violation> {
        let groups = &mut self.records.groups;
        let is_draining = self.records.is_draining;
        let Some(stream) = &mut groups.consumers[index].stream else {
            let op = if groups.is_leaving { ConsumerOp::Describe } else { ConsumerOp::OpenStream };
            return self.send_consumer_op(index, op);
        };
        let node = stream.responder.node;
        let id = stream.id;
        if self.clock.now < self.nodes[&node].paused_until {
            return Ok(());
        }
        let count = stream.unacked();
        if std::mem::take(&mut stream.is_writing) {
            self.step(node, Event::Pushed { stream: id })?;
        }
        match roll {
            0..70 if count > 0 => self.send_stream_op(index, ConsumerOp::Ack(count)),
            92..95 if !is_draining => {
                self.pause_consumer(index);
                Ok(())
            }
            95..97 if !is_draining => self.send_stream_op(index, ConsumerOp::CloseStream),
            97 if !is_draining => self.crash_consumer(index),
            _ if is_draining && count == 0 => self.send_consumer_op(index, ConsumerOp::Describe),
            _ => Ok(()),
        }
    }

    /// Sends an acknowledgement or a close to the stream's node.
    pub(super) fn send_stream_op(&mut self, index: usize, op: ConsumerOp) -> Result<(), Violation> {
        let consumer = &mut self.records.groups.consumers[index];
        let Some(open) = &consumer.stream else { return Ok(()) };
        let node = open.responder.node;
        let stream = open.id.number;
        let request = match op {
            ConsumerOp::Ack(count) => Request::AckStream {
                stream,
                cursor: open.clone().acknowledge(count).map(|page| page.cursor),
                count,
                held_ms: 0,
            },
            _ => Request::CloseStream { stream },
        };
        consumer.in_flight = true;
        self.send_record_request(node, RequestKind::Group { consumer: index, op }, 0, request)
    }

    /// Tells the node that the stream's connection has closed.
    pub(super) fn disconnect_stream(&mut self, stream: &Stream) -> Result<(), Violation> {
        self.step(stream.responder.node, Event::Disconnected(stream.id.connection))
    }

    fn consumer_of_stream(&self, id: RequestId) -> Option<usize> {
        let mut consumers = self.records.groups.consumers.iter();
        consumers.position(|consumer| consumer.stream.as_ref().is_some_and(|stream| stream.id == id))
    }

    /// Checks a push and its flow control.
    pub(in crate::cluster) fn on_push(&mut self, id: RequestId, fetched: &Fetched) -> Result<(), Violation> {
        let index = self
            .consumer_of_stream(id)
            .ok_or_else(|| Violation::new("REPLY", format!("a push for {id:?}, which is not open")))?;
        self.clock.log(|| {
            format!(
                "consumer {index} receives a push of {} records, next cursor {:?}",
                fetched.count,
                types::cursor::Cursor::decode(&fetched.cursor)
            )
        });
        let mut stream =
            self.records.groups.consumers[index].stream.take().expect("the consumer was found by its stream");
        self.on_consumer_page(index, fetched, stream.responder)?;
        let consumer = &mut self.records.groups.consumers[index];
        stream.pages.extend(consumer.page.take());
        let is_early = std::mem::replace(&mut stream.is_writing, true);
        ensure(!is_early && stream.unacked() <= WINDOW, "INV-51", || {
            format!("a push to consumer {index} violates flow control")
        })?;
        consumer.stream = Some(stream);
        self.summary.pushes += 1;
        Ok(())
    }

    pub(in crate::cluster) fn on_stream_ended(&mut self, id: RequestId) -> Result<(), Violation> {
        let index = self
            .consumer_of_stream(id)
            .ok_or_else(|| Violation::new("INV-5", format!("{id:?} ended but was not open")))?;
        self.clock.log(|| format!("the stream of consumer {index} ends"));
        self.records.groups.consumers[index].stream = None;
        Ok(())
    }

    /// Drops the streams of a crashed node.
    pub(in crate::cluster::records) fn drop_streams(&mut self, node: NodeId) {
        for consumer in &mut self.records.groups.consumers {
            consumer.stream.take_if(|stream| stream.responder.node == node);
        }
    }
}
