//! Cluster-wide feature flags: listing and enabling them.
//!
//! A flag can be enabled only while every node is alive and advertises support for it, and the state machine
//! checks again when it applies the command. Flags cannot be disabled. A node stops if an enabled flag is
//! unknown to its build.

use bytes::Bytes;
use metadata::cluster::{self as cluster_state, Command, EnableFlag, FlagName, NodeCapabilities};
use types::NodeId;
use wire::response::{Flag, FlagEnabled, Flags};
use wire::{Reason, Str};

use super::operator::take_page;
use super::{advertised, canary};
use crate::api::action::{Reply, StopReason};
use crate::api::event::RequestId;
use crate::node::Node;
use crate::node::cluster_events;
use crate::runtime::liveness::Health;

/// Size of a reply excluding its list, allowing for the longest reason string.
const REPLY_OVERHEAD_BYTES: usize = 128;

impl Node {
    /// Lists the flags that this build supports or that are enabled.
    pub(super) fn list_flags(&self) -> Result<Reply, Reason> {
        let state = self.ctx.meta.cluster();
        let supported = &self.ctx.config.identity.flags;
        let mut names: Vec<&str> = supported.iter().map(|flag| &**flag).collect();
        names.extend(state.flags().map(FlagName::as_str));
        names.sort_unstable();
        names.dedup();
        let flags = names.into_iter().map(|name| Flag {
            name: Bytes::copy_from_slice(name.as_bytes()),
            known: supported.iter().any(|flag| &**flag == name),
            enabled: state.is_enabled(name),
            unsupported_by: self.nodes_blocking_flag(name),
        });
        let budget = self.ctx.config.frame_bytes_max.saturating_sub(REPLY_OVERHEAD_BYTES);
        let (flags, _) = take_page(flags, 0, budget, Flag::encoded_len)?;
        Ok(Reply::Flags(Flags { flags }))
    }

    /// Names of the nodes that do not appear alive from here, or do not support `flag`.
    fn nodes_blocking_flag(&self, flag: &str) -> Vec<Bytes> {
        let is_alive = |id: NodeId| self.ctx.liveness.health(id) == Health::Alive;
        let nodes = self.ctx.meta.cluster().nodes();
        let blocking = nodes.filter(|(id, node)| !is_alive(*id) || !node.flags.contains(flag));
        blocking.map(|(_, node)| Bytes::copy_from_slice(node.name.as_str().as_bytes())).collect()
    }

    /// Returns `None` if the reply is deferred until the proposal completes.
    pub(super) fn enable_flag(
        &mut self,
        id: RequestId,
        flag: &Str,
        dry_run: bool,
    ) -> Result<Option<Reply>, Reason> {
        let flag = flag.clone().unwrap_or_default();
        let name = FlagName::new(&flag).map_err(|_| Reason::InvalidFlag)?;
        if name.as_str().starts_with(advertised::PREFIX) {
            return Err(Reason::InvalidFlag);
        }
        let is_canary = canary::is_trigger(&self.ctx, name.as_str());
        if is_canary && !dry_run {
            canary::send(&mut self.ctx, id);
            return Ok(None);
        }
        let is_enabled = self.ctx.meta.cluster().is_enabled(name.as_str());
        let blocking =
            if is_enabled || is_canary { Vec::new() } else { self.nodes_blocking_flag(name.as_str()) };
        let refusal = (!blocking.is_empty()).then_some(Reason::FlagUnsupported).or_else(|| {
            super::upgrade::is_flag_pinned(&self.ctx, name.as_str()).then_some(Reason::UpgradePending)
        });
        if dry_run {
            let refusal = refusal.map(|reason| Bytes::from_static(reason.as_str().as_bytes()));
            return Ok(Some(Reply::FlagEnabled(FlagEnabled { refusal, unsupported_by: blocking })));
        }
        if let Some(reason) = refusal {
            return Err(reason);
        }
        let seen = |(node, entry): (NodeId, &cluster_state::Node)| NodeCapabilities {
            node,
            incarnation: entry.incarnation,
            flags: entry.flags.iter().map(|flag| Bytes::copy_from_slice(flag.as_str().as_bytes())).collect(),
        };
        let capabilities = self.ctx.meta.cluster().nodes().map(seen).collect();
        self.ctx.propose_cluster(
            &Command::EnableFlag(EnableFlag { flag, capabilities }),
            cluster_events::Continuation::Flag(id),
        );
        Ok(None)
    }

    pub(crate) fn on_enable_flag_result(
        &mut self,
        id: RequestId,
        result: Result<cluster_state::Reply, cluster_events::Error>,
    ) {
        let reply = match result {
            Ok(_) => Reply::FlagEnabled(FlagEnabled { refusal: None, unsupported_by: Vec::new() }),
            Err(error) => Reply::Failed(crate::auth::users::cluster_error_reason(error)),
        };
        self.ctx.reply(id, reply);
    }

    /// Stops the node and returns `false` if an enabled flag is not supported by this build.
    pub(super) fn check_flags_supported(&mut self) -> bool {
        let supported = &self.ctx.config.identity.flags;
        let is_unknown = |flag: &&str| !supported.iter().any(|known| &**known == *flag);
        let unknown = self.ctx.meta.cluster().flags().map(FlagName::as_str).find(is_unknown);
        let Some(flag) = unknown.map(str::to_owned) else { return true };
        let known = supported.iter().map(|flag| flag.to_string()).collect();
        self.stop(StopReason::UnknownFlag { flag, known });
        false
    }
}
