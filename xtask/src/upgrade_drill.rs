//! `make drill-upgrade`: builds the canary, and runs the tests that upgrade to it from this tree without it.

use crate::harness::WORKSPACE;
use crate::shell::{Result, cargo, run};
use crate::{drill, target_dir};

pub(crate) fn build_and_run() -> Result {
    let target = target_dir()?;
    let dir = format!("{target}/upgrade-drill");
    std::fs::create_dir_all(&dir)?;
    // With the examples, cargo resolves the same features as for the tests, and builds only the top crate again.
    run(&mut cargo(&format!("build {WORKSPACE} --bins --examples --features canary")))?;
    let new = format!("{dir}/malachi-canary");
    std::fs::copy(format!("{target}/debug/malachi"), &new)?;
    // Each of these first builds the workspace again, which puts back the binary without the canary.
    let environment = [("DRILL_NEW_BINARY", new.as_str())];
    drill::run_test("upgrade::format_rises_only_when_the_operator_asks", &environment)?;
    drill::run_test("upgrade::version_rises_only_when_the_operator_asks", &environment)?;
    drill::under("an_upgrade", &environment)
}
