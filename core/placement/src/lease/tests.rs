//! Unit tests of the lease holder, and a model of several nodes competing with process pauses and late or
//! lost replies.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn timing() -> Timing {
    Timing::new(ms(15), ms(10), ms(2)).unwrap()
}

fn at(ms: u64) -> Instant {
    Instant(ms * 1000)
}

fn tick(holder: &mut LeaseHolder, now: u64) -> Vec<Action> {
    let mut actions = Vec::new();
    holder.tick(at(now), &mut actions);
    actions
}

fn deliver(holder: &mut LeaseHolder, now: u64, attempt: u64, reply: LeaseReply) -> Vec<Action> {
    let mut actions = Vec::new();
    holder.on_reply(at(now), Attempt(attempt), reply, &mut actions);
    actions
}

const ONE: FenceToken = FenceToken(1);
const TWO: FenceToken = FenceToken(2);

#[test]
fn timing_must_be_strictly_decreasing() {
    for (duration, deadline, retry) in [(10, 10, 2), (15, 2, 2), (15, 10, 0), (9, 10, 2), (15, 1, 2)] {
        assert!(Timing::new(ms(duration), ms(deadline), ms(retry)).is_err());
    }
    let default = Timing::default();
    assert_eq!(Timing::new(default.duration, default.renew_deadline, default.retry_period), Ok(default));
}

#[test]
fn renewal_counts_from_send_time() {
    let mut holder = LeaseHolder::new(timing(), at(0));
    assert_eq!(tick(&mut holder, 0), [Action::Acquire(Attempt(0))]);
    assert_eq!(tick(&mut holder, 1), []);
    // The reply takes 9 ms of the 10 ms deadline.
    assert_eq!(deliver(&mut holder, 9, 0, LeaseReply::Granted(ONE)), [Action::Acquired(ONE)]);
    assert_eq!((holder.fence(at(9)), holder.fence(at(10))), (Some(ONE), None));
    assert_eq!(holder.wake_at(), at(2), "the next attempt is due");
    assert_eq!(tick(&mut holder, 9), [Action::Acquire(Attempt(1))]);
    assert_eq!(deliver(&mut holder, 10, 1, LeaseReply::Granted(ONE)), []);
    assert_eq!(holder.fence(at(18)), Some(ONE));
}

#[test]
fn late_grant_does_not_confer_the_lease() {
    let mut holder = LeaseHolder::new(timing(), at(0));
    tick(&mut holder, 0);
    let late = deliver(&mut holder, 10, 0, LeaseReply::Granted(ONE));
    assert_eq!(late, [Action::Acquired(ONE), Action::Lost(ONE)]);
    assert_eq!(holder.fence(at(10)), None);
    // The reply to a superseded attempt is ignored.
    assert_eq!(tick(&mut holder, 10), [Action::Acquire(Attempt(1))]);
    assert_eq!(tick(&mut holder, 20), [Action::Acquire(Attempt(2))]);
    assert_eq!(deliver(&mut holder, 21, 1, LeaseReply::Granted(ONE)), []);
    assert_eq!(holder.fence(at(21)), None);
}

#[test]
fn isolated_holder_gives_up_at_the_renewal_deadline() {
    let mut holder = LeaseHolder::new(timing(), at(0));
    tick(&mut holder, 0);
    deliver(&mut holder, 0, 0, LeaseReply::Granted(ONE));
    let mut attempt = 1;
    let mut lost = None;
    for now in 1..15 {
        for action in tick(&mut holder, now) {
            match action {
                Action::Acquire(sent) => {
                    assert_eq!(sent, Attempt(attempt));
                    assert_eq!(deliver(&mut holder, now, attempt, LeaseReply::Unreachable), []);
                    attempt += 1;
                }
                Action::Lost(fence) => lost = Some((now, fence)),
                Action::Release(_) | Action::Acquired(_) => panic!("{action:?}"),
            }
        }
    }
    assert_eq!((lost, attempt), (Some((10, ONE)), 8), "one attempt every 2 ms");
}

#[test]
fn lease_is_lost_immediately_when_another_node_holds_it() {
    let mut holder = LeaseHolder::new(timing(), at(0));
    tick(&mut holder, 0);
    deliver(&mut holder, 0, 0, LeaseReply::Granted(ONE));
    tick(&mut holder, 2);
    assert_eq!(deliver(&mut holder, 2, 1, LeaseReply::HeldByOther), [Action::Lost(ONE)]);
    tick(&mut holder, 4);
    assert_eq!(deliver(&mut holder, 4, 2, LeaseReply::Granted(TWO)), [Action::Acquired(TWO)]);
    tick(&mut holder, 6);
    let changed = deliver(&mut holder, 6, 3, LeaseReply::Granted(FenceToken(4)));
    assert_eq!(changed, [Action::Lost(TWO), Action::Acquired(FenceToken(4))]);
    let mut actions = Vec::new();
    holder.release(at(7), &mut actions);
    assert_eq!(actions, [Action::Lost(FenceToken(4)), Action::Release(FenceToken(4))]);
    assert_eq!((holder.fence(at(7)), tick(&mut holder, 8), holder.wake_at()), (None, vec![], at(9)));
    // The next attempt overtakes the release, so the old token is granted again and must be released again.
    tick(&mut holder, 9);
    let again = deliver(&mut holder, 9, 4, LeaseReply::Granted(FenceToken(4)));
    assert_eq!((again, holder.fence(at(9))), (vec![Action::Release(FenceToken(4))], None));
}

/// A model of the replicated lease state.
#[derive(Default)]
struct Lease {
    holder: Option<usize>,
    fence: u64,
    renewals: u64,
}

