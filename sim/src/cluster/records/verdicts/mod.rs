//! Scenarios that hold a state steady, and then ask every node to explain it. [`crate::invariants::verdicts`] has
//! the rules.

mod faults;
mod groups;

use std::time::Duration;

use broker::test_hooks::TestHooks;
use broker::{Config, ConnectionId, Event, Reply, Request, RequestId};
use types::NodeId;
use types::collections::SortedMap;
use wire::Payload;
use wire::request::Subject;
use wire::response::Explanation;

use super::{TIMEOUT, topic_name};
use crate::cluster::client::Op;
use crate::cluster::node::ADMIN;
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

pub use faults::steady_fault;
pub use groups::steady_groups;

const SECOND: u64 = 1_000_000;
/// The first of the connections that these scenarios use.
const CONNECTION: u64 = 90;

type Checked = Result<(), Violation>;

#[derive(Default)]
pub(super) struct Verdicts {
    /// Whether groups are measured five times as often as by default, which makes a run as much shorter.
    is_scaled: bool,
    replies: SortedMap<RequestId, Option<Reply>>,
}

impl Verdicts {
    pub(super) fn configure(&self, config: &mut Config) {
        if self.is_scaled {
            (config.lag.interval, config.lag.stall_after) =
                (config.lag.interval / 5, config.lag.stall_after / 5);
        }
    }

    /// Returns whether the reply is to one of these scenarios' requests.
    pub(super) fn take_reply(&mut self, id: RequestId, reply: &Reply) -> bool {
        self.replies.get_mut(&id).map(|slot| *slot = Some(reply.clone())).is_some()
    }
}

impl World {
    /// Boots the cluster, and creates a topic with the empty ranges 1 and 2.
    fn set_up_two_ranges(&mut self) -> Checked {
        let settings = self.records.settings.as_mut().expect("the world has records");
        (settings.split_rate, settings.audit_one_in, settings.group_commit) = (None, 500, (None, None));
        settings.follower_lag_max = Duration::from_secs(10);
        (settings.flush_bytes, settings.open_replicas_max, settings.preallocate_bytes) =
            (u64::MAX, 64, (0, 0));
        self.boot_all();
        self.wait(Self::convergence_blocker)?;
        self.create_missing_topics()?;
        let split = wire::Request::SplitRange { topic: Some(topic_name(0).into()), range: 0 };
        self.send_request(self.ids()[0], Op::Split(topic_name(0)), Request::Wire(split))?;
        self.wait(|world| {
            (!world.clients.is_idle() || world.pipeline_ranges().len() != 2).then(|| "no split".into())
        })
    }

    /// Sends a request on the connection with this index, and waits for the reply.
    fn call_and_wait(
        &mut self,
        via: NodeId,
        connection: usize,
        request: impl Into<Request>,
    ) -> Result<Reply, Violation> {
        let id = RequestId {
            connection: ConnectionId(CONNECTION + connection as u64),
            number: self.next_number(),
        };
        let session = self.process(via).node.session(ADMIN);
        let deadline = self.clock.now + TIMEOUT;
        self.records.verdicts.replies.insert(id, None);
        self.step(via, Event::Request { id, session, request: request.into() })?;
        while self.records.verdicts.replies[&id].is_none() {
            ensure(self.clock.now < deadline, "INV-5", || format!("node {via} did not reply to {id:?}"))?;
            self.run_until(self.clock.now + 1000)?;
        }
        let reply = self.records.verdicts.replies.remove(&id).flatten().expect("awaited above");
        self.clock.log(|| format!("node {via} replies to {id:?}: {reply:?}"));
        Ok(reply)
    }

    fn explain(&mut self, via: NodeId, subject: Subject) -> Result<Explanation, Violation> {
        match self.call_and_wait(via, 0, wire::Request::Explain(subject.clone()))? {
            Reply::Ok(Payload::Explanation(explanation)) => Ok(*explanation),
            reply => Err(unexpected(&(via, subject), &reply)),
        }
    }
}

fn unexpected(request: &impl std::fmt::Debug, reply: &Reply) -> Violation {
    Violation::new("SCENARIO", format!("{request:?} got {reply:?}"))
}
