//! The traffic with which the upgrade drill's build, [`Build::CANARY`], imitates a future release.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::Command;
use peer::Message;
use peer::message::Forward;
use types::NodeId;

use crate::node::Context;
use crate::node::cluster_events::Continuation;
use crate::{Action, Build, RequestId};

/// Whether a request to enable `flag` asks for [`send`] instead. That saves an api key in the real protocol.
pub(super) fn is_trigger(ctx: &Context, flag: &str) -> bool {
    ctx.config.build == Build::CANARY && flag == "canary-command"
}

/// Sends every peer a request that it cannot understand, and proposes a command of the next machine version.
/// The client gets the command's result.
pub(super) fn send(ctx: &mut Context, id: RequestId) {
    let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
    let peers: Vec<NodeId> = nodes.filter(|node| ctx.meta.is_connected(*node)).collect();
    for to in peers {
        let body = Bytes::from_static(b"\xffcanary");
        let message = Message::Forward(Forward { session: 0, user: Bytes::new(), revision: 0, body });
        let rpc = ctx.meta.allocate_rpc_id();
        ctx.out.push(Action::SendRequest { to, rpc, message, timeout: Duration::from_secs(1) });
    }
    ctx.propose_cluster(&Command::Noop { version: Build::CANARY.version() }, Continuation::Flag(id));
}
