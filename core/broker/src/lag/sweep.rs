//! The groups that are furthest behind, for whoever watches.
//!
//! Owns the walk over the groups of the vnodes this node leads: a few at a time, every few seconds anew. Those with the
//! most unread records are looked at closely and told of by name; the others are told of as one number.
//!
//! - What it costs does not depend on how often somebody looks, and its memory not on how many groups there are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use types::{GroupName, Instant, TopicId, VnodeId};
use wire::response::GroupLag;

use super::Asker;
use crate::groups::Key;
use crate::meta::CLUSTER;
use crate::node::Node;

/// Groups looked through in one step.
const GROUPS_PER_STEP: usize = 64;
/// Ranges of theirs, if it is not one group.
const RANGES_PER_STEP: usize = 2_000;
/// Pause between two steps.
const BETWEEN_STEPS: Duration = Duration::from_millis(5);

/// Groups as they were found last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLags {
    /// Those with the most unread records, the most first; as many as are told of by name.
    pub groups: Vec<LaggingGroup>,
    /// The others: how many groups, and the most records that they lack together.
    pub others: (usize, u64),
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaggingGroup {
    /// Its topic.
    pub topic: String,
    /// Its name, as far as it is text.
    pub group: String,
    /// What it has not read; no single ranges.
    pub lag: GroupLag,
}

/// How far the walk is.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    due: Option<Instant>,
    walk: Walk,
    /// The end of the pause behind a full step: requests that come meanwhile do not bring the next one on.
    pause_until: Instant,
    most: BTreeSet<(u64, Key)>,
    others: (usize, u64),
    found: Vec<LaggingGroup>,
}

#[derive(Debug, Default)]
enum Walk {
    #[default]
    Resting,
    /// Through the groups of a vnode, behind this one.
    Going { vnode: VnodeId, after: Option<(TopicId, GroupName)> },
    /// One is looked at closely.
    Looking,
    /// Another is to be.
    Looked,
}

impl Sweep {
    fn add(&mut self, key: Key, records: u64, named_max: usize) {
        self.most.insert((records, key));
        if self.most.len() > named_max
            && let Some((least, _)) = self.most.pop_first()
        {
            self.others = (self.others.0 + 1, self.others.1.saturating_add(least));
        }
    }
}

impl Node {
    pub(super) fn next_lag_sweep(&self) -> Option<Instant> {
        match self.lags.sweep.walk {
            Walk::Resting => self.lags.sweep.due,
            Walk::Going { .. } if self.lags.sweep.pause_until > self.core.now => {
                Some(self.lags.sweep.pause_until)
            }
            Walk::Going { .. } | Walk::Looked => Some(self.core.now.plus(BETWEEN_STEPS)),
            Walk::Looking => None,
        }
    }

    pub(super) fn keep_sweeping_lags(&mut self) {
        if !self.serves() {
            return;
        }
        let (now, every) = (self.core.now, self.core.config.lag.every);
        let due = *self.lags.sweep.due.get_or_insert(now.plus(every));
        match &self.lags.sweep.walk {
            Walk::Resting if due <= now => {
                self.lags.sweep = Sweep { due: Some(now.plus(every)), ..Sweep::default() };
                self.go_through_next_vnode(None);
            }
            Walk::Going { vnode, after } if self.lags.sweep.pause_until <= now => {
                let (vnode, after) = (*vnode, after.clone());
                self.go_through_groups(vnode, after);
            }
            Walk::Looked => self.look_at_next_lagging(),
            Walk::Resting | Walk::Going { .. } | Walk::Looking => {}
        }
    }

    fn go_through_next_vnode(&mut self, after: Option<VnodeId>) {
        let led = self.core.meta.led_groups().filter(|group| *group != CLUSTER);
        match led.filter(|vnode| after.is_none_or(|after| *vnode > after)).min() {
            Some(vnode) => self.lags.sweep.walk = Walk::Going { vnode, after: None },
            None => self.look_at_most_lagging(),
        }
    }

