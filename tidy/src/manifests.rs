//! Reads workspace packages, dependencies and features from `cargo metadata`, and checks the lint
//! configuration.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::Value;

use crate::tree::{files, read, root};

/// A workspace package.
#[derive(Clone, Debug, Default)]
pub(crate) struct Package {
    /// The name without the `malachi-` prefix.
    pub(crate) name: String,
    /// Folder of its manifest, relative to the root.
    pub(crate) dir: String,
    pub(crate) dependencies: Vec<Dependency>,
    /// Maps each feature to the features it enables.
    pub(crate) features: BTreeMap<String, Vec<String>>,
}

/// A dependency on another workspace package.
#[derive(Clone, Debug)]
pub(crate) struct Dependency {
    /// The name without the `malachi-` prefix.
    pub(crate) name: String,
    /// Whether this is a dev-dependency.
    pub(crate) dev: bool,
    pub(crate) features: Vec<String>,
    pub(crate) default_features: bool,
}

/// All packages of the workspace.
pub(crate) fn packages() -> Vec<Package> {
    let output = cargo(&["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&output).unwrap();
    let found: Vec<Package> = list(&metadata["packages"]).map(package).collect();
    assert!(found.len() > 5, "cargo metadata returned too few packages");
    found
}

/// Runs cargo in the repository root and returns its stdout.
pub(crate) fn cargo(arguments: &[&str]) -> String {
    let program = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(program).args(arguments).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Strips the `malachi-` prefix. Returns `None` for an external package.
fn workspace_name(name: &str) -> Option<String> {
    name.strip_prefix("malachi-").map(str::to_owned)
}

fn package(value: &Value) -> Package {
    let manifest = text(&value["manifest_path"]);
    let dir = manifest.strip_prefix(root().to_str().unwrap()).unwrap().trim_start_matches('/');
    let features = value["features"].as_object().unwrap().iter();
    Package {
        name: workspace_name(&text(&value["name"])).expect("every workspace package has the malachi- prefix"),
        dir: dir.trim_end_matches("Cargo.toml").trim_end_matches('/').to_owned(),
        dependencies: list(&value["dependencies"]).filter_map(dependency).collect(),
        features: features.map(|(name, enabled)| (name.clone(), list(enabled).map(text).collect())).collect(),
    }
}

fn dependency(value: &Value) -> Option<Dependency> {
    Some(Dependency {
        name: workspace_name(&text(&value["name"]))?,
        dev: value["kind"] == "dev",
        features: list(&value["features"]).map(text).collect(),
        default_features: value["uses_default_features"] == true,
    })
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Whether the manifest inherits the workspace lints.
fn has_lints(manifest: &str) -> bool {
    let mut lines = manifest.lines().skip_while(|line| *line != "[lints]").skip(1);
    lines.next() == Some("workspace = true")
}

#[test]
fn every_package_inherits_workspace_lints() {
    for package in packages() {
        assert!(
            has_lints(&read(&format!("{}/Cargo.toml", package.dir))),
            "{} does not inherit the workspace lints",
            package.name
        );
    }
    assert!(!has_lints("[package]\nname = \"malachi-x\"\n"), "the rule can fail");
    assert!(!has_lints("[lints]\n\n[package]\n"), "the rule can fail");
}

#[test]
fn simulator_skips_no_debug_assertion() {
    let manifest = read("Cargo.toml");
    let files = files();
    for Package { name, dir, .. } in packages() {
        if !manifest.contains(&format!("malachi-{name}.debug-assertions = false")) {
            continue;
        }
        for file in files.iter().filter(|file| file.is_rust() && file.path.starts_with(&dir)) {
            assert!(!file.text.contains("debug_assert"), "the tests skip an assertion in {}", file.path);
        }
    }
}

#[test]
fn core_and_simulator_share_the_banned_call_list() {
    let banned = read("core/clippy.toml");
    for call in
        ["std::time::Instant::now", "std::fs::read", "std::thread::spawn", "std::collections::HashMap"]
    {
        assert!(banned.contains(&format!("\"{call}\"")), "{call} is not banned");
    }
    assert_eq!(read("sim/clippy.toml"), banned, "sim/clippy.toml differs from core/clippy.toml");
    // Clippy uses only the nearest file, so a per-crate one would override the shared list.
    let overrides = |dir: &str| ["clippy.toml", ".clippy.toml"].map(|name| root().join(dir).join(name));
    for package in packages().iter().filter(|package| package.dir.starts_with("core/")) {
        assert!(
            overrides(&package.dir).iter().all(|path| !path.exists()),
            "{} has its own clippy.toml",
            package.name
        );
    }
}
