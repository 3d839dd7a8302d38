//! Consumers that have records pushed, by any node: they acknowledge some pushes at a time, stop for long, close their
//! stream or lose it, and open another elsewhere.
//!
//! What they are given is judged like every page of their group; here, that it stays within the window, and that one
//! push is written before the next comes (INV-51).

use std::collections::VecDeque;

use broker::{Event, Fetched, Request, RequestId};
use types::NodeId;

use super::What;
use super::judge::{Page, View};
use crate::cluster::records::Asked;
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

/// Records that may be pushed and not credited.
pub(super) const WINDOW: u32 = 150;

/// An open stream.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) id: RequestId,
    /// As of its opening: it goes on from where it began, whatever its node learns later.
    view: View,
    /// Pushed and not credited.
    pages: VecDeque<Page>,
    /// Its last push is not written yet.
    is_writing: bool,
}

impl Stream {
    pub(super) fn new(id: RequestId, view: View) -> Self {
        Self { id, view, pages: VecDeque::new(), is_writing: false }
    }

    fn uncredited(&self) -> u32 {
        u32::try_from(self.pages.iter().map(|page| page.names.len()).sum::<usize>()).unwrap_or(u32::MAX)
    }

    /// So many records were acknowledged; gives the page whose cursor that committed.
    pub(super) fn credited(&mut self, count: u32) -> Option<Page> {
        let (left, mut last) = (self.uncredited().saturating_sub(count), None);
        while self.uncredited() > left {
            last = self.pages.pop_front();
        }
        last
    }
}

impl World {
    /// A consumer that waits for no answer does something.
    pub(super) fn stream_on(&mut self, at: usize, roll: u32) -> Result<(), Violation> {
        let (groups, is_over) = (&mut self.records.groups, self.records.is_over);
        let Some(stream) = &mut groups.consumers[at].stream else {
            let what = if groups.is_ending { What::Describe } else { What::Open };
            return self.ask_as(at, what);
        };
        let (node, id) = (stream.view.node, stream.id);
        if self.now < self.nodes[&node].paused_until {
            return Ok(());
        }
        let count = stream.uncredited();
        if std::mem::take(&mut stream.is_writing) {
            self.step(node, Event::Pushed { stream: id })?;
        }
        match roll {
            0..70 if count > 0 => self.ask_of_stream(at, What::Ack(count)),
            92..95 if !is_over => {
                self.consumer_sleeps(at);
                Ok(())
            }
            95..97 if !is_over => self.ask_of_stream(at, What::Close),
            97 if !is_over => self.consumer_crashes(at),
            _ if is_over && count == 0 => self.ask_as(at, What::Describe),
            _ => Ok(()),
        }
    }

    /// Acknowledges or closes.
    pub(super) fn ask_of_stream(&mut self, at: usize, what: What) -> Result<(), Violation> {
        let consumer = &mut self.records.groups.consumers[at];
        let Some(open) = &consumer.stream else { return Ok(()) };
        let (node, stream) = (open.view.node, open.id.number);
        let request = match what {
            What::Ack(count) => Request::AckStream {
                stream,
                cursor: open.clone().credited(count).map(|page| page.cursor),
                count,
            },
            _ => Request::CloseStream { stream },
        };
        consumer.waits = true;
        self.ask_for(node, Asked::Group { consumer: at, what }, 0, request)
    }

    /// The connection of a stream is closed.
    pub(super) fn stream_gone(&mut self, stream: &Stream) -> Result<(), Violation> {
        self.step(stream.view.node, Event::Gone(stream.id.connection))
    }

    fn streaming(&self, id: RequestId) -> Option<usize> {
        let mut consumers = self.records.groups.consumers.iter();
        consumers.position(|consumer| consumer.stream.as_ref().is_some_and(|stream| stream.id == id))
    }

    /// A node pushes.
    pub(in crate::cluster) fn pushed(&mut self, id: RequestId, fetched: &Fetched) -> Result<(), Violation> {
        let at = self
            .streaming(id)
            .ok_or_else(|| Violation::new("ANSWER", format!("a push for {id:?}, which is not open")))?;
        self.say(|| {
            format!(
                "consumer {at} is pushed {} records, then {:?}",
                fetched.count,
                types::cursor::Cursor::decode(&fetched.cursor)
            )
        });
        let mut stream = self.records.groups.consumers[at].stream.take().expect("it was found by it");
        self.consumer_given(at, fetched, stream.view)?;
        let consumer = &mut self.records.groups.consumers[at];
        stream.pages.extend(consumer.page.take());
        let is_early = std::mem::replace(&mut stream.is_writing, true);
        ensure(!is_early && stream.uncredited() <= WINDOW, "INV-51", || {
            format!("consumer {at} is pushed more than it has room for")
        })?;
        consumer.stream = Some(stream);
        self.summary.pushes += 1;
        Ok(())
    }

    /// A node ends a stream.
    pub(in crate::cluster) fn stream_ended(&mut self, id: RequestId) -> Result<(), Violation> {
        let at = self
            .streaming(id)
            .ok_or_else(|| Violation::new("INV-5", format!("{id:?} ends, and is not open")))?;
        self.say(|| format!("the stream of consumer {at} ends"));
        self.records.groups.consumers[at].stream = None;
        Ok(())
    }

    /// A process is gone, and its streams with it.
    pub(in crate::cluster::records) fn streams_lost(&mut self, node: NodeId) {
        for consumer in &mut self.records.groups.consumers {
            consumer.stream.take_if(|stream| stream.view.node == node);
        }
    }
}
