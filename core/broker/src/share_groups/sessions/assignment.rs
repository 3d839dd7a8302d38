//! Asks a group's coordinator for a member's topics. A session sees only the partitions that are fetched through it.

use std::sync::Arc;
use std::time::Duration;

use metadata::machine::Version;
use types::GroupName;
use types::codec::Codec;

use super::{Jobs, Key, Sessions};
use crate::api::event::RequestId;
use crate::api::kafka::share::{Error, Reply};
use crate::api::kafka::share_groups::Topic;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::kafka_groups::{coordinator_vnode, stored_assignment};
use crate::share_groups::calls::SERVED_MAX;
use crate::share_groups::{Job, ShareGroups};

/// A fetch waits for the answer, and can do with an earlier one.
const TIMEOUT: Duration = Duration::from_millis(250);

/// Has no topics for another user's member. Sent only from [`Version::RELEASE_0_7`] on.
#[derive(Clone, Debug, Codec)]
pub(in crate::share_groups) struct FindAssignment {
    group: GroupName,
    member: Arc<str>,
    user: Arc<str>,
}

impl Call for FindAssignment {
    const KIND: u8 = 112;
    const CONCURRENT_MAX: usize = SERVED_MAX;
    type Host = ShareGroups;
    type Reply = Vec<Topic>;

    async fn serve(self, job: &Job) -> Vec<Topic> {
        job.with(move |ctx| stored_assignment(&ctx.meta, &self.group, &self.member, &self.user)).await
    }
}

impl Sessions {
    pub(super) fn find_assignment(
        &mut self,
        ctx: &Context,
        jobs: &mut Jobs,
        id: RequestId,
        key: &Key,
    ) -> Result<(), Error> {
        let user = self.admit(key)?.holder.user.clone();
        let vnode = coordinator_vnode(&ctx.meta, &key.member.group);
        if ctx.meta.cluster().version() < Version::RELEASE_0_7 || ctx.raft.lacks_quorum(vnode) {
            return Err(Error::Unavailable);
        }
        let request = FindAssignment { group: key.member.group.clone(), member: key.member.id.clone(), user };
        self.spawn(jobs, key, move |job| async move {
            let reply = match job.call_leader(vnode, request, TIMEOUT).await {
                Some((_, topics)) => Reply::Assignment(topics),
                None => Reply::Refused(Error::Unavailable),
            };
            job.with(move |ctx| ctx.reply(id, reply)).await;
        });
        Ok(())
    }
}
