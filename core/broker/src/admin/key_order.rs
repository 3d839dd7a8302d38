//! Turns a share group's key order on or off, which needs a group without members.
//!
//! The config is in the cluster Raft group, and the members are at the group's coordinator. So the coordinator holds
//! the group, proposes the change, and then releases the group. It finishes that even if the client disconnects. After
//! a proposal with an unknown outcome, the hold is left to time out.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{Command, Scope};
use types::settings::{Changes, KEY_ORDER, is_true};
use types::{Codec, GroupName};
use wire::{Payload, Reason};

use super::census::Barriers;
use super::job::Job;
use super::share_offsets::questions::KindsOf;
use super::{Admin, Outcome, ready};
use crate::api::kafka::groups::{GroupError, GroupOp, GroupReply, GroupRequest, Request};
use crate::api::kafka::share_groups::{Evidence, HOLD_TIMEOUT, Op, Purpose};
use crate::api::session::Session;
use crate::jobs::calls::Call;
use crate::kafka_groups::coordinator_vnode;
use crate::metadata::{CLUSTER, Catalog, cluster_error_reason};
use crate::runtime::{CallError, ProposalError, ProposalFailure};

/// Allows for a census and three commits.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Removes the key order from `changes` if the group has that value already. Such a change takes no hold, so it must
/// not undo one that overtakes it.
pub(super) fn omit_if_stored(meta: &Catalog, group: &GroupName, changes: &mut Changes) {
    let stored = meta.group_layers(group).own.get(KEY_ORDER);
    if changes.get(KEY_ORDER).is_some_and(|value| value.as_deref() == stored) {
        changes.remove(KEY_ORDER);
    }
}

/// Whether `changes` turn the group's key order on or off.
pub(super) fn is_changed(meta: &Catalog, group: &GroupName, changes: &Changes) -> bool {
    changes.contains_key(KEY_ORDER) && sets_order(changes) != meta.share_config(group).is_ordered
}

pub(super) fn sets_order(changes: &Changes) -> bool {
    matches!(changes.get(KEY_ORDER), Some(Some(value)) if is_true(value))
}

/// Asks a group's coordinator to make changes that have passed all other checks. It needs machine version 6.
#[derive(Debug, Codec)]
pub(crate) struct ChangeKeyOrder {
    pub(super) session: Session,
    pub(super) group: GroupName,
    /// They may include other settings, which change with it or not at all.
    pub(super) changes: Changes,
    pub(super) dry_run: bool,
}

impl Call for ChangeKeyOrder {
    const KIND: u8 = 151;
    type Host = Admin;
    /// The name of the [`Reason`] for a failure.
    type Reply = Option<String>;

    async fn serve(self, job: &Job) -> Option<String> {
        self.run(job).await.err().map(|reason| reason.as_str().to_owned())
    }
}

impl ChangeKeyOrder {
    pub(super) async fn send(self, job: Job) -> Outcome {
        let group = self.group.clone();
        let vnode = job.with(move |ctx| coordinator_vnode(&ctx.meta, &group)).await;
        match job.try_call_leader(vnode, self, TIMEOUT).await {
            Ok((_, None)) => {
                // As after any other change, the client's next request finds it on this node.
                _ = job.barrier(vec![CLUSTER]).await;
                ready(Payload::Empty)
            }
            Ok((_, Some(name))) => Err(Reason::from_token(name.as_bytes()).unwrap_or(Reason::InternalError)),
            Err(CallError::Unknown) => Err(Reason::Timeout),
            Err(_) => Err(Reason::Unavailable),
        }
    }

    async fn run(self, job: &Job) -> Result<(), Reason> {
        // The proposal starts before this time, so that it has half of the hold's time to end.
        let deadline = job.with(|ctx| ctx.rt.now).await.plus(HOLD_TIMEOUT / 2);
        let is_in_time = || job.with(move |ctx| ctx.rt.now < deadline);
        let is_held = self.hold(job).await?;
        if !is_in_time().await {
            return Err(Reason::Unavailable);
        }
        let mut result = Ok(());
        if !self.dry_run {
            let scope = Scope::Group(self.group.clone());
            let command = Command::Configure { scope, changes: self.changes.clone() };
            result = job.propose_cluster(command).await.map(drop);
        }
        let may_still_commit = result == Err(ProposalError::Lost(ProposalFailure::Unknown));
        // A late release could end the hold of another request. One that fails only delays the members.
        if is_held && !may_still_commit && is_in_time().await {
            _ = self.ask(job, Op::Release(Purpose::Configure)).await;
        }
        result.map_err(cluster_error_reason)
    }

    /// Returns false for an ordinary group. That cannot be ordered, but may lose a config that has preceded it.
    async fn hold(&self, job: &Job) -> Result<bool, Reason> {
        let mut reply = self.ask(job, Op::Hold(Purpose::Configure, Evidence::Unchecked)).await?;
        // The coordinator has an empty ordinary group, which a share consumer could replace.
        if reply == GroupReply::Failed(GroupError::NotFound) {
            let question = KindsOf { group: self.group.clone() };
            let kinds = job.ask_vnodes(question, Barriers::All, None).await.complete()?;
            let is_share = kinds.values().any(|is_share| *is_share);
            let evidence = if is_share { Evidence::ShareRows } else { Evidence::NoRows };
            reply = self.ask(job, Op::Hold(Purpose::Configure, evidence)).await?;
        }
        match reply {
            GroupReply::Done => Ok(true),
            GroupReply::Failed(GroupError::NonEmpty) => Err(Reason::GroupActive),
            GroupReply::Failed(GroupError::WrongKind) if sets_order(&self.changes) => {
                Err(Reason::WrongGroupKind)
            }
            GroupReply::Failed(GroupError::WrongKind) => Ok(false),
            _ => Err(Reason::Unavailable),
        }
    }

    async fn ask(&self, job: &Job, op: Op) -> Result<GroupReply, Reason> {
        let group = Bytes::copy_from_slice(self.group.as_bytes());
        let request = Request::Group(GroupRequest { group, op: GroupOp::Share(op) });
        job.request(self.session.clone(), request).await
    }
}
