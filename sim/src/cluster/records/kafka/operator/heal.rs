//! The end of a run: drains finish, every retry is answered, and both protocols read each topic whole.

use broker::Reply;
use metadata::vnode::Topic;
use types::collections::SortedSet;
use types::settings::{MIN_INSYNC_REPLICAS, REQUIRE, STRICT_DOMAINS};
use wire::request::{ConfigScope, NodeChange};
use wire::{Reason, Request};

use super::commands::{POLICY, text};
use super::readers::Kind;
use super::settings::{Changes, encode};
use super::writers::Partition;
use super::{AUDITOR, Checked, SECOND, WRITERS, state};
use crate::cluster::records::{TIMEOUT, topic_name};
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure};

impl World {
    pub(super) fn heal_after_operator(&mut self) -> Checked {
        self.stop_faults()?;
        self.change_store_weather();
        self.wait(|world| {
            let client = (WRITERS..=AUDITOR).find(|client| world.is_waiting(*client));
            let late = world.has_abandoned_sockets().then(|| "a late request is still in flight".to_owned());
            client.map(|client| format!("client {client} has no reply")).or(late)
        })?;
        self.lift_hard_rules()?;
        self.spread_by_zone()?;
        self.set_throttled_rates(None)?;
        self.end_drains()?;
        self.wait(Self::unfinished_deletion)?;
        for topic in state(self).model.topics_where(Topic::is_trashed) {
            let request = Request::UndeleteTopic { topic: text(&topic_name(topic)), id: None, force: false };
            let reply = self.call_until_done(&request.into())?;
            let is_trashed = state(self).model.row(topic).is_some_and(Topic::is_trashed);
            ensure(!is_trashed, "UNDELETE", || {
                format!("{} stays in the trash: {reply:?}", topic_name(topic))
            })?;
        }
        self.add_missing_nodes()?;
        self.finish_retries()?;
        self.finish_reassignments()?;
        self.drain_queues()?;
        for topic in state(self).model.topics_where(|row| !row.life.is_deleted()) {
            self.audit_contents(topic)?;
        }
        self.check_abandoned_writes()?;
        self.check_queues()?;
        self.check_zones()?;
        self.run_outage()
    }

    /// A placement rule that cannot be met rightly stops writes and drains, and so does a stop at lost records.
    fn lift_hard_rules(&mut self) -> Checked {
        let policy = ConfigScope::Policy(text(POLICY));
        for (scope, names) in [
            (policy, [STRICT_DOMAINS, REQUIRE]),
            (ConfigScope::Cluster, [STRICT_DOMAINS, "stop.at.data.loss"]),
        ] {
            let settings = encode(&Changes::from(names.map(|name| (name, None))));
            self.call_until_done(&Request::Configure { scope, settings, dry_run: false }.into())?;
        }
        Ok(())
    }

    /// Cancels some drains. The others must finish.
    fn end_drains(&mut self) -> Checked {
        let deadline = self.clock.now + 3 * TIMEOUT;
        let completes = self.chance(0.5);
        while let Some(blocker) = self.convergence_blocker() {
            ensure(self.clock.now < deadline, "LIVENESS", || format!("{blocker}: {}", self.describe()))?;
            for node in self.draining_nodes() {
                let request =
                    |change| broker::Request::from(Request::ChangeNode { node, change, dry_run: false });
                let may_go = completes
                    && self.dismiss(node)
                    && self.call_until_done(&request(NodeChange::Shrink))?
                        != Reply::Failed(Reason::TooFewNodes);
                self.call_until_done(&request(if may_go {
                    NodeChange::Remove
                } else {
                    NodeChange::Undrain
                }))?;
            }
            self.run_until(self.clock.now + SECOND / 2)?;
        }
        Ok(())
    }

    /// A topic rightly refuses writes while its `min.insync.replicas` exceeds a cluster that has shrunk.
    fn add_missing_nodes(&mut self) -> Checked {
        let model = &state(self).model;
        let rows = (0..model.topics.len()).filter_map(|topic| model.row(topic));
        let needed = rows.filter_map(|row| row.settings.number(MIN_INSYNC_REPLICAS)).max().unwrap_or(1);
        let needed = model.cluster.numbers(MIN_INSYNC_REPLICAS).fold(needed, u64::max);
        for _ in self.nodes.len()..self.nodes_for_reassignments().max(needed as usize) {
            let id = self.add_node();
            self.boot(id)?;
        }
        self.wait(Self::convergence_blocker)
    }

    fn finish_retries(&mut self) -> Checked {
        for writer in &mut self.careless().writers {
            writer.idle_until = 0;
        }
        self.wait_for(|world| {
            let careless = state(world);
            let stuck = careless
                .writers
                .iter()
                .find(|writer| writer.is_owed(&careless.model, careless.has_small_tables));
            Ok(stuck.map(|writer| format!("{writer:?} is stuck")))
        })?;
        for writer in &mut self.careless().writers {
            writer.idle_until = u64::MAX;
        }
        self.wait_for(|world| {
            Ok((0..WRITERS)
                .find(|client| world.is_waiting(*client))
                .map(|client| format!("writer {client} has no reply")))
        })
    }

    /// Retention and compaction go on, so it reads until the two protocols agree. The Kafka reader comes first,
    /// because it waits for the open transactions.
    fn audit_contents(&mut self, topic: usize) -> Checked {
        let deadline = self.clock.now + TIMEOUT;
        loop {
            let by_kafka = self.read_all_partitions(topic)?;
            let natively = self.read_through(Kind::Cursor, Partition { topic, number: 0 })?;
            let model = &state(self).model;
            let Some(disputed) = by_kafka.difference(&natively).chain(natively.difference(&by_kafka)).next()
            else {
                self.summary.records_dropped += model.check_contents(topic, &natively, self.clock.now)?;
                self.summary.full_reads += 1;
                self.careless().model.topics[topic].contents = natively;
                return Ok(());
            };
            ensure(self.clock.now < deadline, "READS", || {
                let protocol = if natively.contains(disputed) { "native" } else { "Kafka" };
                format!(
                    "only {protocol} readers get {}; {}",
                    model.describe(*disputed),
                    model.describe_topic(topic)
                )
            })?;
            self.run_until(self.clock.now + SECOND / 2)?;
        }
    }

    fn read_all_partitions(&mut self, topic: usize) -> Result<SortedSet<usize>, Violation> {
        let mut all = SortedSet::new();
        for number in 0..state(self).model.row(topic).map_or(0, Topic::partition_count) {
            all.extend(self.read_through(Kind::Kafka, Partition { topic, number: number as i32 })?);
        }
        Ok(all)
    }
}
