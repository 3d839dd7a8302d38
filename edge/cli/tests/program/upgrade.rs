//! `malachi upgrade` on real processes. A pin to version 1 produces the state that release 0.1.0 leaves behind.

use serde_json::{Value, json};

use crate::http::client::with_console;
use crate::process::node::{start_cluster, three_nodes};
use crate::process::{Fixture, wait_for};

const PIN: &str = "MALACHI_RA_MACHINE_VERSION";

/// Returns standard output, or standard error if the command fails.
fn run(fixture: &Fixture, line: &str) -> Result<String, String> {
    let output = fixture
        .command(&line.split(' ').collect::<Vec<_>>())
        .env("MALACHI_PORT", fixture.port.to_string())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn status(fixture: &Fixture) -> Value {
    serde_json::from_str(&run(fixture, "upgrade status --json").unwrap()).unwrap()
}

fn markers_start_with(fixture: &Fixture, prefix: &str) -> bool {
    [fixture.log_dir(), fixture.raft_dir()]
        .iter()
        .all(|dir| std::fs::read_to_string(dir.join("malachi.format")).unwrap().starts_with(prefix))
}

#[test]
fn version_and_format_rise_only_when_the_operator_asks() {
    const GRANT: &str = "acl grant consumer group billing";
    let (fixture, http) = with_console(Fixture::new().with(PIN, "1"));
    let broker = fixture.start();
    wait_for("the pin to be registered", || status(&fixture)["nodes"][0]["pin"] == 1);
    assert!(run(&fixture, GRANT).unwrap_err().contains("upgrade_pending"));
    assert!(run(&fixture, "upgrade finalize --yes").unwrap_err().contains("is pinned to 1"));
    assert!(run(&fixture, "flag enable format-2").unwrap_err().contains("upgrade_pending"));
    let refused = http.login("admin", "admin123").post("/api/v1/upgrade/finalize", json!({})).error();
    assert!(refused.starts_with("409") && refused.contains("upgrade_pending"), "{refused}");
    assert!(broker.stop().success());

    let fixture = fixture.with(PIN, "99");
    let broker = fixture.start();
    wait_for("the pin to be lifted", || run(&fixture, "upgrade check").is_ok());
    for line in ["upgrade finalize --dry-run", "flag enable format-2 --dry-run"] {
        assert!(run(&fixture, line).unwrap().contains("rollback floor: 0.1.0 before, 0.2.0 after"));
    }
    assert!(run(&fixture, "upgrade finalize").unwrap_err().contains("requires --yes"));
    assert_eq!(status(&fixture)["rollback_free"], true);
    assert!(run(&fixture, "upgrade finalize --yes").unwrap().contains("flag enable format-2"));
    assert_eq!(status(&fixture)["rollback_floor"], "0.2.0");
    run(&fixture, GRANT).unwrap();

    assert!(markers_start_with(&fixture, "malachi 1\n"));
    run(&fixture, "flag enable format-2").unwrap();
    wait_for("the new format", || status(&fixture)["nodes"][0]["format"] == 2);
    assert!(markers_start_with(&fixture, "format=2\n"));
    assert!(broker.stop().success());
    let _broker = fixture.start();
    assert!(run(&fixture, "acl list consumer").unwrap().contains("billing"));
}

#[test]
fn second_node_of_three_cannot_be_stopped() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let a = &nodes[0].fixture;
    assert!(markers_start_with(a, "format=2\n"));
    assert_eq!(nodes[0].metric("malachi_machine_version"), Some(2));
    assert!(run(a, "upgrade check x").unwrap_err().contains("no_such_node"));
    wait_for("b to be dispensable", || run(a, "upgrade check b").is_ok());
    brokers[2].take().unwrap().kill();
    wait_for("b to be needed", || {
        run(a, "upgrade check b").is_err_and(|error| error.contains("vnode 0 would have 1 of 3 voters"))
    });
    wait_for("c to be dispensable", || run(a, "upgrade check c").is_ok());
}
