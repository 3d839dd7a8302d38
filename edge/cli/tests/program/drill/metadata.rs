//! Compares the state of every Raft group across the nodes. No health check would notice a divergence.

use std::collections::BTreeMap;

use super::rig::RECOVERY_TIMEOUT;
use super::wait_until_clear;
use crate::process::node::Node;

#[derive(Debug, PartialEq, serde::Deserialize)]
struct State {
    applied: u64,
    hash: String,
}

/// One node's states, by Raft group.
type States = BTreeMap<String, State>;

/// Returns a group that the nodes have not yet applied to the same index. Panics if equal indexes differ in state.
fn unsettled_group(nodes: &[States]) -> Option<String> {
    let mut unsettled = None;
    for (group, state) in nodes.iter().flatten() {
        // Every node has the cluster Raft group, and only its members, three or five, have a vnode.
        let others: Vec<&State> = nodes.iter().filter_map(|node| node.get(group)).collect();
        if others.len() < if group == "cluster" { nodes.len() } else { nodes.len().min(3) } {
            unsettled = Some(format!("too few nodes have {group}: {nodes:?}"));
        }
        for other in others {
            if other.applied == state.applied {
                assert_eq!(other, state, "{group} has diverged");
            } else {
                unsettled = Some(format!("{group} is at different indexes: {nodes:?}"));
            }
        }
    }
    unsettled
}

/// Waits until all nodes have applied the same entries, compares their states, and returns the number of groups.
pub(crate) fn assert_equal(nodes: &[Node]) -> usize {
    let read = |node: &Node| -> Option<States> {
        serde_json::from_str(node.fixture.http("/state_hashes")?.split_once("\r\n\r\n")?.1).ok()
    };
    let mut groups = 0;
    let settled = wait_until_clear(RECOVERY_TIMEOUT, || {
        let Some(states) = nodes.iter().map(read).collect::<Option<Vec<_>>>() else {
            return Some("a node did not report its state".to_owned());
        };
        groups = states.iter().flatten().collect::<BTreeMap<_, _>>().len();
        unsettled_group(&states)
    });
    settled.unwrap_or_else(|problem| panic!("{problem}"));
    assert!(groups >= 2, "expected the cluster Raft group and a vnode");
    groups
}

#[test]
#[should_panic(expected = "g has diverged")]
fn only_states_at_equal_indexes_must_match() {
    let node =
        |applied, hash: &str| States::from([("g".to_owned(), State { applied, hash: hash.to_owned() })]);
    assert!(unsettled_group(&[node(1, "a"), node(1, "a")]).is_none());
    assert!(unsettled_group(&[node(1, "a"), node(2, "a")]).is_some());
    unsettled_group(&[node(2, "a"), node(2, "b")]);
}
