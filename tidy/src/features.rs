//! Restricts cargo features: only the simulator may enable mutants, and only tests may build the disk
//! conformance suite.

use crate::manifests::{Package, cargo, packages};
use crate::tree::read;

fn violations(package: &Package) -> Vec<String> {
    let name = &package.name;
    let mut found = Vec::new();
    for dependency in &package.dependencies {
        let enables = |feature: &str| dependency.features.iter().any(|name| name == feature);
        if enables("mutants") && name != "sim" {
            found.push(format!("{name} enables mutants"));
        }
        if enables("conformance") && !dependency.dev {
            found.push(format!("{name} enables the conformance suite outside dev-dependencies"));
        }
    }
    // A crate's own mutant feature may forward to its dependencies, but no other feature may.
    let others = package.features.iter().filter(|(feature, _)| *feature != "mutants");
    let forwarded = others.flat_map(|(_, enabled)| enabled).filter(|enabled| enabled.ends_with("/mutants"));
    found.extend(forwarded.map(|enabled| format!("a feature of {name} enables {enabled}")));
    if package
        .features
        .get("default")
        .is_some_and(|enabled| enabled.iter().any(|enabled| enabled == "mutants"))
    {
        found.push(format!("{name} enables mutants by default"));
    }
    found
}

#[test]
fn only_the_simulator_enables_mutants() {
    let packages = packages();
    let found: Vec<String> = packages.iter().flat_map(violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
    let simulator = packages.iter().find(|package| package.name == "sim").unwrap();
    let enables_mutants =
        |package: &Package| package.dependencies.iter().any(|d| d.features.contains(&"mutants".to_owned()));
    assert!(enables_mutants(simulator), "the simulator must enable mutants to show that it detects them");
}

#[test]
fn default_build_has_no_mutants_and_omits_only_the_simulator() {
    let tree = ["tree", "--locked", "--prefix", "none", "--format", "[{f}] {p}"];
    let has_mutants = |tree: &str| tree.split(['[', ',', ']']).any(|feature| feature == "mutants");
    let default = cargo(&tree);
    assert!(!has_mutants(&default), "a plain `cargo build` enables mutants");
    assert!(has_mutants(&cargo(&[&tree[..], &["--workspace"]].concat())), "the rule can fail");
    for Package { name, .. } in packages() {
        assert_eq!(default.contains(&format!(" malachi-{name} v")), name != "sim", "default-members: {name}");
    }
}

#[test]
fn release_guard_covers_every_crate_with_mutants() {
    assert!(read("edge/server/src/lib.rs").contains("!broker::HAS_MUTANTS"));
    let broker = read("core/broker/src/lib.rs");
    for Package { name, features, .. } in packages() {
        if features.contains_key("mutants") && name != "broker" {
            assert!(broker.contains(&format!("{name}::HAS_MUTANTS")), "broker::HAS_MUTANTS omits {name}");
        }
    }
}

#[test]
fn rule_detects_violations() {
    let dependency = |feature: &str| crate::manifests::Dependency {
        name: "storage".to_owned(),
        dev: false,
        features: vec![feature.to_owned()],
        default_features: true,
    };
    let package = |name: &str, feature| Package {
        name: name.to_owned(),
        dependencies: vec![dependency(feature)],
        ..Package::default()
    };
    assert_eq!(violations(&package("server", "mutants")).len(), 1);
    assert_eq!(violations(&package("server", "conformance")).len(), 1);
    assert!(violations(&package("sim", "mutants")).is_empty());
    let mut forwarding = package("cli", "");
    forwarding.features.insert("chaos".to_owned(), vec!["server/mutants".to_owned()]);
    forwarding.features.insert("default".to_owned(), vec!["mutants".to_owned()]);
    assert_eq!(violations(&forwarding).len(), 2);
}
