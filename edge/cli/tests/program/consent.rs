//! A command that cannot be undone changes nothing in a script that has not passed `--yes`.

use crate::backup::{json, ok, refused};
use crate::process::Fixture;

#[test]
fn permanent_change_says_so_and_needs_consent() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    for line in [
        "topic create t",
        "topic create f --partitions 2",
        "produce t --sample 1 --key k",
        "group create t g",
    ] {
        ok(fixture, line);
    }
    let id = ok(fixture, "consume t --print-ids").split('\t').next().unwrap().to_owned();
    for line in [
        "topic seal t",
        "topic delete t --purge",
        "topic delete-key t k",
        "topic accept-loss t --round 1",
        "topic alter f --partitions 3",
        "topic alter t --ranges 2",
        "range split t 0",
        "loadtest --topic t --ranges 2 --duration 1",
        "group reset t g --to-end",
        &format!("group skip t g {id}"),
        "group delete t g",
        "data rebuild-meta any",
        "import kafka 127.0.0.1:1 --finish",
        "import force-finish",
        &format!("restore {} --take-over", fixture.dir.path().display()),
    ] {
        refused(fixture, line, &["cannot be undone", "requires --yes"]);
    }
    let [elastic, fixed, group] =
        ["topic describe t", "topic describe f", "group describe t g"].map(|line| json(fixture, line));
    assert_eq!(elastic["state"], "active");
    assert_eq!([&elastic["partitions"], &fixed["partitions"], &group["lag"]], [1, 2, 1]);

    for line in [
        "group reset t g --to-end --dry-run",
        "topic accept-loss t --withdraw",
        "topic alter f --partitions 2",
        "range split t 0 --yes",
        "range split t 1",
        "topic seal t --yes",
        "user create ann its-password",
        "user delete ann",
    ] {
        ok(fixture, line);
    }
}
