//! The timers of the metadata layer. A single node with nothing to retry does not tick.
//!
//! When a peer disconnects, leaderless Raft groups get 7 extra ticks, 25 ms apart, to shorten failover.
//! Safety does not depend on tick length: members that still hear from a leader ignore an early candidate.

use std::time::Duration;

use super::Metadata;
use crate::runtime::Runtime;
use crate::runtime::tags::metadata::MetadataTimer;

const TICK: Duration = Duration::from_millis(100);
/// Longer than it takes to persist and deliver a vote on a reasonable disk.
const EXTRA_TICK_INTERVAL: Duration = Duration::from_millis(25);
/// Enough for two members to campaign twice each, two ticks apart. Less than an election timeout, so
/// in-flight votes still count.
const EXTRA_TICKS: u8 = 7;
/// How often leaderless replicas ask whether they were removed while this node was unreachable.
const MEMBERSHIP_PROBE_INTERVAL: Duration = Duration::from_secs(3);
const MARK_DURABLE_INTERVAL: Duration = Duration::from_millis(250);

impl Metadata {
    pub(crate) fn on_timer(&mut self, rt: &mut Runtime, timer: MetadataTimer) {
        let is_unreachable = |node| node != self.node && !self.connected.contains(&node);
        match timer {
            MetadataTimer::Tick | MetadataTimer::MembershipProbe if !self.needs_ticks() => {}
            MetadataTimer::Tick => {
                rt.after(TICK, timer);
                self.host.mark_unreachable_leaders(is_unreachable);
                self.host.tick();
                self.bypass_slow_replicas(rt.is_serving() && rt.liveness.is_slow(self.node));
                self.check_isolation();
                self.observe_lease_renewal(rt);
                self.expire_requests(rt);
                self.tick_feeds();
                self.update_views(rt);
                self.update_observed_groups();
                self.retry_redirects();
                self.report_late_vnodes();
                self.probe_quorums(rt);
                self.send_startup_barrier_requests(rt);
                self.send_barrier_requests(rt);
            }
            MetadataTimer::FastElection => {
                self.extra_ticks -= 1;
                if self.extra_ticks > 0 {
                    rt.after(EXTRA_TICK_INTERVAL, timer);
                }
                self.host.tick_leaderless(is_unreachable);
            }
            MetadataTimer::MembershipProbe => {
                rt.after(MEMBERSHIP_PROBE_INTERVAL, timer);
                self.host.probe_membership(&Vec::from_iter(self.connected.iter().copied()));
            }
            MetadataTimer::BarrierTimeout(tag) => self.finish_barrier(rt, tag, false),
            MetadataTimer::MarkDurable => {
                rt.after(MARK_DURABLE_INTERVAL, timer);
                self.host.mark_durable();
            }
        }
        self.drain(rt);
    }

    fn needs_ticks(&self) -> bool {
        !(self.connected.is_empty() && self.forwarder.is_empty() && self.redirects.is_empty())
            || self.host.needs_ticks()
    }

    pub(super) fn resume_ticks(&self, rt: &mut Runtime) {
        for timer in [MetadataTimer::Tick, MetadataTimer::MembershipProbe] {
            if rt.timers.deadline(timer).is_none() && self.needs_ticks() {
                rt.timers.set(timer, rt.now);
            }
        }
    }

    pub(super) fn start_fast_election(&mut self, rt: &mut Runtime) {
        if self.extra_ticks == 0 {
            self.extra_ticks = EXTRA_TICKS;
            rt.after(EXTRA_TICK_INTERVAL, MetadataTimer::FastElection);
        }
    }
}
