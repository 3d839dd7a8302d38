//! The upgrade drill: from the previous release to this build, back, forward again and on to the canary. Then
//! it finalizes, raises the format, and expects a rollback to be refused.
//!
//! `make drill-upgrade` builds the other two binaries. The `canary` feature adds a machine version, a
//! command, a cluster flag and an on-disk format.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::load::Load;
use super::rig::{Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random, metadata};
use crate::process::wait_for;

const CURRENT: &str = env!("CARGO_BIN_EXE_malachi");
const PIN: &str = "MALACHI_RA_MACHINE_VERSION";
const CANARY_COMMAND: &str = "flag enable canary-command";
const CANARY_FLAG: &str = "flag enable canary";

pub(crate) fn run(config: DrillConfig) {
    let [old, new] = ["DRILL_OLD_BINARY", "DRILL_NEW_BINARY"].map(|name| std::env::var(name).expect(name));
    let mut order = [0, 1, 2];
    Random::new(config.seed).shuffle(&mut order);
    let [first, second, last] = order;
    let mut rig = Rig::start_with(&[], Volumes::Plain, |fixture| fixture.binary = Some(old.clone()));
    let load = rig.load();
    let original_formats = formats(&rig);
    let version = status(&rig)["machine_version"].as_u64().unwrap();

    roll(&mut rig, &load, &order, CURRENT);
    assert_rollback_is_free(&rig, version, &original_formats);
    roll(&mut rig, &load, &order, &old);
    roll(&mut rig, &load, &order, CURRENT);

    rig.nodes[first].fixture.env.push((PIN.to_owned(), version.to_string()));
    roll(&mut rig, &load, &[first, second], &new);
    let old_node = &rig.nodes[last].name;
    for (command, cause) in [
        (CANARY_FLAG, format!("that flag: {old_node}.")),
        ("upgrade finalize --yes", format!("{old_node} runs release")),
    ] {
        let refusal = rig.cli(second, command).unwrap_err();
        assert!(refusal.contains(&cause), "{command}: {refusal}");
    }
    // The old node now receives a command and a peer message that it does not know.
    assert!(rig.cli(second, CANARY_COMMAND).is_err());
    roll(&mut rig, &load, &[last], &new);
    for index in order {
        for command in ["upgrade finalize --yes", CANARY_COMMAND] {
            let refusal = rig.cli(index, command).unwrap_err();
            assert!(refusal.contains("upgrade_pending"), "{command}: {refusal}");
        }
    }
    assert_rollback_is_free(&rig, version, &original_formats);

    rig.nodes[first].fixture.env.pop();
    wait_for("a safe moment to stop", || {
        rig.cli(second, &format!("upgrade check {}", rig.nodes[first].name)).is_ok()
    });
    rig.restart(&load, first, "without its version pin");
    wait_for("nothing to block the upgrade", || rig.cli(first, "upgrade check").is_ok());
    rig.cli(first, "upgrade finalize --yes").unwrap();
    rig.cli(second, CANARY_COMMAND).unwrap();
    wait_for("the new machine version", || status(&rig)["machine_version"].as_u64() > Some(version));
    assert_eq!(formats(&rig), original_formats, "finalizing changes no format");
    rig.cli(last, CANARY_FLAG).unwrap();
    let is_raised =
        |marker: &String| marker.lines().any(|it| it.starts_with("requires=") && it.ends_with("canary"));
    wait_for("every marker to require the new release", || markers(&rig).iter().all(is_raised));
    rig.await_recovery(&load, "finalized, and raised the format".to_owned(), Duration::ZERO, Duration::ZERO);

    let began = Instant::now();
    rig.stop(last);
    for binary in [&old, CURRENT] {
        rig.nodes[last].fixture.binary = Some(binary.to_owned());
        rig.assert_refuses_to_start(last, 78, "-canary or newer");
    }
    assert_available_during(&load, Duration::from_secs(1), "a rollback is refused");
    rig.nodes[last].fixture.binary = Some(new);
    rig.start_node(last);
    let description = format!("{} refused a rollback with exit 78", rig.nodes[last].name);
    rig.await_recovery(&load, description, began.elapsed(), Duration::ZERO);
    rig.finish(load, "Upgrade", config);
}

fn roll(rig: &mut Rig, load: &Load, nodes: &[usize], binary: &str) {
    for index in nodes {
        rig.nodes[*index].fixture.binary = Some(binary.to_owned());
        rig.restart(load, *index, &format!("as {}", binary.rsplit('/').next().unwrap()));
    }
}

fn status(rig: &Rig) -> Value {
    serde_json::from_str(&rig.cli(0, "upgrade status --json").unwrap()).unwrap()
}

fn markers(rig: &Rig) -> Vec<String> {
    let dirs = rig.nodes.iter().flat_map(|node| [node.fixture.log_dir(), node.fixture.raft_dir()]);
    dirs.map(|dir| std::fs::read_to_string(dir.join("malachi.format")).unwrap()).collect()
}

fn formats(rig: &Rig) -> Vec<String> {
    markers(rig).iter().map(|marker| marker.lines().next().unwrap().to_owned()).collect()
}

#[track_caller]
fn assert_rollback_is_free(rig: &Rig, version: u64, original_formats: &[String]) {
    let status = status(rig);
    assert!(status["machine_version"] == version && status["rollback_free"] == true, "{status}");
    assert_eq!(formats(rig), original_formats);
    metadata::assert_equal(&rig.nodes);
}
