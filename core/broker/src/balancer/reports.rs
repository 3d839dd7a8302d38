//! Each node tells the leaders of the vnodes about its busy ranges.
//!
//! A report replaces the node's previous one, and says all that the node has measured. A new leader therefore needs no
//! history.

use futures_util::future::join_all;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, RangeId, VnodeId};

use super::calls::TIMEOUT;
use super::meter::{BUSY_RANGES_MAX, Rate};
use super::{Balancer, Job, round_period};
use crate::jobs::calls::Call;
use crate::metadata::Catalog;

#[derive(Debug, Default)]
pub(super) struct Reports {
    received: SortedMap<NodeId, Received>,
    /// The nodes whose latest report from this one was not empty.
    recipients: SortedSet<NodeId>,
    /// The vnodes' leaders according to the latest survey, while a job waits to report to them.
    due_to: Option<SortedMap<VnodeId, NodeId>>,
}

#[derive(Debug)]
struct Received {
    ranges: Vec<(RangeId, Rate)>,
    /// The intervals that have ended since it arrived.
    age: usize,
}

#[derive(Debug, Codec)]
pub(super) struct Report {
    pub(super) node: NodeId,
    #[codec(len = ..=BUSY_RANGES_MAX)]
    pub(super) ranges: Vec<(RangeId, Rate)>,
}

impl Call for Report {
    const KIND: u8 = 211;
    type Host = Balancer;
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        job.with_env(move |env| {
            let is_member = env.ctx.meta.cluster().node(self.node).is_some();
            if is_member {
                env.balancer.reports.received.insert(self.node, Received { ranges: self.ranges, age: 0 });
            }
            is_member
        })
        .await
    }
}

impl Reports {
    /// What each node has reported. A range appears once for each node that has lately been its primary.
    pub(super) fn rates(&self) -> impl Iterator<Item = (RangeId, Rate)> + use<> {
        let reports =
            Vec::from_iter(self.received.values().map(|report| (report.ranges.clone(), report.age)));
        reports
            .into_iter()
            .flat_map(|(ranges, age)| ranges.into_iter().map(move |(range, rate)| (range, rate.faded(age))))
    }

    pub(super) fn end_interval(&mut self) {
        for report in self.received.values_mut() {
            report.age += 1;
        }
        self.received.retain(|_, report| !Rate::has_expired(report.age));
    }
}

impl Balancer {
    /// Reports between two surveys, so that each tally has the same interval from every node.
    pub(super) fn report_soon(&mut self, leaders: SortedMap<VnodeId, NodeId>) {
        let is_idle = self.meter.ranges().next().is_none() && self.reports.recipients.is_empty();
        // A new coordinator's first survey names no leaders.
        if is_idle || leaders.is_empty() {
            return;
        }
        if self.reports.due_to.replace(leaders).is_none() {
            self.jobs.spawn(send);
        }
    }

    fn take_due_reports(&mut self, meta: &Catalog) -> SortedMap<NodeId, Vec<(RangeId, Rate)>> {
        let leaders = self.reports.due_to.take().unwrap_or_default();
        let mut by_leader = SortedMap::<NodeId, Vec<(RangeId, Rate)>>::new();
        for (range, rate) in self.meter.ranges() {
            let Some(vnode) = meta.owner_of(range.topic) else { continue };
            if let Some(leader) = leaders.get(&vnode) {
                by_leader.entry(*leader).or_default().push((range, rate));
            }
        }
        let recipients = by_leader.keys().copied().collect();
        for former in std::mem::replace(&mut self.reports.recipients, recipients) {
            by_leader.entry(former).or_default();
        }
        by_leader
    }
}

async fn send(job: Job) {
    let period = job.with(|ctx| round_period(ctx)).await;
    job.sleep(period / 2).await;
    let node = job.with(|ctx| ctx.rt.config.node).await;
    let due = job.with_env(|env| env.balancer.take_due_reports(&env.ctx.meta)).await;
    // The next report makes up for one that is lost.
    join_all(due.into_iter().map(|(leader, ranges)| job.call(leader, Report { node, ranges }, TIMEOUT)))
        .await;
}
