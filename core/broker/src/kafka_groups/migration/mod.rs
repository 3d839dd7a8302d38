//! Changes a group's protocol while its members run (KIP-848).
//!
//! The first member of the `consumer` protocol *upgrades* a classic group, which then serves both kinds. Once only
//! classic members remain, it is *downgraded*.
//!
//! Invariants:
//! - Each member keeps its id, its partitions and its generation, so its commits stay valid.
//! - Generations and epochs form one rising sequence.
//! - One command stores the whole change, so the next coordinator finds one protocol or the other.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::sync::Arc;

use super::classic::{Classic, check_join};
use super::consumer::Consumer;
use super::machine::{Machine, Step};
use crate::api::event::RequestId;
use crate::api::kafka::consumer_groups::{Heartbeat, JOINING};
use crate::api::kafka::groups::{Change, GroupError, Join};
use crate::probe::probe;

impl Machine {
    /// Serves JoinGroup.
    pub(super) fn join(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        user: &Arc<str>,
        join: Join,
    ) -> Result<(), GroupError> {
        match self {
            Self::Classic(group) => group.join(step, request, user, join),
            Self::Share(_) => Err(GroupError::WrongKind),
            Self::Consumer(group) if group.roster.len() > 0 => {
                check_join(step, &join)?;
                group.classic_join(step, request, user, join)
            }
            Self::Consumer(empty) => {
                let mut group = Classic::take_over(step, empty.hand_over().unwrap_or_default());
                group.join(step, request, user, join)?;
                self.replace(step, Self::Classic(group));
                Ok(())
            }
        }
    }

    /// See [`Consumer::admit`]. A classic group stays as it is unless the member is admitted.
    pub(super) fn admit(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        user: &Arc<str>,
        beat: &Heartbeat,
    ) -> Result<bool, GroupError> {
        let classic = match self {
            Self::Consumer(group) => return group.admit(step, request, user, beat),
            Self::Share(_) => return Err(GroupError::WrongKind),
            // Kafka answers that it has no such group, which stops clients. This makes them join again.
            Self::Classic(_) if beat.epoch != JOINING => return Err(GroupError::UnknownMember),
            Self::Classic(group) => group,
        };
        if classic.roster.len() > 0 {
            if !step.config.migration.upgrades {
                return Err(GroupError::UpgradeDisabled);
            }
            if *classic.protocol_type() != *kafka::consumer::PROTOCOL_TYPE {
                return Err(GroupError::NotConsumers);
            }
            if classic.has_custom_assignor() {
                return Err(GroupError::CustomAssignor);
            }
        }
        let mut group = Consumer::take_over(step, classic)?;
        step.ensure_room(group.roster.bytes().saturating_sub(classic.roster.bytes()))?;
        if !group.admit(step, request, user, beat)? {
            return Ok(false);
        }
        group.start(step, &beat.member.id);
        classic.dismiss_parked(step);
        self.replace(step, Self::Consumer(group));
        Ok(true)
    }

    /// Call after every step.
    pub(super) fn downgrade_if_due(&mut self, step: &mut Step<'_>) {
        if let Self::Consumer(group) = self
            && step.config.migration.downgrades
            && group.roster.len() > 0
            && let Some(handover) = group.hand_over()
        {
            let classic = Classic::take_over(step, handover);
            self.replace(step, Self::Classic(classic));
        }
    }

    fn replace(&mut self, step: &mut Step<'_>, mut successor: Self) {
        if self.roster().len() > 0 {
            probe!("kafka: a group with members is upgraded", matches!(self, Self::Classic(_)));
            probe!("kafka: a group with members is downgraded", matches!(self, Self::Consumer(_)));
            step.log(Change::Converted { protocol: successor.kind() });
        }
        successor.roster_mut().succeed(self.roster());
        *self = successor;
        step.store();
    }
}
