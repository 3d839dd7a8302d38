//! Has a new leader of the cluster Raft group tell all nodes about itself.
//!
//! The ring lists the members of each vnode, but not those of this group. A non-member that has lost the leader would
//! have to ask one peer after another. It still does if it misses the announcement, but then the first peer knows.

use metadata::machine::Version;
use types::{Codec, NodeId};

use super::Admin;
use super::job::{Job, NODE_TIMEOUT};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::CLUSTER;

impl Admin {
    /// Announces this node once for each term in which it leads the cluster Raft group.
    pub(super) fn announce_leadership(&mut self, ctx: &Context) {
        let Some(group) = ctx.raft.group(CLUSTER).filter(|group| group.is_ready()) else { return };
        if self.announced_term == Some(group.term()) || ctx.meta.cluster().version() < Version::RELEASE_0_6 {
            return;
        }
        self.announced_term = Some(group.term());
        let mut peers = ctx.raft.connected_peers().clone();
        for (member, _) in group.members().iter() {
            peers.remove(&member.node);
        }
        let request = AnnounceLeader { leader: ctx.rt.config.node };
        if !peers.is_empty() {
            self.jobs.spawn(move |job| async move {
                job.ask_each(peers.into_iter().collect(), request, NODE_TIMEOUT).await;
            });
        }
    }
}

/// It belongs to machine version 6.
#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct AnnounceLeader {
    leader: NodeId,
}

impl Call for AnnounceLeader {
    const KIND: u8 = 197;
    type Host = Admin;
    type Reply = ();

    async fn serve(self, job: &Job) {
        job.with(move |ctx| ctx.raft.note_leader(CLUSTER, self.leader)).await;
    }
}