    fn go_through_groups(&mut self, vnode: VnodeId, after: Option<(TopicId, GroupName)>) {
        let tables = self.core.meta.tables_of(vnode);
        let keys = self.core.meta.leads(vnode).then(|| tables.groups_after(after.as_ref()));
        let keys: Vec<Key> = keys
            .into_iter()
            .flatten()
            .map(|(topic, group)| Key { topic, group: group.clone() })
            .take(GROUPS_PER_STEP)
            .collect();
        let is_last = keys.len() < GROUPS_PER_STEP;
        let (mut ranges, mut done) = (0, after);
        for key in keys {
            if ranges >= RANGES_PER_STEP {
                return self.pause_behind(vnode, done);
            }
            let unread = self.unread(key.topic, &self.core.positions(&key.group, key.topic));
            ranges += unread.len();
            let records = unread.iter().map(super::parts::Unread::most).sum();
            done = Some((key.topic, key.group.clone()));
            if self.groups.has_members(&key) {
                self.look_at_pace(&key);
            }
            self.lags.sweep.add(key, records, self.core.config.lag.groups_max);
        }
        match is_last {
            true => self.go_through_next_vnode(Some(vnode)),
            false => self.pause_behind(vnode, done),
        }
    }

    fn pause_behind(&mut self, vnode: VnodeId, after: Option<(TopicId, GroupName)>) {
        self.lags.sweep.walk = Walk::Going { vnode, after };
        self.lags.sweep.pause_until = self.core.now.plus(BETWEEN_STEPS);
    }

    fn look_at_pace(&mut self, key: &Key) {
        let progress = self.progress_of(key);
        self.lags.paces.look(key, self.core.now, progress);
    }

    /// The walk is over: those with the most are looked at, one after the other.
    fn look_at_most_lagging(&mut self) {
        // Who reads and never committed has no position to be found by.
        let never = |key: &Key| self.core.positions(&key.group, key.topic).is_empty();
        let never: Vec<Key> = self.groups.with_members().filter(never).take(GROUPS_PER_STEP).collect();
        for key in never {
            let (records, _) = self.lag(key.topic, &[]);
            self.lags.sweep.add(key, records, self.core.config.lag.groups_max);
        }
        let most: BTreeSet<Key> = self.lags.sweep.most.iter().map(|(_, key)| key.clone()).collect();
        let groups = &self.groups;
        self.lags.paces.keep(|key| most.contains(key) || groups.has_members(key));
        most.iter().for_each(|key| self.look_at_pace(key));
        self.lags.sweep.walk = Walk::Looked;
    }

    fn look_at_next_lagging(&mut self) {
        while let Some((_, key)) = self.lags.sweep.most.pop_last() {
            if self.core.meta.of(key.topic).topic(key.topic).is_none() {
                continue;
            }
            self.lags.sweep.walk = Walk::Looking;
            if self.look_at_lag(key, Asker::Sweep, None).is_ok() {
                return;
            }
        }
        let Sweep { found, others, .. } = std::mem::take(&mut self.lags.sweep);
        self.lags.told = Arc::new(GroupLags { groups: found, others });
        self.lags.sweep.due = Some(self.core.now.plus(self.core.config.lag.every));
    }

    /// One of them was looked at.
    pub(super) fn lag_swept(&mut self, key: &Key, lag: GroupLag) {
        if !matches!(self.lags.sweep.walk, Walk::Looking) {
            return;
        }
        let group = String::from_utf8_lossy(key.group.as_bytes()).into_owned();
        let lag = GroupLag { ranges: Vec::new(), ..lag };
        let topic = self.topic_text(key.topic);
        self.lags.sweep.found.push(LaggingGroup { topic, group, lag });
        self.lags.sweep.walk = Walk::Looked;
    }
}
