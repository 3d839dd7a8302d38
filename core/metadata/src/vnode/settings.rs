//! The commands that change a topic's own settings or depend on them, and an operator's decisions about a topic.
//!
//! A recall and an accepted loss have their own fields in the row, so that replacing the settings undoes neither.

use types::codec::Codec;
use types::settings::{Binding, Changes, DELETE_ON_DISABLE, Defaults, Layers, REMOTE_STORAGE};
use types::{AcceptedLoss, SegmentId, TopicId};

use super::{Command, Refusal, Reply, Topic, Vnode};
use crate::cluster::Cluster;
use crate::machine;

/// What a retention sweep knew when it decided to delete a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ExpiryBasis {
    /// [`Topic::limits_digest`].
    pub limits: u64,
    /// [`Vnode::policy_epoch`] before the sweep confirmed the policies and the cluster's settings.
    pub policy_epoch: u64,
}

/// The last [`AcceptedLoss`] of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct AcceptedLosses {
    pub round: Option<u64>,
    pub token: Option<u32>,
}

impl Topic {
    /// Everything that decides the topic's settings.
    #[must_use]
    pub fn layers<'a>(&'a self, cluster: &'a Cluster, defaults: &'a Defaults) -> Layers<'a> {
        let policy = match &self.policy {
            None => Binding::None,
            Some(name) => cluster.policy(name.as_str()).map_or(Binding::Undefined, Binding::Defined),
        };
        Layers { cluster: defaults, policy, own: &self.settings, is_recalled: self.is_recalled }
    }

    /// Changes the settings, unless they would exceed their bounds.
    /// Only a change that itself turns tiering on ends a recall.
    pub fn configure(&mut self, changes: Changes) -> Result<(), Refusal> {
        let names_tiering = changes.contains_key(REMOTE_STORAGE);
        let names_deletion = changes.contains_key(DELETE_ON_DISABLE);
        let mut settings = self.settings.clone();
        settings.merge(changes);
        if !settings.is_bounded() {
            return Err(Refusal::InvalidSettings);
        }
        if names_tiering && settings.switch(REMOTE_STORAGE) == Some(true) {
            self.is_recalled = false;
        } else if (names_tiering || names_deletion) && settings.asks_for_recall() {
            self.is_recalled = true;
        }
        self.settings = settings;
        Ok(())
    }

    /// Changes with the topic's settings, its binding, a recall and an accepted loss.
    #[must_use]
    pub fn limits_digest(&self) -> u64 {
        let decisions = (self.is_recalled, self.accepted_losses);
        machine::digest(&(self.policy.clone(), self.settings.clone(), decisions).to_bytes())
    }
}

impl Vnode {
    /// The number of [`Command::PoliciesChanged`] that were applied.
    #[must_use]
    pub fn policy_epoch(&self) -> u64 {
        self.policy_epoch
    }

    fn writable_row(&mut self, topic: TopicId) -> Result<&mut Topic, Refusal> {
        self.writable_tables(topic)?.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)
    }

    pub(super) fn configure(
        &mut self,
        topic: TopicId,
        changes: Changes,
        basis: Option<u64>,
    ) -> Result<Reply, Refusal> {
        let row = self.writable_row(topic)?;
        if basis.is_some_and(|digest| digest != row.limits_digest()) {
            return Err(Refusal::LimitsChanged);
        }
        row.configure(changes)?;
        Ok(Reply::TopicAltered)
    }

    pub(super) fn recall(&mut self, topic: TopicId) -> Result<Reply, Refusal> {
        let row = self.writable_row(topic)?;
        row.is_recalled = true;
        // A tool that writes back the topic's own settings must not find `true` among them.
        if row.settings.switch(REMOTE_STORAGE) == Some(true) {
            row.settings.merge([(REMOTE_STORAGE.to_owned(), None)]);
        }
        Ok(Reply::TopicAltered)
    }

    pub(super) fn accept_loss(&mut self, topic: TopicId, loss: AcceptedLoss) -> Result<Reply, Refusal> {
        let accepted = &mut self.writable_row(topic)?.accepted_losses;
        match loss {
            AcceptedLoss::Nothing => *accepted = AcceptedLosses::default(),
            AcceptedLoss::Objects { round } => accepted.round = Some(round),
            AcceptedLoss::Batches { token } => accepted.token = Some(token),
        }
        if loss == AcceptedLoss::Nothing {
            self.tables.losses.withdraw_acceptances(topic);
        }
        Ok(Reply::TopicAltered)
    }

    pub(super) fn expire_segment(
        &mut self,
        segment: SegmentId,
        basis: ExpiryBasis,
    ) -> Result<Reply, Refusal> {
        let is_stale =
            |topic: &Topic| basis.policy_epoch < self.policy_epoch || topic.limits_digest() != basis.limits;
        if self.tables.topics.get(segment.range.topic).is_some_and(is_stale) {
            return Err(Refusal::LimitsChanged);
        }
        let end = self.segment(segment).and_then(super::Segment::end);
        if end.is_some_and(|end| self.awaits_producers(segment.range, end)) {
            return Err(Refusal::ProducersBehind);
        }
        self.execute(Command::DeleteSegment { segment })
    }
}
