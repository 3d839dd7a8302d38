//! `malachi cluster add`: prints the settings for a new node. The node then joins automatically: it contacts
//! a seed, authenticates, registers and receives replicas.

use super::Add;
use crate::connect;
use crate::print;

pub(super) async fn run(args: Add) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let status = client.cluster().await?;
    let peers: Vec<String> =
        status.nodes.iter().map(|node| print::printable(&print::lossy(&node.peer))).collect();
    let notes: [&dyn std::fmt::Display; 4] = [
        &"On the new node, use separate data directories and set:",
        &"",
        &format_args!("  MALACHI_SEED_NODES={}", peers.join(",")),
        &"  MALACHI_NODE_NAME=...       a unique node name (default: the host name)",
    ];
    for note in notes {
        print::line(note)?;
    }
    for line in [
        "  MALACHI_PEER_ADDRESS=...    the address advertised to other nodes: host or host:port",
        "  MALACHI_PEER_TLS_...        its certificate: `malachi cert node` prints these settings",
        "  MALACHI_CLUSTER_SECRET=...  the cluster's shared secret, if it has one",
        "",
        "Then run `malachi server`. The node contacts one of these seeds and joins.",
        "`malachi cluster status` shows it as joining, then active.",
    ] {
        print::line(&line)?;
    }
    if status.nodes.len() == 1 {
        print::line(&"")?;
        print::line(
            &"This is a single-node cluster. To accept peers, the existing node must be restarted with",
        )?;
        print::line(&"a peer certificate (`malachi cert init`) and a reachable MALACHI_PEER_ADDRESS.")?;
    }
    Ok(())
}
