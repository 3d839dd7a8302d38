//! The settings with which a new node joins a cluster. They follow those of a running node.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use wire::request::Subject;
use wire::response::{ClusterNode, ClusterStatus};

use crate::{Source, lossy};

/// The fact of a node's explanation that lists its [`JoinSetting`]s as JSON. `explain` does not display it.
pub const FACT: &str = "join_settings";

/// What a new node needs in order to join.
#[derive(Debug, Serialize, ToSchema)]
pub struct JoinSettings {
    /// Peer addresses for the new node's `MALACHI_SEED_NODES`, which takes them separated by commas.
    pub seeds: Vec<String>,
    /// A single node accepts peers only if it was started with `MALACHI_CLUSTER_SECRET` (or `MALACHI_PEER_TLS`)
    /// and a reachable `MALACHI_PEER_ADDRESS`.
    pub single_node: bool,
    /// The other variables, after those of the answering node. Null without `DescribeConfigs` on the cluster.
    #[schema(required)]
    pub settings: Option<Vec<JoinSetting>>,
}

/// One environment variable of a new node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct JoinSetting {
    pub name: String,
    /// Null if it is secret, or differs on every node.
    #[schema(required)]
    pub value: Option<String>,
    /// What the operator must supply or check.
    #[schema(required)]
    pub hint: Option<String>,
}

impl JoinSettings {
    /// Asks the node that has reported `status`.
    pub async fn gather<S: Source>(source: &mut S, status: &ClusterStatus) -> Result<Self, S::Error> {
        let explanation = source.explain(Subject::Node { node: status.responder }).await?;
        let json = crate::explain::facts(&explanation, FACT).next();
        Ok(Self {
            seeds: status.nodes.iter().map(seed).collect(),
            single_node: status.nodes.len() == 1,
            settings: json.and_then(|json| serde_json::from_str(&json).ok()),
        })
    }
}

/// Seeds on one host must have names.
fn seed(node: &ClusterNode) -> String {
    format!("{}@{}", short_name(node), lossy(&node.peer))
}

/// A node's name without the host that its seed entry has added.
pub fn short_name(node: &ClusterNode) -> String {
    lossy(&node.name).split('@').find(|part| !part.is_empty()).unwrap_or("node").to_owned()
}
