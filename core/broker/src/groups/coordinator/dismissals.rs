//! Decides which process has a member's name, and evicts a member for an operator.
//!
//! A process carries its own rank, so every coordinator decides alike, in whatever order requests arrive.

use peer::message::group::{AssignmentChanged, Dismissal, GroupKey, Profile};
use types::collections::SortedMap;
use types::{Instant, MemberName, NodeId};

use super::{Coordinator, Env, Output};
use crate::groups::profile::{self, Dismissed};

/// Dismissals that are remembered at a time.
const DISMISSALS_MAX: usize = 4096;

/// The latest dismissal under each name. It is kept for a session timeout, because the client's node learns of
/// it only with its next heartbeat, when the group may be empty.
pub(super) type Dismissals = SortedMap<(GroupKey, MemberName), (Profile, Dismissal, Instant)>;

impl Coordinator {
    /// Checks that the client may be the member, and fences the process that it replaces. `proxy` is the
    /// client's node, unless that is this one.
    pub(super) fn admit_client(
        &mut self,
        env: &Env<'_>,
        (key, member): (&GroupKey, &MemberName),
        client: &Profile,
        proxy: Option<NodeId>,
        has_assignment: bool,
    ) -> Result<(), Dismissal> {
        if let Some((old, cause, _)) = self.dismissals.get(&(key.clone(), member.clone()))
            && old.process == client.process
            && (*cause == Dismissal::Fenced || proxy.is_some() && old.joined_at == client.joined_at)
        {
            return Err(*cause);
        }
        let Some(known) = self.member_mut(key, member) else { return Ok(()) };
        let cause = match profile::replaces(client, &known.profile) {
            Ok(true) => Dismissal::Fenced,
            // The other user only reached a new coordinator first.
            Err(Dismissal::NameTaken) if has_assignment && !known.has_assignment => Dismissal::NameTaken,
            other => return other.map(drop),
        };
        let old = std::mem::replace(&mut known.profile, client.clone());
        (known.proxy, known.waiting_at) = (proxy.map(|node| (node, env.now)), None);
        known.has_assignment |= has_assignment;
        self.dismiss(env, key, member, old, cause);
        self.groups.entry(key.clone()).and_modify(|group| group.assignment.restart(member));
        self.rebalance_group(env, key);
        Ok(())
    }

    /// Notes the client that was admitted as a registered member.
    pub(super) fn note_client(&mut self, key: &GroupKey, member: &MemberName, client: Option<&Profile>) {
        if let Some((known, client)) = self.member_mut(key, member).zip(client) {
            profile::update(&mut known.profile, client);
        }
    }

    /// Removes a member whatever it is doing, and notifies its client. Returns `false` if there is none.
    pub(crate) fn evict(&mut self, env: &Env<'_>, key: &GroupKey, member: &MemberName) -> bool {
        let Some(known) = self.member_mut(key, member) else { return false };
        let client = known.profile.clone();
        let proxy = known.proxy;
        known.activity.waiting = 0;
        self.dismiss(env, key, member, client, Dismissal::Evicted);
        self.remove_member(env, key, member);
        // A group that is now empty notifies nobody.
        let changed = AssignmentChanged { key: key.clone(), generation: self.generation(key) };
        self.outputs.extend(proxy.map(|(node, _)| Output::Notify(node, changed)));
        true
    }

    fn dismiss(
        &mut self,
        env: &Env<'_>,
        key: &GroupKey,
        member: &MemberName,
        old: Profile,
        cause: Dismissal,
    ) {
        let dismissed = Dismissed { key: key.clone(), member: member.clone(), process: old.process, cause };
        self.outputs.push_back(Output::Dismiss(dismissed));
        if self.dismissals.len() >= DISMISSALS_MAX {
            self.dismissals.pop_first();
        }
        self.dismissals.insert((key.clone(), member.clone()), (old, cause, env.now));
    }
}
