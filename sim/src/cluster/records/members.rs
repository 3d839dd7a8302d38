//! Runs the Rust client's stream consumer as the members of one group, whose applications stall and crash.
//!
//! Together, the applications must get every record at least once, and those of a key in order without gaps.
//! That fails if a member commits what its application has not received. The `groups` world checks the
//! broker's side, with clients that do what this one never would.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};
use std::time::Duration;

use client::consumer::{Config, Inbox, Member, Message, Outage, Stream};
use client::{Error, Event};
use rand::Rng;
use types::{Instant, limits};

use super::model::{Progress, record_label};
use super::sockets::{Client, Socket, check_error};
use crate::cluster::world::World;
use crate::invariants::Violation;

#[derive(Default)]
pub(super) struct Members {
    /// How many should be running.
    count: usize,
    topic: usize,
    running: BTreeMap<usize, Consumer>,
    /// What the applications have received.
    progress: Progress,
}

struct Consumer {
    member: Member,
    inbox: Inbox,
    joined: Option<(Socket, Stream)>,
    join_at: Instant,
    /// The application takes no event before this time.
    busy_until: u64,
}

impl Members {
    pub(super) fn new(count: usize, topic: usize) -> Self {
        Self { count, topic, ..Self::default() }
    }
}

impl World {
    /// Lets each application take one event. The ticks also serve as the members' timers.
    pub(super) fn members_tick(&mut self) -> Result<(), Violation> {
        for index in 0..self.records.members.count {
            let super::Records { members, rng, model, topics, .. } = &mut self.records;
            let consumer = members.running.entry(index).or_insert_with(|| Consumer {
                member: Member::new(Outage::new(Duration::MAX, rng.random())),
                inbox: Inbox::new(Config {
                    group: Some("applications".into()),
                    member: Some(format!("m{index}").into()),
                    max: [5, 100][rng.random_range(0..2)],
                    window: rng.random_bool(0.5).then_some(20),
                    ..Config::new(&topics[members.topic])
                }),
                joined: None,
                join_at: Instant(0),
                busy_until: 0,
            });
            match if self.healing { u32::MAX } else { rng.random_range(0..1000) } {
                0..2 => self.stop_member(index),
                2..30 => consumer.busy_until = self.clock.now + rng.random_range(0..2_000_000),
                _ if self.clock.now < consumer.busy_until => {}
                _ => match consumer.inbox.poll(Waker::noop()) {
                    Poll::Ready(Some(Ok(Event::Records(records)))) => {
                        for record in records.iter() {
                            let (_, is_repeated) =
                                model.read_for_group(members.topic, &mut members.progress, &record)?;
                            self.summary.delivered += 1;
                            self.summary.redelivered += u64::from(is_repeated);
                        }
                    }
                    Poll::Ready(Some(Ok(event))) => self.clock.log(|| format!("member {index}: {event}")),
                    Poll::Ready(_) => self.stop_member(index),
                    Poll::Pending => {}
                },
            }
            self.run_member(index)?;
        }
        Ok(())
    }

    fn stop_member(&mut self, index: usize) {
        if let Some((socket, _)) =
            self.records.members.running.remove(&index).and_then(|stopped| stopped.joined)
        {
            self.break_socket(socket);
        }
    }

    pub(super) fn run_member(&mut self, index: usize) -> Result<(), Violation> {
        let Some(mut consumer) = self.records.members.running.remove(&index) else { return Ok(()) };
        let (client, now) = (Client::Member(index), Instant(self.clock.now));
        if consumer.joined.is_none()
            && consumer.join_at <= now
            && let Some(node) = self.random_serving_node()
        {
            self.records.sockets.drop_broken(client);
            let stream = self.with_link((client, node), |link| Stream::open(link, &mut consumer.inbox, now));
            consumer.joined = Some(((client, node), stream));
        }
        if let Err(error) = self.exchange(&mut consumer, now)
            && let Some((socket, _)) = consumer.joined.take()
        {
            self.clock.log(|| format!("member {index} loses its stream: {error}"));
            check_error(client, &error)?;
            self.break_socket(socket);
            let retry = consumer.member.on_failure(error, &mut consumer.inbox, now);
            consumer.join_at =
                now.plus(retry.map_err(|error| consumer.inbox.fail(error)).unwrap_or(Duration::MAX));
        }
        self.records.members.running.insert(index, consumer);
        Ok(())
    }

    fn exchange(&mut self, consumer: &mut Consumer, now: Instant) -> Result<(), Error> {
        let Consumer { member, inbox, joined: Some((socket, stream)), .. } = consumer else { return Ok(()) };
        while let Some(received) = self.receive(*socket)? {
            member.on_message(stream, Message::decode(received, limits::FRAME_BYTES_MAX)?, inbox, now)?;
        }
        self.with_link(*socket, |link| {
            stream.poll(link, inbox, now);
            stream.on_timer(link, now)
        })
    }

    /// Waits until the applications have every record, and stops them.
    pub(super) fn heal_members(&mut self) -> Result<(), Violation> {
        self.wait_for(|world| {
            let Members { count, topic, progress, .. } = &world.records.members;
            let missing = world.records.model.required(*topic).difference(&progress.seen).next();
            Ok(missing
                .filter(|_| *count > 0)
                .map(|id| format!("no member has received {}", record_label(*id))))
        })?;
        (0..std::mem::take(&mut self.records.members.count)).for_each(|index| self.stop_member(index));
        Ok(())
    }
}
