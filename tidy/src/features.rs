//! Restricts cargo features: only the simulator may enable test-hooks, and only tests may build the disk
//! conformance suite.

use crate::manifests::{Package, packages};

fn violations(package: &Package) -> Vec<String> {
    let name = &package.name;
    let mut found = Vec::new();
    for dependency in &package.dependencies {
        let enables = |feature: &str| dependency.features.iter().any(|name| name == feature);
        if enables("test-hooks") && name != "sim" {
            found.push(format!("{name} enables test-hooks"));
        }
        if enables("conformance") && !dependency.dev {
            found.push(format!("{name} enables the conformance suite outside dev-dependencies"));
        }
    }
    // A crate's own `test-hooks` feature may forward to its dependencies, but no other feature may.
    let others = package.features.iter().filter(|(feature, _)| *feature != "test-hooks");
    let forwarded =
        others.flat_map(|(_, enabled)| enabled).filter(|enabled| enabled.ends_with("/test-hooks"));
    found.extend(forwarded.map(|enabled| format!("a feature of {name} enables {enabled}")));
    if package
        .features
        .get("default")
        .is_some_and(|enabled| enabled.iter().any(|enabled| enabled == "test-hooks"))
    {
        found.push(format!("{name} enables test-hooks by default"));
    }
    found
}

#[test]
fn only_the_simulator_enables_test_hooks() {
    let packages = packages();
    let found: Vec<String> = packages.iter().flat_map(violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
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
    assert_eq!(violations(&package("server", "test-hooks")).len(), 1);
    assert_eq!(violations(&package("server", "conformance")).len(), 1);
    assert!(violations(&package("sim", "test-hooks")).is_empty());
    let mut forwarding = package("cli", "");
    forwarding.features.insert("chaos".to_owned(), vec!["server/test-hooks".to_owned()]);
    forwarding.features.insert("default".to_owned(), vec!["test-hooks".to_owned()]);
    assert_eq!(violations(&forwarding).len(), 2);
}
