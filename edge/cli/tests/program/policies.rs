//! Tests `malachi policy` against a real broker.

use crate::process::Fixture;

/// Runs the CLI as `user`. Returns stdout on success, or `Error: CODE` from stderr.
pub(crate) fn malachi(fixture: &Fixture, user: &str, args: &[&str]) -> Result<String, String> {
    let mut command = fixture.command(args);
    command.env("MALACHI_HOST", "127.0.0.1").env("MALACHI_PORT", fixture.port.to_string());
    let output =
        command.env("MALACHI_USER", user).env("MALACHI_PASS", format!("{user}123")).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        return Ok(text(output.stdout));
    }
    Err(text(output.stderr).split(": ").take(2).collect::<Vec<_>>().join(": "))
}

#[test]
fn a_policy_is_defined_bound_shown_and_removed() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_MAX_AGE_MS", "1000");
    let broker = fixture.start();
    let admin = |args: &[&str]| malachi(&fixture, "admin", args);
    let run_ok = |args: &[&str]| admin(args).unwrap();
    let run_err = |args: &[&str]| admin(args).unwrap_err();
    run_ok(&["topic", "create", "orders"]);
    assert_eq!(run_ok(&["policy", "list"]), "");
    assert_eq!(
        run_ok(&["policy", "get", "orders"]),
        "auto_split\ton\tdefault\nretention.max_age_ms\t1000\tdefault\nretention.max_bytes\toff\tdefault\n\
         retention.read_max_age_ms\toff\tdefault\nretention.unread_max_age_ms\toff\tdefault\n\
         spread_by\toff\tdefault\n"
    );
    let define = ["policy", "define", "read-once", "--read-max-age-ms", "0"];
    assert_eq!(run_err(&define), "Error: invalid_policy", "unread records need an age limit");
    let bounded = [&define[..], &["--unread-max-age-ms", "86400000", "--max-bytes", "off"]].concat();
    assert_eq!(run_ok(&bounded), "Policy \"read-once\" defined\n");
    assert_eq!(
        run_ok(&["policy", "list"]),
        "read-once\tretention.max_bytes=off retention.read_max_age_ms=0 retention.unread_max_age_ms=86400000\n"
    );
    assert_eq!(run_err(&["policy", "bind", "orders", "readonce"]), "Error: no_such_policy");
    assert_eq!(run_err(&["policy", "bind", "order", "read-once"]), "Error: no_such_topic");
    let bound = run_ok(&["policy", "bind", "orders", "read-once"]);
    assert_eq!(bound, "Topic \"orders\" bound to policy \"read-once\"\n");
    let settings = run_ok(&["policy", "get", "orders"]);
    assert!(
        settings.contains("max_age_ms\t1000\tdefault\n") && settings.contains("max_bytes\toff\tpolicy"),
        "{settings}"
    );
    assert_eq!(run_err(&["policy", "delete", "read-once"]), "Error: policy_in_use");
    assert_eq!(run_ok(&["policy", "delete", "read-once", "--force"]), "Policy \"read-once\" deleted\n");
    assert_eq!(run_err(&["policy", "delete", "read-once"]), "Error: no_such_policy");
    let settings = run_ok(&["policy", "get", "orders", "--json"]);
    let settings: serde_json::Value = serde_json::from_str(&settings).unwrap();
    assert_eq!((&settings["policy"], &settings["defined"]), (&"read-once".into(), &false.into()));
    assert_eq!(
        settings["settings"]["retention.max_age_ms"]["value"],
        serde_json::Value::Null,
        "a topic bound to a deleted policy retains everything"
    );
    assert_eq!(run_ok(&["policy", "unbind", "orders"]), "Topic \"orders\" now uses the cluster defaults\n");
    assert!(run_ok(&["policy", "get", "orders"]).contains("retention.max_age_ms\t1000\tdefault\n"));

    let denied = Err("Error: permission_denied".to_owned());
    assert_eq!(malachi(&fixture, "producer", &["policy", "list"]), denied);
    assert_eq!(malachi(&fixture, "producer", &["policy", "define", "x", "--max-bytes", "0"]), denied);
    for kind in ["policy_defined", "policy_deleted", "policy_bound"] {
        broker.wait_for_output(kind);
    }
}
