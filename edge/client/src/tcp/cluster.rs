//! Admin API for nodes, the metadata ring and feature flags.

use bytes::Bytes;
use types::NodeId;
use wire::request::NodeChange;
use wire::response::{
    ClusterStatus, FlagEnabled, Flags, NodeChanged, NodeLoadInfo, Rebalancing, Resharding, RingPage,
    UpgradeStatus,
};
use wire::{Payload, Request};

use super::Client;
use super::admin::{PAGE_SIZE, pagination_stalled};
use crate::Error;
use crate::link::unexpected_payload;

impl Client {
    /// Returns the cluster status and one page of nodes, sorted by id. `after` is exclusive; a `max` of 0
    /// uses the broker's default.
    pub async fn cluster_status(&self, after: Option<NodeId>, max: u32) -> Result<ClusterStatus, Error> {
        let payload = self.call(Request::ClusterStatus { after, max }).await?;
        let Payload::ClusterStatus(status) = payload else { return Err(unexpected_payload()) };
        Ok(*status)
    }

    /// Returns the cluster status with all nodes, sorted by id.
    pub async fn cluster(&self) -> Result<ClusterStatus, Error> {
        let mut combined = self.cluster_status(None, PAGE_SIZE).await?;
        while combined.more {
            let after = combined.nodes.last().map(|node| node.node);
            let page = self.cluster_status(after, PAGE_SIZE).await?;
            if page.more && page.nodes.last().map(|node| node.node) <= after {
                return Err(pagination_stalled());
            }
            combined.nodes.extend(page.nodes);
            combined.more = page.more;
        }
        Ok(combined)
    }

    /// Returns what each node carries. It lists no node until the cluster is finalized at release 0.6, and
    /// an older broker answers `unknown_api_key`.
    pub async fn node_loads(&self) -> Result<Vec<NodeLoadInfo>, Error> {
        let Payload::NodeLoads(loads) = self.call(Request::NodeLoads).await? else {
            return Err(unexpected_payload());
        };
        Ok(loads)
    }

    /// Returns the name of each node. Unlike the cluster's status, this needs no permission.
    pub async fn node_names(&self) -> Result<Vec<(NodeId, String)>, Error> {
        let Payload::NodeNames(names) = self.call(Request::NodeNames).await? else {
            return Err(unexpected_payload());
        };
        Ok(names)
    }

    /// Drains, undrains or removes a node. With `dry_run`, only reports the impact.
    pub async fn change_node(
        &self,
        node: NodeId,
        change: NodeChange,
        dry_run: bool,
    ) -> Result<NodeChanged, Error> {
        let payload = self.call(Request::ChangeNode { node, change, dry_run }).await?;
        let Payload::NodeChanged(changed) = payload else { return Err(unexpected_payload()) };
        Ok(changed)
    }

    /// Returns one page of vnodes (metadata shards), sorted by token. `from_token` is inclusive; a `max` of 0
    /// uses the broker's default.
    pub async fn describe_ring(&self, from_token: u32, max: u32) -> Result<RingPage, Error> {
        let Payload::Ring(page) = self.call(Request::DescribeRing { from_token, max }).await? else {
            return Err(unexpected_payload());
        };
        Ok(page)
    }

    /// Returns all vnodes, sorted by token. Restarts the listing if the ring changes between pages.
    pub async fn ring(&self) -> Result<RingPage, Error> {
        let mut combined = self.describe_ring(0, PAGE_SIZE).await?;
        while combined.more {
            let next = combined
                .vnodes
                .last()
                .and_then(|last| last.token.checked_add(1))
                .ok_or_else(pagination_stalled)?;
            let page = self.describe_ring(next, PAGE_SIZE).await?;
            if page.version != combined.version {
                combined = self.describe_ring(0, PAGE_SIZE).await?;
                continue;
            }
            if page.vnodes.first().is_none_or(|first| first.token < next) {
                return Err(pagination_stalled());
            }
            combined.vnodes.extend(page.vnodes);
            combined.more = page.more;
        }
        Ok(combined)
    }

    /// Starts changing the number of vnodes to `to`; the work continues in the background. With `dry_run`,
    /// only returns the plan. The broker must be the leader of the cluster Raft group.
    pub async fn reshard(&self, to: u32, dry_run: bool) -> Result<Resharding, Error> {
        let Payload::Resharding(resharding) = self.call(Request::Reshard { to, dry_run }).await? else {
            return Err(unexpected_payload());
        };
        Ok(resharding)
    }

    /// Starts moving vnode Raft replicas to their target nodes; the work continues in the background. With
    /// `dry_run`, only returns the plan. The broker must be the leader of the cluster Raft group.
    pub async fn rebalance(&self, dry_run: bool) -> Result<Rebalancing, Error> {
        let Payload::Rebalancing(rebalancing) = self.call(Request::Rebalance { dry_run }).await? else {
            return Err(unexpected_payload());
        };
        Ok(rebalancing)
    }

    /// Returns each node's release and the rollback floor. With `stop`, also counts the segments that would
    /// have no quorum without that node.
    pub async fn upgrade_status(&self, stop: Option<NodeId>) -> Result<UpgradeStatus, Error> {
        let Payload::UpgradeStatus(status) = self.call(Request::UpgradeStatus { stop }).await? else {
            return Err(unexpected_payload());
        };
        Ok(*status)
    }

    /// Permanently raises the machine version; the vnodes follow in the background. Idempotent. Refused with
    /// `upgrade_pending` while a node is down, pinned or on an older release.
    pub async fn finalize_upgrade(&self) -> Result<(), Error> {
        self.call_empty(Request::FinalizeUpgrade).await
    }

    /// Returns the feature flags that the broker supports or that are enabled.
    pub async fn list_flags(&self) -> Result<Flags, Error> {
        let Payload::Flags(flags) = self.call(Request::ListFlags).await? else {
            return Err(unexpected_payload());
        };
        Ok(flags)
    }

    /// Permanently enables a feature flag. With `dry_run`, only reports whether it can be enabled.
    pub async fn enable_flag(&self, flag: &str, dry_run: bool) -> Result<FlagEnabled, Error> {
        let flag = Some(Bytes::copy_from_slice(flag.as_bytes()));
        let Payload::FlagEnabled(enabled) = self.call(Request::EnableFlag { flag, dry_run }).await? else {
            return Err(unexpected_payload());
        };
        Ok(enabled)
    }
}
