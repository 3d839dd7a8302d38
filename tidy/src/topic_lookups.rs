//! Leaves the code that serves clients one way to find a topic: `Catalog::resolve`, which hides the trash and makes
//! its caller handle an absent topic.

use crate::broker_layers::ROOT;
use crate::tree::{files, strip_comments_and_strings};

const DIRECTORIES: &[&str] = &["native/", "kafka/fetch/", "groups/", "kafka_groups/"];
/// These find a trashed topic, take an absent one for empty, or repeat a part of what `resolve` decides.
const METHODS: &[&str] = &[
    "stored",
    "is_trashed",
    "trashed_at",
    "state_for",
    "life",
    "topic_by_name",
    "topics_named",
    "all_topics",
    "has_tombstone",
    "has_deleted",
];

/// Whether `code` calls the method, or passes it by its path. A variable or field may have the same name.
fn uses(code: &str, method: &str) -> bool {
    code.match_indices(method).any(|(at, _)| {
        let before = &code[..at];
        let after = &code[at + method.len()..];
        let is_whole = !after.starts_with(|next: char| next.is_alphanumeric() || next == '_');
        before.ends_with('.') && after.starts_with('(') || before.ends_with("::") && is_whole
    })
}

/// `path` is relative to `ROOT`.
fn violations(path: &str, text: &str) -> Vec<String> {
    if !DIRECTORIES.iter().any(|directory| path.starts_with(directory)) {
        return Vec::new();
    }
    let code = strip_comments_and_strings(text);
    let used = METHODS.iter().filter(|method| uses(&code, method));
    used.map(|method| format!("{path}: code for clients finds topics with `resolve`, not `{method}`"))
        .collect()
}

#[test]
fn code_for_clients_resolves_its_topics() {
    let mut found = Vec::new();
    let mut unseen = DIRECTORIES.to_vec();
    for file in files().iter().filter(|file| file.is_rust()) {
        if let Some(path) = file.path.strip_prefix(ROOT) {
            unseen.retain(|directory| !path.starts_with(directory));
            found.extend(violations(path, &file.text));
        }
    }
    assert!(unseen.is_empty(), "these directories have moved: {unseen:?}");
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    for (path, bad) in [
        ("native/seek.rs", "ctx.meta.stored(topic)"),
        ("kafka/fetch/mod.rs", "topic.vnode()\n    .is_trashed(other)"),
        ("groups/lag/mod.rs", "row.is_some_and(Topic::is_trashed)"),
        ("kafka_groups/mod.rs", "meta.state_for(topic).ranges_of(topic)"),
    ] {
        assert_eq!(violations(path, bad).len(), 1, "{bad}");
    }
    for (path, good) in [
        ("maintenance/retention.rs", "ctx.meta.stored(topic)"),
        ("native/seek.rs", "let stored = filter.stored; stored(id); // meta.stored(topic)"),
        ("groups/mod.rs", "queries::stored_positions(topic.life)"),
    ] {
        assert_eq!(violations(path, good), [""; 0]);
    }
}
