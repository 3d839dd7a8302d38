//! `malachi upgrade` on real processes. `make drill-upgrade` runs the tests that need other binaries.

use serde_json::{Value, json};

use crate::http::client::with_console;
use crate::process::node::{start_cluster, three_nodes};
use crate::process::{Fixture, wait_for};

const PIN: &str = "MALACHI_RA_MACHINE_VERSION";

fn status(fixture: &Fixture) -> Value {
    serde_json::from_str(&fixture.run("upgrade status --json").unwrap()).unwrap()
}

fn markers_start_with(fixture: &Fixture, prefix: &str) -> bool {
    [fixture.log_dir(), fixture.raft_dir()]
        .iter()
        .all(|dir| std::fs::read_to_string(dir.join("malachi.format")).unwrap().starts_with(prefix))
}

/// Makes `fixture` run the binary that an environment variable names.
fn install(fixture: &mut Fixture, variable: &str) {
    fixture.binary = Some(std::env::var(variable).expect(variable));
}

#[test]
fn format_rises_only_when_the_operator_asks() {
    let mut fixture = Fixture::new().with(PIN, "2");
    assert!(fixture.start().stop().success());
    assert!(markers_start_with(&fixture, "format=2\n"));
    fixture.env.pop();
    for dir in [fixture.log_dir(), fixture.raft_dir()] {
        let node = std::fs::read_to_string(dir.join("malachi.node")).unwrap();
        std::fs::write(dir.join("malachi.format"), format!("malachi 1\nnode {node}")).unwrap();
        std::fs::remove_file(dir.join("malachi.node")).unwrap();
    }
    let broker = fixture.start();
    wait_for("the format to be registered", || status(&fixture)["nodes"][0]["format"] == 1);
    let output = fixture.run("upgrade status").unwrap();
    assert!(output.contains("upgrade finalize") && output.contains("flag enable format-3"), "{output}");
    assert!(markers_start_with(&fixture, "malachi 1\n"));
    fixture.run("flag enable format-2 --yes").unwrap();
    wait_for("the new format", || status(&fixture)["nodes"][0]["format"] == 2);
    assert_eq!(status(&fixture)["rollback_floor"], "0.2.0");
    let output = fixture.run("upgrade finalize --yes").unwrap();
    assert!(output.contains("from 2 to 3") && output.contains("flag enable format-3"), "{output}");
    assert!(markers_start_with(&fixture, "format=2\n"));
    fixture.run("flag enable format-3 --yes").unwrap();
    wait_for("the last format", || markers_start_with(&fixture, "format=3\n"));
    assert!(!fixture.run("upgrade status").unwrap().contains("next:"));
    assert!(broker.stop().success());
    assert!(fixture.start().stop().success());
}

#[test]
#[ignore = "needs two-releases"]
fn data_of_the_previous_release_is_served_once_it_is_finalized() {
    const RECORDS: &str = "a\nb\nc\n";
    let mut fixture = Fixture::new().with(PIN, "1");
    let [input, backup] = ["input", "backup"].map(|name| fixture.dir.path().join(name).display().to_string());
    std::fs::write(&input, RECORDS).unwrap();
    install(&mut fixture, "DRILL_OLD_BINARY");
    let broker = fixture.start();
    fixture.run(&format!("produce t --create --file {input}")).unwrap();
    fixture.run(&format!("backup create {backup}")).unwrap();
    assert!(broker.stop().success());

    let old = fixture.binary.take();
    fixture.env.pop();
    let (code, line) = fixture.start_expecting_failure();
    assert!(code == Some(78) && line.contains("run `malachi upgrade finalize`"), "{code:?}: {line}");
    fixture.binary.clone_from(&old);
    let broker = fixture.start();
    wait_for("the pin to be lifted", || fixture.run("upgrade check").is_ok());
    fixture.run("upgrade finalize --yes").unwrap();
    assert!(broker.stop().success());

    fixture.binary = None;
    let broker = fixture.start();
    // From here on, the previous release is the client.
    fixture.binary = old;
    fixture.run(&format!("produce t --file {input}")).unwrap();
    assert_eq!(fixture.run("consume t --group g").unwrap(), RECORDS.repeat(2));
    assert!(markers_start_with(&fixture, "malachi 1\n"));
    fixture.run("flag enable format-2").unwrap();
    wait_for("the new format", || markers_start_with(&fixture, "format=2\n"));
    assert!(broker.stop().success());
    let rolled_back = fixture.start();
    assert_eq!(fixture.run("consume t").unwrap(), RECORDS.repeat(2));
    assert!(rolled_back.stop().success());

    let old = fixture.binary.take();
    let broker = fixture.start();
    wait_for("the new release to be registered", || fixture.run("upgrade check").is_ok());
    for line in ["upgrade finalize --yes", "flag enable format-3 -y", &format!("produce t --file {input}")] {
        fixture.run(line).unwrap();
    }
    assert!(broker.stop().success());
    fixture.binary = old;
    let (code, line) = fixture.start_expecting_failure();
    assert!(code == Some(78) && line.contains("0.3.0 or newer"), "{code:?}: {line}");
    let old = fixture.binary.take();
    let _upgraded = fixture.start();
    fixture.binary = old;
    assert_eq!(fixture.run("consume t").unwrap(), RECORDS.repeat(3));
    assert_eq!(fixture.run("consume t --group g").unwrap(), RECORDS);

    let target = Fixture::new();
    let _broker = target.start();
    target.run(&format!("restore {backup}")).unwrap();
    assert_eq!(target.run("consume t").unwrap(), RECORDS);
}

#[test]
#[ignore = "needs two-releases"]
fn version_rises_only_when_the_operator_asks() {
    const COMMAND: &str = "flag enable canary-command --yes";
    let (mut fixture, http) = with_console(Fixture::new().with(PIN, "2"));
    install(&mut fixture, "DRILL_NEW_BINARY");
    let broker = fixture.start();
    wait_for("the pin to be registered", || status(&fixture)["nodes"][0]["pin"] == 2);
    assert!(fixture.run("upgrade finalize --yes").unwrap_err().contains("is pinned to 2"));
    for line in [COMMAND, "flag enable canary --yes"] {
        assert!(fixture.run(line).unwrap_err().contains("upgrade_pending"));
    }
    let refused = http.login("admin", "admin123").post("/api/v1/upgrade/finalize", json!({})).error();
    assert!(refused.starts_with("409") && refused.contains("upgrade_pending"), "{refused}");
    assert!(broker.stop().success());

    let fixture = fixture.with(PIN, "99");
    let _broker = fixture.start();
    wait_for("the pin to be lifted", || fixture.run("upgrade check").is_ok());
    let canary = concat!(env!("CARGO_PKG_VERSION"), "-canary");
    for line in ["upgrade finalize --dry-run", "flag enable canary --dry-run"] {
        assert!(fixture.run(line).unwrap().contains(&format!("floor: 0.2.0 before, {canary} after")));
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
    assert!(nodes.iter().all(|node| markers_start_with(&node.fixture, "format=3\n")));
    assert_eq!(nodes[0].metric("malachi_machine_version"), Some(3));
    assert!(a.run("upgrade check x").unwrap_err().contains("no_such_node"));
    wait_for("b to be dispensable", || a.run("upgrade check b").is_ok());
    brokers[2].take().unwrap().kill();
    wait_for("b to be needed", || {
        a.run("upgrade check b").is_err_and(|error| error.contains("vnode 0 would have 1 of 3 voters"))
    });
    wait_for("c to be dispensable", || a.run("upgrade check c").is_ok());
}
