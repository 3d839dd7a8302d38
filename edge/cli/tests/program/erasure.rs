//! A purged topic's values leave every file of an idle broker.

use std::path::Path;
use std::process::Command;

use crate::backup::{command, ok};
use crate::process::{Fixture, wait_for};

const SECRET: &str = "a-value-that-must-go";

fn files_with_secret(dir: &Path) -> String {
    let output = Command::new("grep").args(["-rlsF", SECRET]).arg(dir).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn purged_values_leave_the_journal() {
    let fixture = &Fixture::new();
    let mut broker = fixture.start();
    broker.allow_log("a live value overrides");
    let input = tempfile::NamedTempFile::new().unwrap();
    // The journal takes only writes to several ranges at once.
    let lines = Vec::from_iter((0..64).map(|key| format!("{key}\t{SECRET}\n")));
    std::fs::write(&input, lines.concat()).unwrap();
    ok(fixture, "topic create t --ranges 8");
    wait_for("a journaled write", || {
        let output =
            command(fixture, "produce t --format kv").stdin(input.reopen().unwrap()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        files_with_secret(fixture.dir.path()).contains("journal/")
    });
    ok(fixture, "topic delete t --purge --yes");
    ok(fixture, "config set erasure.files.ms=2s");
    wait_for("the erasure", || files_with_secret(fixture.dir.path()).is_empty());
}
