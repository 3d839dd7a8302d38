//! The three lowest layers, which every owner above them needs, bundled into one argument.

use metadata::machine::Version;
use metadata::{cluster, vnode};
use storage::store::{self, SegmentStore};
use types::{NodeId, Offset, SegmentId, TopicId};
use wire::Reason;

use crate::api::action::LogEvent;
use crate::api::config::Config;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::metadata::Metadata;
use crate::replica::Replicas;
use crate::runtime::{InternalEvent, Runtime, tags};

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) rt: Runtime,
    pub(crate) meta: Metadata,
    pub(crate) replicas: Replicas,
}

/// Shortcuts for the most common calls.
impl Context {
    pub(crate) fn new(mut config: Config, store: Box<dyn SegmentStore>) -> Self {
        config.identity.flags.extend(config.build.flags().map(|(flag, _)| flag.into()));
        Self { meta: Metadata::new(&config), replicas: Replicas::new(store), rt: Runtime::new(config) }
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: impl Into<Reply>) {
        self.rt.reply(id, reply);
    }

    pub(crate) fn log(&mut self, event: LogEvent) {
        self.rt.log(event);
    }

    pub(crate) fn emit(&mut self, event: InternalEvent) {
        self.rt.emit(event);
    }

    pub(crate) fn propose(&mut self, command: &vnode::Command, tag: impl Into<tags::Proposal>) {
        self.meta.propose(&mut self.rt, command, tag);
    }

    pub(crate) fn propose_as_leader(&mut self, command: &vnode::Command, tag: impl Into<tags::Proposal>) {
        self.meta.propose_as_leader(&mut self.rt, command, tag);
    }

    pub(crate) fn propose_cluster(
        &mut self,
        command: &cluster::Command,
        tag: impl Into<tags::ClusterProposal>,
    ) {
        self.meta.propose_cluster(&mut self.rt, command, tag);
    }

    pub(crate) fn request_replica(
        &mut self,
        node: NodeId,
        tag: impl Into<tags::Io>,
        request: store::Request,
    ) {
        self.replicas.request(&mut self.rt, &self.meta, node, tag.into(), request);
    }

    pub(crate) fn submit_to_store(&mut self, tag: impl Into<tags::Io>, request: store::Request) {
        self.replicas.submit(&mut self.rt, tag.into(), request);
    }

    pub(crate) fn next_read_replica(
        &self,
        segment: SegmentId,
        from: Offset,
        tried: &[NodeId],
    ) -> Option<NodeId> {
        self.replicas.next_read_replica(&self.rt, &self.meta, segment, from, tried)
    }

    /// Whether the node has been removed from the cluster and will not answer again.
    pub(crate) fn is_node_gone(&self, node: NodeId) -> bool {
        self.meta.cluster().is_node_removed(node) && !self.rt.liveness.is_up(node)
    }

    pub(crate) fn are_replicas_removed(&self, segment: &vnode::Segment) -> bool {
        segment.replicas.iter().all(|node| self.is_node_gone(*node))
    }

    /// Fails until the cluster is finalized to `version`. Its vnodes follow one by one.
    pub(crate) fn require_version(&self, version: Version) -> Result<(), Reason> {
        if self.meta.cluster().version() >= version { Ok(()) } else { Err(Reason::UpgradePending) }
    }

    pub(crate) fn serves_topic(&self, topic: TopicId) -> bool {
        self.rt.is_serving() && self.meta.is_topic_loaded(topic)
    }
}
