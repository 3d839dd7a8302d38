//! `malachi upgrade` on real processes. `make drill-upgrade` runs the tests that need the canary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::{Value, json};

use crate::http::client::with_console;
use crate::process::node::{start_cluster, three_nodes};
use crate::process::{Fixture, wait_for};

const CAP: &str = "MALACHI_RA_MACHINE_VERSION";

fn status(fixture: &Fixture) -> Value {
    serde_json::from_str(&fixture.run("upgrade status --json").unwrap()).unwrap()
}

fn markers_start_with(fixture: &Fixture, prefix: &str) -> bool {
    [fixture.log_dir(), fixture.raft_dir()]
        .iter()
        .all(|dir| std::fs::read_to_string(dir.join("malachi.format")).unwrap().starts_with(prefix))
}

fn canary() -> String {
    std::env::var("DRILL_NEW_BINARY").expect("run `make drill-upgrade`")
}

/// The modification time and the content of everything at and below `path`.
fn contents(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let modified = path.metadata().unwrap().modified().unwrap();
    let mut found = BTreeMap::from([(path.to_owned(), (modified, std::fs::read(path).unwrap_or_default()))]);
    for entry in path.read_dir().into_iter().flatten() {
        found.extend(contents(&entry.unwrap().path()));
    }
    found
}

#[test]
fn either_directory_of_an_older_release_is_refused_unchanged() {
    for directory in [Fixture::log_dir, Fixture::raft_dir] {
        let fixture = Fixture::new();
        let broker = fixture.start();
        fixture.run("produce t --create --sample 3").unwrap();
        assert!(broker.stop().success());
        let older = directory(&fixture);
        std::fs::write(older.join("malachi.format"), "format=3\nwritten_by=0.3.0\nrequires=0.3.0\n").unwrap();
        std::fs::remove_file(older.join("lock")).unwrap();
        let both = || [fixture.log_dir(), fixture.raft_dir()].map(|dir| contents(&dir));
        let before = both();
        let refusal = format!("{} {}", older.display(), types::TOO_OLD);

        let (code, line) = fixture.start_expecting_failure();
        assert!(code == Some(78) && line.contains(&refusal), "{code:?}: {line}");
        let dirs =
            format!("--log-dir {} --raft-dir {}", fixture.log_dir().display(), fixture.raft_dir().display());
        let export = format!("export t --output {}/exported", fixture.dir.path().display());
        for tool in ["inspect", "verify", &export, "recover --force --yes", "rebuild-meta any --yes"] {
            let error = fixture.run(&format!("data {tool} {dirs}")).unwrap_err();
            assert!(error.contains(&refusal) && error.contains("format_too_old"), "{tool}: {error}");
        }
        assert!(both() == before, "a refusal changed a directory");
    }
}

#[test]
fn location_of_an_older_release_is_refused_unchanged() {
    /// Frame version 1 and its checksum as the first manifest.
    const MANIFEST: &[u8] = b"\x01\xa4\x90\x96\x1e";
    let fixture = Fixture::new();
    let _broker = fixture.start();
    for manifest in ["manifests/000000000001", "backups/20261231T031706.274Z"] {
        let location = tempfile::tempdir().unwrap();
        let path = location.path().join(manifest);
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        std::fs::write(path, MANIFEST).unwrap();
        let before = contents(location.path());
        for command in [
            "backup list",
            "backup verify",
            "backup create",
            "restore",
            "restore --take-over --yes",
            "tier enable",
            "tier take-over --yes",
        ] {
            let error = fixture.run(&format!("{command} {}", location.path().display())).unwrap_err();
            assert!(error.contains(types::TOO_OLD) && error.contains("format_too_old"), "{command}: {error}");
            assert_eq!(contents(location.path()), before, "{command}");
        }
    }
}

#[test]
#[ignore = "needs two-releases"]
fn format_rises_only_when_the_operator_asks() {
    let mut fixture = Fixture::new();
    assert!(fixture.start().stop().success());
    fixture.binary = Some(canary());
    let broker = fixture.start();
    wait_for("the canary to be registered", || fixture.run("upgrade check").is_ok());
    let output = fixture.run("upgrade status").unwrap();
    assert!(output.contains("upgrade finalize") && output.contains("flag enable canary"), "{output}");
    let output = fixture.run("upgrade finalize --yes").unwrap();
    assert!(output.contains("from 7 to 8") && output.contains("flag enable canary"), "{output}");
    assert!(markers_start_with(&fixture, "format=4\n"));
    fixture.run("flag enable canary --yes").unwrap();
    wait_for("the new format", || markers_start_with(&fixture, "format=5\n"));
    assert!(!fixture.run("upgrade status").unwrap().contains("next:"));
    assert!(broker.stop().success());
    assert!(fixture.start().stop().success());
}

#[test]
#[ignore = "needs two-releases"]
fn version_rises_only_when_the_operator_asks() {
    const COMMAND: &str = "flag enable canary-command --yes";
    let (mut fixture, http) = with_console(Fixture::new().with(CAP, "7"));
    fixture.binary = Some(canary());
    let broker = fixture.start();
    wait_for("the cap to be registered", || status(&fixture)["nodes"][0]["version_cap"] == 7);
    assert!(fixture.run("upgrade finalize --yes").unwrap_err().contains("is capped at 7"));
    for line in [COMMAND, "flag enable canary --yes"] {
        assert!(fixture.run(line).unwrap_err().contains("upgrade_pending"));
    }
    let refused = http.login("admin", "admin123").post("/api/v1/upgrade/finalize", json!({})).error();
    assert!(refused.starts_with("409") && refused.contains("upgrade_pending"), "{refused}");
    assert!(broker.stop().success());

    let fixture = fixture.with(CAP, "99");
    let _broker = fixture.start();
    wait_for("the cap to be lifted", || fixture.run("upgrade check").is_ok());
    let canary = concat!(env!("CARGO_PKG_VERSION"), "-canary");
    for line in ["upgrade finalize --dry-run", "flag enable canary --dry-run"] {
        assert!(fixture.run(line).unwrap().contains(&format!("floor: 0.7.0 before, {canary} after")));
    }
    assert!(fixture.run("upgrade finalize").unwrap_err().contains("requires --yes"));
    assert_eq!(status(&fixture)["rollback_free"], true);
    assert!(fixture.run("upgrade finalize --yes").unwrap().contains("flag enable canary"));
    assert_eq!(status(&fixture)["rollback_floor"], canary);
    fixture.run(COMMAND).unwrap();
}

#[test]
fn second_node_of_three_cannot_be_stopped() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let a = &nodes[0].fixture;
    assert!(nodes.iter().all(|node| markers_start_with(&node.fixture, "format=4\n")));
    assert_eq!(nodes[0].metric("malachi_machine_version"), Some(7));
    assert!(a.run("upgrade check x").unwrap_err().contains("no_such_node"));
    wait_for("b to be dispensable", || a.run("upgrade check b").is_ok());
    brokers[2].take().unwrap().kill();
    wait_for("b to be needed", || {
        a.run("upgrade check b").is_err_and(|error| error.contains("vnode 0 would have 1 of 3 voters"))
    });
    wait_for("c to be dispensable", || a.run("upgrade check c").is_ok());
}
