//! Bans machine-specific absolute paths, host names and registry mirrors.

use crate::tree::{File, files, read};

/// Path prefixes that are specific to a developer's machine.
const LOCAL_PATHS: [&str; 5] = ["/home/", "/root/", "/Users/", "/work/", "/tmp/"];
/// Loopback hosts, placeholders and the SVG namespace.
const ALLOWED_HOSTS: [&str; 6] = ["localhost", "127.0.0.1", "[::1]", "$", "{", "www.w3.org/2000/svg"];
/// Public object stores, whose names decide how a request is signed.
const STORE_HOSTS: [&str; 2] = ["s3.amazonaws.com", "storage.googleapis.com"];
/// Third-party or generated files.
const EXEMPT_FILES: [&str; 3] = ["LICENSE", "Cargo.lock", "console/package-lock.json"];
fn violations(file: &File) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in file.text.lines().enumerate() {
        let mut report = |message: &str| found.push(format!("{}:{}: {message}", file.path, number + 1));
        if let Some(prefix) = LOCAL_PATHS.iter().find(|prefix| line.contains(*prefix)) {
            report(&format!("{prefix} is a machine-specific path"));
        }
        for scheme in ["http", "https"].map(|name| format!("{name}:{}", "//")) {
            let mut hosts = line.match_indices(&scheme).map(|(at, _)| &line[at + scheme.len()..]);
            let is_external =
                |host: &&str| host.starts_with(|c: char| c.is_alphanumeric()) && !is_allowed_host(host);
            if hosts.any(|host| is_external(&host)) {
                report("URL names an external host");
            }
        }
    }
    found
}

fn is_allowed_host(host: &str) -> bool {
    ALLOWED_HOSTS.iter().chain(&STORE_HOSTS).any(|allowed| host.starts_with(allowed))
}

/// Requires all locked packages to come from one registry, with no git sources.
fn unexpected_sources(lock: &str) -> Vec<String> {
    let mut sources: Vec<&str> = lock.lines().filter_map(|line| line.strip_prefix("source = ")).collect();
    sources.sort_unstable();
    sources.dedup();
    let is_single_registry =
        sources.len() <= 1 && sources.iter().all(|source| source.starts_with("\"registry+"));
    if is_single_registry {
        Vec::new()
    } else {
        sources.iter().map(|source| format!("Cargo.lock: {source}")).collect()
    }
}

#[test]
fn no_machine_specific_paths_or_hosts() {
    let files = files();
    // This file contains the patterns it searches for.
    let checked = files
        .iter()
        .filter(|file| !EXEMPT_FILES.contains(&&*file.path) && file.path != "tidy/src/portability.rs");
    let mut found: Vec<String> = checked.flat_map(violations).collect();
    found.extend(unexpected_sources(&read("Cargo.lock")));
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn npm_lock_file_names_no_registry() {
    assert!(!read("console/package-lock.json").contains("\"resolved\":"), "see console/.npmrc");
}

#[test]
fn rule_detects_violations() {
    let file = |text: &str| File { path: "docs/x.md".to_owned(), text: text.to_owned() };
    assert_eq!(violations(&file("fine\ncd /home/someone/x")).len(), 1);
    assert_eq!(violations(&file("see https://mirror.internal/x")).len(), 1);
    assert!(violations(&file("curl http://127.0.0.1:4041/health; https://localhost/")).is_empty());
    let registry = "source = \"registry+https://a.example/index\"\n";
    assert!(unexpected_sources(&registry.repeat(2)).is_empty());
    assert_eq!(
        unexpected_sources(&format!("{registry}source = \"registry+https://b.example/index\"\n")).len(),
        2
    );
    assert_eq!(unexpected_sources("source = \"git+https://a.example/x\"\n").len(), 1);
}
