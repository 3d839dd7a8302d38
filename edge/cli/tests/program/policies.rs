//! Tests `malachi policy` against a real broker.

use crate::process::Fixture;

/// Runs the CLI as `user`. Returns stdout on success, or `Error: CODE` from stderr.
pub(crate) fn malachi(fixture: &Fixture, user: &str, args: &[&str]) -> Result<String, String> {
    let mut command = fixture.command(args);
    // A fake clock is for the broker alone.
    command.env_remove("LD_PRELOAD");
    command.env("MALACHI_HOST", "127.0.0.1").env("MALACHI_PORT", fixture.port.to_string());
    let output =
        command.env("MALACHI_USER", user).env("MALACHI_PASS", format!("{user}123")).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        return Ok(text(output.stdout));
    }
    let stderr: String =
        text(output.stderr).split_inclusive('\n').filter(|line| !line.starts_with("Retry ")).collect();
    Err(stderr.split(": ").take(2).collect::<Vec<_>>().join(": "))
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
        "auto_split\ton\tdefault\nplacement.max_skew\toff\tdefault\nplacement.min_domains\toff\tdefault\n\
         placement.prefer\toff\tdefault\nplacement.require\toff\tdefault\n\
         placement.strict_domains\toff\tdefault\nreplication_factor\t3\tdefault\n\
         retention.local_max_age_ms\toff\tdefault\nretention.local_max_bytes\toff\tdefault\n\
         retention.max_age_ms\t1000\tdefault\nretention.max_bytes\toff\tdefault\n\
         retention.max_topic_bytes\toff\tdefault\n\
         retention.read_max_age_ms\toff\tdefault\nretention.unread_max_age_ms\toff\tdefault\n\
         spread_by\toff\tdefault\ntier\toff\tdefault\n"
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
    for limit in ["retention.read_max_age_ms", "retention.max_age_ms"] {
        assert_eq!(settings["settings"][limit], serde_json::json!({ "value": null, "from": "undefined" }));
    }
    assert_eq!(
        run_ok(&["policy", "unbind", "orders"]),
        "Topic \"orders\" now uses its own settings and the cluster defaults\n"
    );
    assert!(run_ok(&["policy", "get", "orders"]).contains("retention.max_age_ms\t1000\tdefault\n"));

    let denied = Err("Error: permission_denied".to_owned());
    assert_eq!(malachi(&fixture, "producer", &["policy", "list"]), denied);
    assert_eq!(malachi(&fixture, "producer", &["policy", "define", "x", "--max-bytes", "0"]), denied);
    for kind in ["policy_defined", "policy_deleted", "policy_bound"] {
        broker.wait_for_output(kind);
    }
}

#[test]
fn constraints_are_checked_when_defined_and_explained_when_unmet() {
    let fixture = Fixture::new().with("MALACHI_LOG_ATTRIBUTES", "disk=ssd");
    let _broker = fixture.start();
    let printed = |line: &str| {
        let output = fixture.cli(line).output().unwrap();
        String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
    };
    assert_eq!(printed("policy define p --require disk=ssd,!spot"), "Policy \"p\" defined\n");
    printed("topic create t");
    printed("policy bind t p");
    for (line, expected) in [
        ("policy define p --require disk=ssd,,", "expected an attribute name at position 10"),
        ("policy define p --spread-by disk=ssd", "at position 5"),
        ("policy define p --spread-by zone", "no node has the attribute \"zone\""),
        ("policy define p --require disk=nvme", "no node satisfies \"disk=nvme\"; writes are refused"),
        ("explain range t 0", "no node satisfies \"disk=nvme\""),
    ] {
        let output = printed(line);
        assert!(output.contains(expected), "{line}: {output}");
    }
}
