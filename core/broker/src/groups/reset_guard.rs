//! Keeps running consumers from undoing a reset or a deletion.
//!
//! Members commit through the coordinator, which *fences* the generations up to the reset: their cursors
//! commit nothing, and their streams start again. The cursors of other consumers have no generation, so every
//! node is asked for such consumers first, and the request is refused if there is one.
//!
//! Both are soft state. The vnode also refuses every commit whose cursor has an earlier
//! reset epoch, which covers disconnected consumers and a change of coordinator.

use std::time::Duration;

use peer::Message;
use peer::message::group::GroupKey;
use types::collections::SortedMap;
use types::limits;
use wire::Reason;

use super::offset_reset::GroupOperation;
use super::{Deps, Groups};
use crate::api::event::{ConnectionId, RequestId};
use crate::runtime::tags::groups::GroupsRpc;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Operations that wait for the peers to report consumers without a member name.
#[derive(Debug, Default)]
pub(super) struct ReaderProbes {
    rpcs_in_flight: usize,
    /// Each with its number of outstanding replies.
    waiting: SortedMap<RequestId, (GroupKey, GroupOperation, usize)>,
}

impl Groups {
    pub(super) fn has_unnamed_readers(&self, key: &GroupKey, except: Option<ConnectionId>) -> bool {
        self.members.local.has_unnamed(key, except)
            || self.streams.of_group(key).any(|stream| stream.member.is_none())
    }

    /// Goes on with `operation` unless a reachable node has a consumer of the group that is not a member.
    pub(super) fn probe_readers(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        key: GroupKey,
        operation: GroupOperation,
    ) {
        if self.has_unnamed_readers(&key, Some(id.connection)) {
            return deps.ctx.reply(id, Err(Reason::GroupActive));
        }
        let nodes = deps.ctx.meta.cluster().nodes().map(|(node, _)| node);
        let peers: Vec<_> = nodes
            .filter(|node| *node != deps.ctx.rt.config.node && deps.ctx.rt.liveness.is_up(*node))
            .collect();
        if peers.is_empty() {
            return self.start_group_operation(deps, id, key, operation);
        }
        let probes = &mut self.probes;
        if probes.rpcs_in_flight >= limits::GROUP_RPCS_MAX {
            return deps.ctx.reply(id, Err(Reason::Overloaded));
        }
        for &to in &peers {
            probes.rpcs_in_flight += 1;
            deps.ctx.rt.call(to, GroupsRpc(id), Message::Readers(key.clone()), PROBE_TIMEOUT);
        }
        probes.waiting.insert(id, (key, operation, peers.len()));
    }

    pub(super) fn on_readers_reply(&mut self, deps: &mut Deps<'_>, id: RequestId, has_readers: bool) {
        let probes = &mut self.probes;
        probes.rpcs_in_flight -= 1;
        let Some((key, operation, outstanding)) = probes.waiting.remove(&id) else { return };
        if has_readers {
            deps.ctx.reply(id, Err(Reason::GroupActive));
        } else if outstanding > 1 {
            probes.waiting.insert(id, (key, operation, outstanding - 1));
        } else {
            self.start_group_operation(deps, id, key, operation);
        }
    }
}
