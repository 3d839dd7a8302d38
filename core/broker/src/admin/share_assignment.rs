//! Asks a group's coordinator for a share member's topics. A session sees only the partitions that are fetched through it.

use std::sync::Arc;
use std::time::Duration;

use metadata::machine::Version;
use types::GroupName;
use types::codec::Codec;

use super::job::Job;
use super::{Admin, Outcome, ready};
use crate::api::event::RequestId;
use crate::api::kafka::share::{Error, Member, Reply};
use crate::api::kafka::share_groups::Topic;
use crate::api::session::Session;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::kafka_groups::{coordinator_vnode, stored_assignment};
use crate::share_groups::calls::SERVED_MAX;

/// A fetch waits for the answer, and can do with an earlier one.
const TIMEOUT: Duration = Duration::from_millis(250);

/// Has no topics for another user's member. Sent only from [`Version::RELEASE_0_7`] on.
#[derive(Clone, Debug, Codec)]
pub(crate) struct FindAssignment {
    group: GroupName,
    member: Arc<str>,
    user: Arc<str>,
}

impl Call for FindAssignment {
    const KIND: u8 = 175;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = Admin;
    type Reply = Vec<Topic>;

    async fn serve(self, job: &Job) -> Vec<Topic> {
        job.with(move |ctx| stored_assignment(&ctx.meta, &self.group, &self.member, &self.user)).await
    }
}

impl Admin {
    /// A connection has one such request at a time, as part of its fetch.
    pub(crate) fn find_share_assignment(
        &mut self,
        ctx: &Context,
        id: RequestId,
        session: &Session,
        member: Member,
    ) -> Outcome {
        let vnode = coordinator_vnode(&ctx.meta, &member.group);
        if ctx.meta.cluster().version() < Version::RELEASE_0_7 || ctx.raft.lacks_quorum(vnode) {
            return ready(Reply::Refused(Error::Unavailable));
        }
        let request = FindAssignment { group: member.group, member: member.id, user: session.user.clone() };
        self.serve_admitted(id, move |job| async move {
            ready(match job.call_leader(vnode, request, TIMEOUT).await {
                Some((_, topics)) => Reply::Assignment(topics),
                None => Reply::Refused(Error::Unavailable),
            })
        })
    }
}
