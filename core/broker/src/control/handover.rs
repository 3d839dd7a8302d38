//! Lets open transactions end before a planned move takes their coordinator away.
//!
//! Only the coordinator that saw a transaction's last addition takes its EndTxn on an old connection
//! (`transactions::late_ends`), and some clients do not retry on a new one. `admin::handover` does the waiting.
//! The move goes ahead whatever comes of that.

use std::time::Duration;

use metadata::vnode::Ownership;
use types::{Instant, VnodeId};

use super::vnode_placer::is_finalized;
use crate::context::Context;
use crate::metadata::{Catalog, token_of};
use crate::runtime::InternalEvent;

/// A move that fails is repeated without a wait for this long, because each wait holds up new transactions.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Handovers {
    waits: Vec<Wait>,
}

#[derive(Debug)]
struct Wait {
    vnode: VnodeId,
    kept: Ownership,
    /// `None` while it lasts.
    ended_at: Option<Instant>,
}

impl Handovers {
    /// Whether the vnode's leader may give up all tokens but the `kept` ones now. Starts the wait if it is due.
    pub(super) fn is_ready(&mut self, ctx: &mut Context, vnode: VnodeId, kept: Ownership) -> bool {
        let now = ctx.rt.now;
        self.waits.retain(|wait| wait.ended_at.is_none_or(|at| now.since(at) < REPEAT_AFTER));
        if let Some(wait) = self.find(vnode, kept) {
            return wait.ended_at.is_some();
        }
        if !is_finalized(&ctx.meta) || !moves_transactions(&ctx.meta, vnode, kept) {
            return true;
        }
        self.waits.push(Wait { vnode, kept, ended_at: None });
        ctx.emit(InternalEvent::HandoverWanted { vnode, kept });
        false
    }

    pub(super) fn on_prepared(&mut self, vnode: VnodeId, kept: Ownership, now: Instant) {
        if let Some(wait) = self.find(vnode, kept) {
            wait.ended_at = Some(now);
        }
    }

    fn find(&mut self, vnode: VnodeId, kept: Ownership) -> Option<&mut Wait> {
        self.waits.iter_mut().find(|wait| wait.vnode == vnode && wait.kept == kept)
    }
}

fn moves_transactions(meta: &Catalog, vnode: VnodeId, kept: Ownership) -> bool {
    let state = meta.vnode_state(vnode);
    state.coordinators().any(|(name, rows)| {
        let leaves = state.owns(name) && !kept.covers(token_of(name));
        leaves && name.stores_transactions() && rows.groups().next().is_some()
    })
}
