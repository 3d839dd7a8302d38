//! The configuration drill: rolls out a harmless setting, and then gives one node settings that it must refuse.

use std::time::{Duration, Instant};

use super::rig::{Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random};
use crate::process::wait_for;

/// A setting, its bad value, the exit status and a part of the refusal. Paths are under the node's directory.
const REFUSED: [(&str, &str, i32, &str); 6] = [
    ("MALACHI_ACL_STRICT", "maybe", 1, "MALACHI_ACL_STRICT"),
    ("MALACHI_RA_MACHINE_VERSION", "newest", 1, "MACHINE_VERSION"),
    ("MALACHI_RETENTION_MAX_BYTES", "-1", 1, "MALACHI_RETENTION_MAX_BYTES"),
    ("MALACHI_LEASE_RENEW_DEADLINE_MS", "1h", 1, "MALACHI_LEASE_DURATION_MS"),
    ("MALACHI_RA_DATA_DIR", "/empty", 78, "REFUSING TO START (exit 78)"),
    ("MALACHI_LOG_DATA_DIR", "/future", 78, "99.0.0"),
];

pub(crate) fn run(config: DrillConfig) {
    let mut random = Random::new(config.seed);
    let mut rig = Rig::start(&[], Volumes::Plain);
    let load = rig.load();
    // Five days, which is no default of another limit in the output.
    let has_new_limit =
        |rig: &Rig, index| rig.cli(index, "policy get drill-0").unwrap().contains("432000000");
    for index in 0..3 {
        assert!(
            !(0..3).any(|node| has_new_limit(&rig, node)),
            "{index} of 3 nodes changed the cluster's value"
        );
        rig.nodes[index].fixture.env.push(("MALACHI_RETENTION_MAX_AGE_MS".to_owned(), "5d".to_owned()));
        rig.restart(&load, index, "with a new setting");
    }
    wait_for("every node to use the new value", || (0..3).all(|node| has_new_limit(&rig, node)));
    for (name, value, status, text) in REFUSED {
        let index = rig.pick_target(&mut random);
        let began = Instant::now();
        rig.stop(index);
        let fixture = &mut rig.nodes[index].fixture;
        let future = fixture.dir.path().join("future");
        std::fs::create_dir_all(&future).unwrap();
        std::fs::write(future.join("malachi.format"), "format=9999\nwritten_by=99.0.0\nrequires=99.0.0\n")
            .unwrap();
        fixture
            .env
            .push((name.to_owned(), value.replace('/', &format!("{}/", fixture.dir.path().display()))));
        // A service manager would try again. The first attempt must leave nothing that lets the second pass.
        rig.assert_refuses_to_start(index, status, text);
        rig.assert_refuses_to_start(index, status, text);
        assert_available_during(&load, Duration::from_secs(1), "a node refuses its settings");
        rig.nodes[index].fixture.env.pop();
        rig.start_node(index);
        let description = format!("{} refused `{name}={value}` with exit {status}", rig.nodes[index].name);
        rig.await_recovery(&load, description, began.elapsed(), Duration::ZERO);
    }
    rig.finish(load, "Configuration", config);
}
