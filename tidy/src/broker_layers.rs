//! Keeps the broker's top-level modules in layers: a module imports only from the layers below it.

use crate::tree::{files, strip_comments_and_strings};

pub(crate) const ROOT: &str = "core/broker/src/";
/// Holds the lowest layers, which the broker re-exports.
const INTERFACE_ROOT: &str = "core/interface/src/";
/// Lowest first. Modules of one layer do not import each other. ARCHITECTURE.md draws the same order.
const LAYERS: &[&[&str]] = &[
    &["arrival"],
    &["budget", "cluster_clock", "payload", "probe"],
    &["api"],
    &["runtime"],
    &["metadata"],
    &["replica"],
    &["context"],
    &["deferred", "jobs"],
    &["auth"],
    &["write"],
    &["read"],
    &["skips"],
    &["native", "kafka"],
    &["health", "needs", "observations"],
    &["share_groups"],
    &["groups", "maintenance", "control"],
    &["kafka_groups"],
    &["transactions"],
    &["tier"],
    &["balancer"],
    &["admin"],
    &["diagnosis"],
    &["node"],
];
/// Types that every owner can reach or that reach every owner, each with the one place that holds its methods.
const CLOSED_TYPES: &[(&str, &str)] = &[
    ("Node", "node.rs"),
    ("Context", "context.rs"),
    ("Runtime", "runtime/mod.rs"),
    ("Catalog", "metadata/catalog/"),
    ("RaftGroups", "metadata/raft_groups.rs"),
    ("Proposals", "metadata/proposals.rs"),
    ("Barriers", "metadata/barriers.rs"),
    ("Follower", "metadata/follower.rs"),
    ("Applier<'_>", "metadata/apply.rs"),
    ("Dispatcher<'_>", "metadata/dispatcher.rs"),
];
/// The driver's queries, which do not fit beside the dispatch in `node.rs`.
const NODE_QUERIES: &str = "node/queries.rs";

pub(crate) fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&module))
}

/// The rest of `path`, if it is a source file of the broker or its interface.
pub(crate) fn module_path(path: &str) -> Option<&str> {
    path.strip_prefix(ROOT).or_else(|| path.strip_prefix(INTERFACE_ROOT))
}

/// `path` is a result of [`module_path`].
fn violations(path: &str, text: &str) -> Vec<String> {
    let code = strip_comments_and_strings(text);
    let mut found = Vec::new();
    for (name, home) in CLOSED_TYPES {
        let is_home = path.starts_with(home) || (*name, path) == ("Node", NODE_QUERIES);
        if !is_home && code.contains(&format!("impl {name} {{")) {
            found.push(format!("{path}: `impl {name}` belongs in {home}"));
        }
    }
    let module = path.split(['/', '.']).next().unwrap();
    if ["lib", "tests"].contains(&module) {
        return found;
    }
    if module != "payload" && ["RecordScanner", "compression::"].iter().any(|name| code.contains(name)) {
        found.push(format!("{path}: only `payload` may know how records are encoded"));
    }
    let Some(own) = layer(module) else { return vec![format!("{path}: `{module}` is in no layer")] };
    // Enough `super`s reach the crate root too, except from an inline test module.
    let depth = path.trim_end_matches("/mod.rs").split('/').count();
    let product = code.split("mod tests {").next().unwrap().replace(&"super::".repeat(depth), "crate::");
    for import in product.split("crate::").skip(1) {
        let target = import.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
        // A re-export or a `{...}` list has no layer, and would hide where an item comes from.
        if target != module && layer(target).is_none_or(|other| other >= own) {
            found.push(format!("{path}: `crate::{target}` is not a module below `{module}`"));
        }
    }
    found
}

#[test]
fn broker_imports_point_down() {
    let check = |file: &crate::tree::File| Some(violations(module_path(&file.path)?, &file.text));
    let found: Vec<String> =
        files().iter().filter(|file| file.is_rust()).filter_map(check).flatten().collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    for (path, bad) in [
        ("write/mod.rs", "use crate::read::Reader;"),
        ("write/mod.rs", "use super::read::Reader;"),
        ("write/append.rs", "use super::super::read::Reader;"),
        ("groups/mod.rs", "fn f(_: crate::control::Control) {}"),
        ("write/mod.rs", "use crate::Node;"),
        ("write/mod.rs", "use crate::{read, node};"),
        ("node/peers.rs", "impl Node {}"),
        ("metadata/placement_rules.rs", "impl Catalog {}"),
        ("metadata/ticks.rs", "impl Dispatcher<'_> {}"),
        ("read/mod.rs", "use types::record::RecordScanner;"),
        ("compaction/mod.rs", ""),
    ] {
        assert_eq!(violations(path, bad).len(), 1, "{bad}");
    }
    assert!(
        violations("read/fetch.rs", "use crate::write::Writer; use super::Reader; // crate::node").is_empty()
    );
}
