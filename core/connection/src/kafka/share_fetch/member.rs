//! What a fetch does for the sake of its member's other sessions, which are with other nodes.
//!
//! librdkafka asks one node at a time. Its fetch therefore also watches the member's other partitions, and ends when
//! they have a record.
//!
//! The other clients ask all nodes at once, and hide what their application has not polled. In an ordered group
//! they get one batch at a time. A topic's leader sees to that within its topic. Across topics, a fetch first locks its
//! records and then asks the other leaders, so of two simultaneous fetches at least one sees the other. It gives its
//! records back then. If each sees the other, the one with the lower topic holds on for a moment.

use std::time::Duration;

use interface::api::kafka::share::{
    Acquire, Acquired, Action, Item, Partition, Purpose, Reply, Request, Settlement, Sharing, Turn, Wanted,
};
use interface::api::kafka::share_groups::Topic;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicId};

use super::Call;
use super::session::Session;

/// The acquire mode `record_limit`, in which Java too asks one node at a time.
const RECORD_LIMIT: i8 = 1;
/// How long a session relies on the assignment that it has looked up.
const ASSIGNMENT_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a fetch keeps its records while a simultaneous one gives its own back.
const HOLD_ON: Duration = Duration::from_millis(100);

/// How the client of a session fetches, and from which topics.
#[derive(Default)]
pub(super) struct Habits {
    asks_in_series: bool,
    takes_turns: bool,
    assignment: Vec<Topic>,
    looked_up_at: Option<Instant>,
}

/// Call before a fetch that asks for records.
pub(super) async fn learn_habits(cx: &Call, session: &mut Session, acquire_mode: i8) {
    let is_librdkafka = cx.state(|state| state.is_librdkafka);
    let habits = &mut session.habits;
    habits.asks_in_series = is_librdkafka || acquire_mode == RECORD_LIMIT;
    habits.takes_turns = session.is_ordered && !is_librdkafka;
    let is_fresh = habits.looked_up_at.is_some_and(|at| cx.now().since(at) < ASSIGNMENT_AGE_MAX);
    if is_fresh || !(habits.asks_in_series || habits.takes_turns) {
        return;
    }
    if let Ok(Reply::Assignment(topics)) = cx.send(Request::Assignment(session.member.clone())).await {
        habits.assignment = topics;
    }
    habits.looked_up_at = Some(cx.now());
}

/// One partition of each of the member's topics, which the node must have resolved.
pub(super) fn assigned_topics(session: &Session) -> Vec<Partition> {
    session.habits.assignment.iter().map(|topic| Partition { topic: topic.id, number: 0 }).collect()
}

/// For a request for records.
pub(super) fn sharing(cx: &Call, session: &Session) -> Sharing {
    let mut elsewhere = Vec::new();
    for topic in session.habits.assignment.iter().filter(|_| session.habits.asks_in_series) {
        let is_elsewhere = |number: &u32| !session.fetches(Partition { topic: topic.id, number: *number });
        let wanted =
            Wanted { topic: topic.id, partitions: (0..topic.partitions).filter(is_elsewhere).collect() };
        if !wanted.partitions.is_empty() {
            elsewhere.push(wanted);
        }
    }
    Sharing {
        elsewhere,
        turn: session.habits.takes_turns.then(|| turn(cx, session, Purpose::Take)),
        needs_leader: cx.state(|state| state.is_librdkafka),
    }
}

/// Returns whether a fetch may go on to lock records. It would be in vain while the session has a job of another topic.
pub(super) async fn await_own_jobs(cx: &Call, session: &Session, deadline: Instant) -> bool {
    let topics = other_topics(session, &SortedSet::new());
    if topics.len() < 2 || session.holding_since().is_none() {
        return true;
    }
    busy_topics(cx, session, topics, Purpose::Await, deadline.since(cx.now())).await.is_empty()
}

/// The topics on which the member has another batch than `acquired`, which must be given back if there are any.
pub(super) async fn rivals(cx: &Call, session: &Session, acquired: &Acquired) -> Vec<TopicId> {
    let locked: SortedSet<TopicId> = acquired.locked.iter().map(|locked| locked.topic).collect();
    let busy =
        busy_topics(cx, session, other_topics(session, &locked), Purpose::Confirm, Duration::ZERO).await;
    if busy.iter().min() < locked.first() {
        return busy;
    }
    busy_topics(cx, session, busy, Purpose::Confirm, HOLD_ON).await
}

/// Gives `acquired` back, and waits until the member has no batch of `rivals`. Returns whether time is left then.
pub(super) async fn give_way(
    cx: &Call,
    session: &Session,
    acquired: &Acquired,
    rivals: Vec<TopicId>,
    deadline: Instant,
) -> bool {
    let mut unused: SortedMap<TopicId, Vec<Settlement>> = SortedMap::new();
    for locked in &acquired.locked {
        let items =
            locked.stretches.iter().map(|it| Item { start: it.start, end: it.end, action: Action::Return });
        let settlement =
            Settlement { partition: locked.readable.partition, span: None, items: items.collect() };
        unused.entry(locked.topic).or_default().push(settlement);
    }
    _ = cx.send(Request::Conclude { member: session.member.clone(), unused }).await;
    let busy = busy_topics(cx, session, rivals, Purpose::Await, deadline.since(cx.now())).await;
    busy.is_empty() && cx.now() < deadline
}

fn other_topics(session: &Session, own: &SortedSet<TopicId>) -> Vec<TopicId> {
    let topics = session.habits.assignment.iter().map(|topic| topic.id);
    topics.filter(|topic| session.habits.takes_turns && !own.contains(topic)).collect()
}

/// Those that are still busy after `wait`. A topic that cannot be reached must not stop the others, and counts as free.
async fn busy_topics(
    cx: &Call,
    session: &Session,
    topics: Vec<TopicId>,
    purpose: Purpose,
    wait: Duration,
) -> Vec<TopicId> {
    if topics.is_empty() {
        return topics;
    }
    let request = Acquire {
        member: session.member.clone(),
        topics: topics.into_iter().map(|topic| Wanted { topic, partitions: [].into() }).collect(),
        records_max: 1,
        wait,
        sharing: Sharing { turn: Some(turn(cx, session, purpose)), ..Sharing::default() },
    };
    match cx.send(Request::Acquire(request)).await {
        Ok(Reply::Acquired(acquired)) => acquired.busy,
        _ => Vec::new(),
    }
}

fn turn(cx: &Call, session: &Session, purpose: Purpose) -> Turn {
    Turn { purpose, holding_for: session.holding_since().map(|at| cx.now().since(at)) }
}
