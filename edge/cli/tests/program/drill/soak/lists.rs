//! Accounts for the metadata's capped lists, which cannot fill within an hour.

use std::collections::BTreeMap;

use crate::process::node::Node;

pub(super) const TOPIC_DELETIONS: &str = "topic deletions requested";
pub(super) const GROUP_DELETIONS: &str = "group deletions requested";
/// Each list, and the events that may add one entry to it. A merge retires two ranges, and a fault can keep a node
/// from counting its event.
pub(super) const CAUSES: [(&str, &[&str]); 4] = [
    ("deleted_topics", &[TOPIC_DELETIONS]),
    ("deleted_groups", &[GROUP_DELETIONS]),
    ("range_ends", &["range_split_by_load", "ranges_merged_by_load", "ranges_merged_by_load", "faults"]),
    ("backup_nonces", &["backup_written", "faults"]),
];

/// One node's copy of a Raft group's state.
#[derive(serde::Deserialize)]
pub(super) struct State {
    applied: u64,
    pub(super) bytes: f64,
    capped_lists: Vec<List>,
}

#[derive(serde::Deserialize)]
struct List {
    name: String,
    entries: u64,
    entries_max: u64,
    bytes: f64,
}

/// By Raft group.
pub(super) type States = BTreeMap<String, State>;

pub(super) fn read(node: &Node) -> Option<States> {
    serde_json::from_str(node.fixture.http("/state_hashes")?.split_once("\r\n\r\n")?.1).ok()
}

impl State {
    fn lists(&self, name: &str) -> impl Iterator<Item = &List> {
        self.capped_lists.iter().filter(move |it| it.name == name)
    }

    /// Counts only the lists that are checked.
    pub(super) fn list_bytes(&self) -> f64 {
        CAUSES.iter().flat_map(|(name, _)| self.lists(name)).map(|it| it.bytes).sum()
    }
}

/// A list's entries in the newest copy of each Raft group, and whether its caps and `causes` allow that many.
pub(super) fn judge(nodes: &[Option<States>], name: &str, causes: u64) -> (u64, bool) {
    let mut copies = Vec::from_iter(nodes.iter().flatten().flatten());
    copies.sort_by_key(|&(group, state)| (group, std::cmp::Reverse(state.applied)));
    copies.dedup_by_key(|it| it.0);
    let lists = Vec::from_iter(copies.into_iter().flat_map(|(_, state)| state.lists(name)));
    let entries: u64 = lists.iter().map(|it| it.entries).sum();
    (entries, (1..=causes).contains(&entries) && lists.iter().all(|it| it.entries <= it.entries_max))
}

#[test]
fn list_must_exist_and_stay_within_its_cap_and_its_causes() {
    let node = |group: &str, entries: u64| {
        let capped_lists = vec![List { name: "l".to_owned(), entries, entries_max: 5, bytes: 0.0 }];
        Some(States::from([(group.to_owned(), State { applied: entries, bytes: 0.0, capped_lists })]))
    };
    let nodes = [node("a", 3), node("b", 5), node("a", 4)];
    assert_eq!([9, 8].map(|causes| judge(&nodes, "l", causes)), [(9, true), (9, false)]);
    assert_eq!(judge(&nodes, "other", 9), (0, false));
    assert_eq!(judge(&[node("a", 6)], "l", 9), (6, false));
}
