//! The table of RPCs in flight. The peer link bounds their number and times them out.

use types::NodeId;
use types::collections::SortedMap;

use crate::api::event::RpcId;

#[derive(Debug)]
pub(crate) struct RpcTable<Tag> {
    pending: SortedMap<(NodeId, RpcId), Tag>,
    last_id: u64,
}

impl<Tag> Default for RpcTable<Tag> {
    fn default() -> Self {
        Self { pending: SortedMap::new(), last_id: 0 }
    }
}

impl<Tag> RpcTable<Tag> {
    /// Adds an RPC, which the caller must send within this batch of events.
    pub(crate) fn register(&mut self, to: NodeId, tag: Tag) -> RpcId {
        self.last_id += 1;
        self.pending.insert((to, RpcId(self.last_id)), tag);
        RpcId(self.last_id)
    }

    /// Removes an RPC. A later response to it finds nothing and is dropped.
    pub(crate) fn take(&mut self, to: NodeId, rpc: RpcId) -> Option<Tag> {
        self.pending.remove(&(to, rpc))
    }

    /// The RPCs in flight to a peer, oldest first.
    pub(crate) fn sent_to(&self, to: NodeId) -> Vec<RpcId> {
        self.pending.range((to, RpcId(0))..=(to, RpcId(u64::MAX))).map(|((_, rpc), _)| *rpc).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rpc_completes_once_and_only_for_its_peer() {
        let mut table = RpcTable::default();
        let one = NodeId(1);
        let other = NodeId(2);
        let [a, b, c] = [(one, 'a'), (other, 'b'), (one, 'c')].map(|(to, tag)| table.register(to, tag));
        assert_eq!(table.take(one, b), None);
        assert_eq!(table.sent_to(one), [a, c]);
        assert_eq!([table.take(other, b), table.take(other, b)], [Some('b'), None]);
    }
}
