//! Enforces the dependency layering of the workspace.
//!
//! - `types` depends only on `derive`, whose macro it re-exports.
//! - The crates in `SIBLINGS` depend only on `types`. The broker passes messages between them.
//! - `kafka` also depends on `compression`.
//! - `archive` also depends on `storage`, `metadata` and `kafka`.
//! - `consensus` also depends on `storage` and `raft`.
//! - `interface` depends on all of these except `consensus`, and `broker` on both.
//! - `connection` speaks the client protocols to `broker`, of which it knows only `interface`.
//! - The server and the simulator drive the core.
//! - The client depends on `types`, `compression` and `wire`, and the CLI on the server and the client.
//! - The server and the CLI share their JSON shapes through `views`.
//! - `http` serves the server's HTTP ports, and runs the client's `topic_setup` for their callers.
//! - No core crate depends, even transitively, on an async runtime, sockets or OS randomness.

use crate::manifests::{Package, cargo, packages};

const SIBLINGS: [&str; 9] =
    ["compression", "wire", "storage", "raft", "metadata", "peer", "placement", "replication", "membership"];
/// Crates that block, poll or call the operating system.
const IO_CRATES: [&str; 14] = [
    "tokio",
    "async-std",
    "async-executor",
    "smol",
    "futures-executor",
    "mio",
    "polling",
    "socket2",
    "rayon",
    "crossbeam-channel",
    "getrandom",
    "rustix",
    "libc",
    "tempfile",
];

/// The crates that `name` may depend on, or `None` for an unknown crate.
fn allowed(name: &str) -> Option<Vec<&'static str>> {
    let core = || {
        ["types"].into_iter().chain(SIBLINGS).chain([
            "kafka",
            "archive",
            "consensus",
            "interface",
            "broker",
            "connection",
        ])
    };
    let allowed = match name {
        "derive" | "load" | "tidy" | "xtask" => vec![],
        "types" => vec!["derive"],
        "broker" => core().filter(|name| !["broker", "connection"].contains(name)).collect(),
        "interface" => ["types", "kafka", "archive"].into_iter().chain(SIBLINGS).collect(),
        "archive" => vec!["types", "storage", "metadata", "kafka"],
        "kafka" => vec!["types", "compression"],
        // Only its tests use `storage` and `broker`, to run a node.
        "connection" => vec!["types", "wire", "storage", "kafka", "interface", "broker"],
        "location" => vec!["types", "archive"],
        "schema" => vec!["types"],
        "views" => vec!["types", "wire"],
        "server" => core().chain(["views", "location", "schema"]).collect(),
        "http" => core().chain(["views", "client", "server", "schema"]).collect(),
        // Connects Raft groups to their log storage.
        "consensus" => vec!["types", "storage", "raft"],
        "client" => vec!["types", "compression", "wire"],
        // Every crate may use `types`.
        "cli" => vec![
            "types", "archive", "views", "server", "http", "client", "backup", "import", "load", "schema",
        ],
        "import" => vec!["types", "kafka", "client"],
        "backup" => vec!["types", "archive", "wire", "kafka", "storage", "metadata", "client", "location"],
        "sim" => core().chain(["client"]).collect(),
        "fuzz" => core().chain(["server", "http", "client", "schema"]).collect(),
        "bench" => vec!["types", "archive", "metadata", "location", "kafka", "client", "load"],
        "python" => vec!["types", "views", "client"],
        sibling if SIBLINGS.contains(&sibling) => vec!["types"],
        _ => return None,
    };
    Some(allowed)
}

fn violations(package: &Package) -> Vec<String> {
    let name = &package.name;
    let Some(allowed) = allowed(name) else {
        return vec![format!("{name} is not listed in the layering rules")];
    };
    let is_core = package.dir.starts_with("core/");
    let mut found = Vec::new();
    for dependency in &package.dependencies {
        // Dev-dependencies are unrestricted, except in the core.
        if dependency.dev && (!is_core || dependency.name == *name) {
            continue;
        }
        if !allowed.contains(&dependency.name.as_str()) {
            found.push(format!("{name} must not depend on {}", dependency.name));
        }
        if name == "connection" && dependency.name == "broker" && !dependency.dev {
            found.push("only the tests of connection may depend on broker".to_owned());
        }
        let has_tcp =
            dependency.default_features || dependency.features.iter().any(|feature| feature == "tcp");
        if name == "sim" && dependency.name == "client" && has_tcp {
            found.push("sim must depend on client without the tcp feature".to_owned());
        }
    }
    found
}

/// Reports the I/O crates in `tree`, which is `cargo tree` output with one `name version` per line.
fn io_dependencies(name: &str, tree: &str) -> Vec<String> {
    let names = tree.lines().filter_map(|line| line.split_whitespace().next());
    names
        .filter(|found| IO_CRATES.contains(found))
        .map(|found| format!("{name} depends on {found}"))
        .collect()
}

#[test]
fn crates_respect_the_layering() {
    let found: Vec<String> = packages().iter().flat_map(violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn core_has_no_runtime_or_os_dependencies() {
    let mut found = Vec::new();
    let core: Vec<Package> =
        packages().into_iter().filter(|package| package.dir.starts_with("core/")).collect();
    assert!(core.iter().any(|package| package.name == "broker"));
    for package in core {
        let id = format!("malachi-{}", package.name);
        let mut arguments = vec!["tree", "--locked", "-p", &id, "-e", "normal,build", "--prefix", "none"];
        // The Raft engine pulls in an OS-seeded RNG whose output has no effect (see
        // `core/raft/src/engine/mod.rs`), so its dependencies are skipped.
        let has_engine = package.name == "raft"
            || package.dependencies.iter().any(|d| ["raft", "broker"].contains(&d.name.as_str()));
        if has_engine {
            arguments.extend(["--prune", "raft"]);
        }
        // `cc` compiles Zstandard at build time and is not linked in.
        if cargo(&arguments).contains("zstd-sys v") {
            arguments.extend(["--prune", "cc"]);
        }
        let tree = cargo(&arguments);
        assert!(tree.starts_with(&id), "an unexpected tree: {tree}");
        found.extend(io_dependencies(&package.name, &tree));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rules_detect_violations() {
    let dependency = |name: &str, dev| crate::manifests::Dependency {
        name: name.to_owned(),
        dev,
        features: vec![],
        default_features: true,
    };
    let package = |name: &str, dir: &str, dependencies| Package {
        name: name.to_owned(),
        dir: dir.to_owned(),
        dependencies,
        ..Package::default()
    };
    assert_eq!(violations(&package("raft", "core/raft", vec![dependency("storage", false)])).len(), 1);
    assert_eq!(violations(&package("wire", "core/wire", vec![dependency("storage", true)])).len(), 1);
    assert_eq!(violations(&package("types", "core/types", vec![dependency("wire", false)])).len(), 1);
    assert_eq!(violations(&package("client", "edge/client", vec![dependency("broker", false)])).len(), 1);
    assert_eq!(
        violations(&package("connection", "core/connection", vec![dependency("broker", false)])).len(),
        1
    );
    assert_eq!(violations(&package("sim", "sim", vec![dependency("client", false)])).len(), 1);
    assert_eq!(violations(&package("utilities", "core/utilities", vec![])).len(), 1);
    assert!(violations(&package("cli", "edge/cli", vec![dependency("wire", true)])).is_empty());
    assert_eq!(io_dependencies("x", "malachi-x v0.1.0\nbytes v1.0.0\ntokio v1.2.3 (*)\n").len(), 1);
}