impl Lease {
    /// `expired` is the renewal that the candidate has observed for a full lease duration.
    fn acquire(&mut self, candidate: usize, expired: Option<u64>) -> LeaseReply {
        let free = self.holder.is_none() || expired == Some(self.renewals);
        if self.holder != Some(candidate) {
            if !free {
                return LeaseReply::HeldByOther;
            }
            (self.holder, self.fence) = (Some(candidate), self.fence + 1);
        }
        self.renewals += 1;
        LeaseReply::Granted(FenceToken(self.fence))
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Time advances on all nodes. Paused nodes do not tick.
    Advance(u64),
    /// Pauses or resumes a node.
    Pause(usize),
    /// The lease state applies a node's request.
    Apply(usize),
    /// A node receives its reply, or an RPC failure.
    Deliver(usize, bool),
    Release(usize),
    /// The lease state applies a node's release.
    ApplyRelease(usize),
    /// A node observes the latest renewal.
    Observe(usize),
    Expedite(usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (1..4_u64).prop_map(Step::Advance),
        3 => (3..12_u64).prop_map(Step::Advance),
        1 => (0..3_usize).prop_map(Step::Pause),
        5 => (0..3_usize).prop_map(Step::Apply),
        5 => (0..3_usize, prop::bool::weighted(0.8)).prop_map(|(node, arrives)| Step::Deliver(node, arrives)),
        1 => (0..3_usize).prop_map(Step::Release),
        1 => (0..3_usize).prop_map(Step::ApplyRelease),
        3 => (0..3_usize).prop_map(Step::Observe),
        1 => (0..3_usize).prop_map(Step::Expedite),
    ]
}

struct Node {
    holder: LeaseHolder,
    paused: bool,
    /// A release that has not been applied yet.
    pending_release: Option<FenceToken>,
    /// The last renewal observed, and when.
    observed: (u64, u64),
    /// The in-flight request and reply.
    request: Option<(Attempt, Option<u64>)>,
    reply: Option<(Attempt, LeaseReply)>,
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, ..ProptestConfig::default() })]

    /// C-1, P-33: two nodes never hold the lease at once, whatever is delayed or lost. C-2: the fence token
    /// increases exactly when the holder changes, so a receiver that tracks the highest token rejects the old
    /// holder once the new one has acted.
    #[test]
    fn at_most_one_node_holds_the_lease(steps in prop::collection::vec(any_step(), 1..200)) {
        let holder = || LeaseHolder::new(timing(), at(0));
        let node = || Node { holder: holder(), paused: false, pending_release: None, observed: (0, 0), request: None, reply: None };
        let mut nodes = [node(), node(), node()];
        let mut lease = Lease::default();
        let mut now = 0_u64;
        let mut highest = FenceToken::ZERO;
        let mut owner = None;
        for step in steps {
            let mut actions: Vec<(usize, Action)> = Vec::new();
            let mut record = |node: usize, emitted: Vec<Action>| actions.extend(emitted.into_iter().map(|a| (node, a)));
            match step {
                Step::Advance(ms) => now += ms,
                Step::Pause(node) => nodes[node].paused = !nodes[node].paused,
                Step::Apply(node) => {
                    let before = (lease.holder, lease.fence);
                    if let Some((attempt, expired)) = nodes[node].request.take() {
                        let reply = lease.acquire(node, expired);
                        nodes[node].reply = Some((attempt, reply));
                    }
                    prop_assert_eq!(lease.fence - before.1, u64::from(lease.holder != before.0));
                }
                Step::Deliver(node, arrives) => {
                    if let (Some((attempt, reply)), false) = (nodes[node].reply.take(), nodes[node].paused) {
                        let reply = if arrives { reply } else { LeaseReply::Unreachable };
                        record(node, deliver(&mut nodes[node].holder, now, attempt.0, reply));
                    }
                }
                Step::Release(node) if !nodes[node].paused => {
                    let mut emitted = Vec::new();
                    nodes[node].holder.release(at(now), &mut emitted);
                    record(node, emitted);
                }
                Step::Release(_) => {}
                Step::ApplyRelease(node) => {
                    let fence = nodes[node].pending_release.take();
                    if lease.holder == Some(node) && fence == Some(FenceToken(lease.fence)) {
                        lease.holder = None;
                    }
                }
                Step::Observe(node) if !nodes[node].paused && nodes[node].observed.0 != lease.renewals => {
                    nodes[node].observed = (lease.renewals, now);
                }
                Step::Expedite(node) if !nodes[node].paused => nodes[node].holder.expedite(at(now)),
                Step::Observe(_) | Step::Expedite(_) => {}
            }
            for (i, node) in nodes.iter_mut().enumerate().filter(|(_, node)| !node.paused) {
                record(i, tick(&mut node.holder, now));
            }
            for (node, action) in actions {
                match action {
                    Action::Acquire(attempt) => {
                        let (renewal, since) = nodes[node].observed;
                        nodes[node].request = Some((attempt, (now - since >= 15).then_some(renewal)));
                    }
                    Action::Release(fence) => nodes[node].pending_release = Some(fence),
                    Action::Acquired(_) | Action::Lost(_) => {}
                }
            }
            let holding: Vec<(usize, FenceToken)> =
                (0..3).filter_map(|i| Some((i, nodes[i].holder.fence(at(now))?))).collect();
            prop_assert!(holding.len() <= 1, "{holding:?}");
            // Every node that believes it holds the lease acts, and one receiver checks the tokens.
            for (node, fence) in holding {
                if fence >= highest {
                    prop_assert!(fence > highest || owner == Some(node), "a fence has one owner");
                    (highest, owner) = (fence, Some(node));
                }
                prop_assert!(fence.0 <= lease.fence);
            }
        }
    }
}
